# Generates src/generated: the calls that the client makes, and their messages.
version: v2
clean: true
plugins:
  - local: protoc-gen-es
    out: src/generated
    include_imports: true
    opt: [target=ts, import_extension=js]
inputs:
  - directory: ../../common/proto/proto
    types:
      - etcdserverpb.Auth.Authenticate
      - etcdserverpb.Cluster.MemberList
      - etcdserverpb.KV.Range
      - etcdserverpb.KV.Txn
      - etcdserverpb.Lease.LeaseGrant
      - etcdserverpb.Lease.LeaseKeepAlive
      - etcdserverpb.Lease.LeaseRevoke
      - etcdserverpb.Lease.LeaseTimeToLive
      - etcdserverpb.Watch.Watch
      - grpc.health.v1.Health.Check
      - quorate.v1.Register.Read
      - quorate.v1.Register.Write
      - quorate.v1.Transactions.Execute
      - v3electionpb.Election.Campaign
      - v3lockpb.Lock.Lock
