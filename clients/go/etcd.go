package quorate

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// firstKeepAliveTimeout is how long a session counts as alive before its first renewal. It is etcd's default.
const firstKeepAliveTimeout = 5 * time.Second

// Etcd returns an etcd client that sends its calls through this client, for packages such as etcd's concurrency,
// naming and mirror. Its writes are retried but take effect at most once, and its watches and sessions survive
// failovers and new logins.
//
// Each call returns a new client. Closing it ends its own watches and sessions; closing this client ends them too.
// It has no endpoints of its own: do not call SetEndpoints, Sync, Dial or ActiveConnection. Status, Defragment and
// HashKV, which address one member, fail with ErrUnsupported.
func (c *Client) Etcd() *clientv3.Client {
	etcd, conn := c.newEtcdClient(), etcdChannel{c.scoped.channel}
	etcd.KV = clientv3.NewKVFromKVClient(pb.NewKVClient(conn), etcd)
	etcd.Auth = clientv3.NewAuthFromAuthClient(pb.NewAuthClient(conn), etcd)
	etcd.Cluster = clientv3.NewClusterFromClusterClient(pb.NewClusterClient(conn), etcd)
	etcd.Maintenance = clusterMaintenance{clientv3.NewMaintenanceFromMaintenanceClient(pb.NewMaintenanceClient(conn), etcd)}
	etcd.Watcher = newEtcdWatcher(etcd.Ctx(), c)
	lease := clientv3.NewLeaseFromLeaseClient(pb.NewLeaseClient(conn), etcd, firstKeepAliveTimeout)
	etcd.Lease = lease
	context.AfterFunc(etcd.Ctx(), func() { _ = lease.Close() }) // Close always returns nil.
	return etcd
}

// newEtcdClient returns an etcd client without services, which logs to the configured logger.
func (c *Client) newEtcdClient() *clientv3.Client {
	return clientv3.NewCtxClient(c.conn.ctx, clientv3.WithZapLogger(zap.New(zapBridge{c.log()})))
}

// etcdChannel returns the errors of etcd and of the context unwrapped, because code written for etcd compares them with
// ==.
type etcdChannel struct{ channel }

func (c etcdChannel) Invoke(ctx context.Context, method string, request, reply any, options ...grpc.CallOption) error {
	err := c.channel.Invoke(ctx, method, request, reply, options...)
	failure, ok := err.(*Error)
	if !ok || failure.cause == nil {
		return err
	}
	// An etcd error such as "no leader" would hide that an earlier attempt may have been applied.
	if _, isEtcd := failure.cause.(rpctypes.EtcdError); failure.cause == ctx.Err() || (isEtcd && failure.Outcome == NotApplied) {
		return failure.cause
	}
	return err
}

// clusterMaintenance refuses the calls that name an endpoint, which would otherwise reach whichever member is current.
type clusterMaintenance struct{ clientv3.Maintenance }

func errNamesMember(method string) error {
	return notApplied(ErrUnsupported, "%s addresses one member: call it on a client from clientv3.New", method)
}

func (clusterMaintenance) Status(context.Context, string) (*clientv3.StatusResponse, error) {
	return nil, errNamesMember("Status")
}

func (clusterMaintenance) Defragment(context.Context, string) (*clientv3.DefragmentResponse, error) {
	return nil, errNamesMember("Defragment")
}

func (clusterMaintenance) HashKV(context.Context, string, int64) (*clientv3.HashKVResponse, error) {
	return nil, errNamesMember("HashKV")
}
