package quorate

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate.dev/client/quoratepb"
)

func pull[T any](t *testing.T, sequence iter.Seq2[T, error]) func() (T, error) {
	next, stop := iter.Pull2(sequence)
	t.Cleanup(stop)
	return func() (T, error) {
		value, err, ok := next()
		equal(t, ok, true)
		return value, err
	}
}

func TestEtcdInterfacesAndErrors(t *testing.T) {
	t.Parallel()
	ctx, client := t.Context(), connect(t, startMember(t).url)
	lease := must(client.Grant(ctx, 30)).ID
	equal(t, (<-must(client.KeepAlive(ctx, lease))).TTL, 30)
	must(client.Put(ctx, "count", "7", clientv3.WithLease(lease)))
	var count int
	check(client.GetJSON(WithConsistency(ctx, Bounded(time.Second)), "count", &count))
	equal(t, count, 7)
	must(client.Revoke(ctx, lease))
	fails(t, client.GetJSON(ctx, "count", &count), rpctypes.ErrKeyNotFound, NotApplied)
	fails(t, errorOf(client.Put(ctx, "count", "", clientv3.WithLease(lease))), rpctypes.ErrLeaseNotFound, NotApplied)
	fails(t, errorOf(client.Get(WithConsistency(ctx, "strong"), "count")), ErrInvalidArgument, NotApplied)
	fails(t, errorOf(client.Put(WithReplication(ctx, Replication{Policy: "ALL\n"}), "a", "")), ErrInvalidArgument, NotApplied)
	fails(t, client.AdvanceSession("abc"), ErrInvalidArgument, NotApplied)
	for i := range 5 { // More than gRPC's default limit of 4 MiB.
		must(client.Put(ctx, fmt.Sprint("large/", i), strings.Repeat("x", 1<<20)))
	}
	equal(t, len(must(client.Get(ctx, "large/", clientv3.WithPrefix())).Kvs), 5)
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	fails(t, errorOf(client.Put(cancelled, "count", "")), context.Canceled, NotApplied)
	check(client.Close())
	fails(t, errorOf(client.Put(ctx, "count", "")), ErrConfiguration, NotApplied)
}

func TestLostResponses(t *testing.T) {
	t.Parallel()
	ctx, m := t.Context(), startMember(t)
	m.configure("participant/self=" + m.url)
	relay := startRelay(t, m)
	client, direct := connect(t, relay.Addr().String()), connect(t, m.url)
	applied := func(key string) func() {
		return func() { waitFor(t, func() bool { return stored(t, direct, key) != nil }) }
	}

	check(relay.lose(func() error { return errorOf(client.Put(ctx, "put", "lossy")) }, applied("put")))
	tx := Transaction{Shares: []Share{On("self").Then(clientv3.OpPut("execute", "lossy"))}}
	check(relay.lose(func() error { return errorOf(client.Execute(ctx, tx)) }, applied("execute")))

	large := client.Txn(ctx).Then(clientv3.OpPut("large", strings.Repeat("lossy", 100)), clientv3.OpGet("large"))
	err := relay.lose(func() error { return errorOf(large.Commit()) }, applied("large"))
	fails(t, err, ErrResponseLost, Applied)
	equal(t, err.(*Error).Details["revision"], fmt.Sprint(stored(t, direct, "large").ModRevision))

	fails(t, relay.lose(func() error { return client.WriteRegister(ctx, "register", "lossy") }, func() {
		waitFor(t, func() bool {
			value, found, _ := direct.ReadRegister(ctx, "register")
			return found && value == "lossy"
		})
	}), ErrUnavailable, Unknown)

	fails(t, relay.lose(func() error { return errorOf(client.Put(ctx, "restored", "lossy")) }, func() {
		applied("restored")()
		m.restore()
	}), ErrSessionExpired, Unknown)

	for _, key := range []string{"put", "execute", "large", "restored"} {
		equal(t, stored(t, direct, key).Version, 1)
	}
}

func TestWatchSurvivesAStreamReset(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	relay := startRelay(t, m)
	next := pull(t, must(connect(t, relay.Addr().String()).Watch(t.Context(), "a")))
	relay.resetStreams()
	must(connect(t, m.url).Put(t.Context(), "a", "1"))
	equal(t, must(next()).Kv.Version, 1)
}

func TestOversizedWriteIsNotApplied(t *testing.T) {
	t.Parallel()
	client := connect(t, startMember(t).url)
	fails(t, errorOf(client.Put(t.Context(), "a", strings.Repeat("x", 9<<20))), ErrInvalidArgument, NotApplied)
}

func TestFailoverNeitherLosesNorRepeats(t *testing.T) {
	t.Parallel()
	const writers, writes = 2 * window, 4
	for _, fault := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP} {
		t.Run(fault.String(), func(t *testing.T) {
			ctx, members := t.Context(), startCluster(t, 3, "http")
			client := connect(t, members[0].url, members[1].url, members[2].url)
			next, lock := pull(t, must(client.Watch(ctx, "count"))), must(client.Lock(ctx, "held", 30*time.Second))
			current, _ := client.conn.route(ctx)
			strike := sync.OnceFunc(func() { check(members[current.index].Process.Signal(fault)) })
			var running sync.WaitGroup
			for range writers {
				running.Go(func() {
					for range writes {
						if _, err := lock.Put(ctx, "count", ""); err != nil {
							t.Error(err)
						}
						strike()
					}
				})
			}
			running.Wait()
			must(client.Delete(ctx, "count"))
			for version := range int64(writers * writes) {
				equal(t, must(next()).Kv.Version, version+1)
			}
			equal(t, must(next()).Type, clientv3.EventTypeDelete)
		})
	}
}

func TestLeasesOfABurstAreGivenUp(t *testing.T) {
	t.Parallel()
	ctx, client := t.Context(), connect(t, startMember(t).url)
	for range window + 1 {
		_, _, _ = client.reserveID(ctx)
	}
	first, surplus := client.pool.sessions[0], client.pool.sessions[1]
	first.busy[1].Store(false)
	first.busy[2].Store(false)
	surplus.used = surplus.used.Add(-sessionTTL)
	must(client.Put(ctx, "a", ""))
	equal(t, surplus.ctx.Err(), nil) // It has an unfinished write.
	surplus.busy[1].Store(false)
	must(client.Put(ctx, "a", ""))
	equal(t, surplus.ctx.Err(), context.Canceled)
}

func TestReplicationPolicies(t *testing.T) {
	t.Parallel()
	ctx, client := t.Context(), connect(t, startMember(t).url)
	var receipt Receipt
	must(client.Put(WithReceipt(WithReplication(ctx, Replication{Policy: "ALL"}), &receipt), "all", ""))
	equal(t, strings.HasPrefix(receipt.Acked, "m0"), true)
	unmet := Replication{Policy: "ANY 1 (elsewhere)", Timeout: 100 * time.Millisecond}
	fails(t, errorOf(client.Put(WithReplication(ctx, unmet), "kept", "")), ErrNotReplicated, Applied)
	unmet.OnTimeout = Rollback
	fails(t, errorOf(client.Put(WithReplication(ctx, unmet), "discarded", "")), ErrRolledBack, NotApplied)
	equal(t, stored(t, client, "kept").Version, 1)
	equal(t, stored(t, client, "discarded"), nil)
}

func TestFailedCompareIsNotReportedAsTheWrite(t *testing.T) {
	t.Parallel()
	ctx, client := t.Context(), connect(t, startMember(t).url)
	must(client.Put(ctx, "k", ""))
	unmet := WithReplication(ctx, Replication{Policy: "ANY 1 (elsewhere)", Timeout: 50 * time.Millisecond})
	create := func() clientv3.Txn {
		return client.Txn(unmet).If(clientv3.Compare(clientv3.Version("k"), "=", 0)).Then(clientv3.OpPut("k", "mine"))
	}
	equal(t, must(create().Commit()).Succeeded, false)
	err := errorOf(create().Else(clientv3.OpPut("other", "")).Commit())
	fails(t, err, ErrNotReplicated, Applied)
	equal(t, fmt.Sprint(err.(*Error).Succeeded()), "false true")
}

func TestRestoreInvalidatesTokensLocksAndWatches(t *testing.T) {
	t.Parallel()
	ctx, m := t.Context(), startMember(t)
	client, reader := connect(t, m.url), connect(t, m.url)
	must(client.Put(ctx, "a", "1"))
	check(reader.AdvanceSession(client.SessionToken()))
	lock, next := must(client.Lock(ctx, "held", time.Minute)), pull(t, must(client.Watch(ctx, "a")))
	m.restore()
	fails(t, errorOf(reader.Get(WithConsistency(ctx, Causal), "a")), ErrRestored, NotApplied)
	equal(t, must(reader.Get(WithConsistency(ctx, Causal), "a")).Count, 1)
	fails(t, errorOf(next()), ErrRestored, NotApplied)
	fails(t, errorOf(pull(t, must(client.Watch(ctx, "a", clientv3.WithRev(1))))()), ErrCompacted, NotApplied)
	fails(t, errorOf(lock.Put(ctx, "a", "stale")), ErrRestored, NotApplied)
	<-lock.Lost()
	must(client.Put(ctx, "a", "2"))
	equal(t, stored(t, client, "a").Version, 2)
}

func TestFullStoreAcceptsDeletes(t *testing.T) {
	t.Parallel()
	ctx, m := t.Context(), startMember(t, "--quota-backend-bytes=2097152")
	client := connect(t, m.url)
	var err error
	for i := 0; i < 20 && err == nil; i++ {
		_, err = client.Put(ctx, fmt.Sprint(i), strings.Repeat("x", 500_000))
	}
	fails(t, err, ErrNoSpace, NotApplied)
	equal(t, must(client.Delete(ctx, "0")).Deleted, 1)
	equal(t, must(connect(t, m.url).Delete(ctx, "1")).Deleted, 1)
}

func TestTransactionsAcrossClusters(t *testing.T) {
	t.Parallel()
	ctx, stock, billing := t.Context(), startMember(t), startMember(t)
	for _, m := range []*member{stock, billing} {
		m.configure("participant/stock="+stock.url, "participant/billing="+billing.url)
	}
	client := connect(t, stock.url)
	must(client.Put(ctx, "apples", "5"))
	tx := Transaction{Shares: []Share{
		On("stock").If(clientv3.Compare(clientv3.Value("apples"), "=", "5")).
			Then(clientv3.OpGet("apples"), clientv3.OpPut("apples", "4")),
		On("billing").Call("charge", "alice", 1.5, []byte{255}, nil),
	}}
	lock := must(client.Lock(ctx, "held", 0))
	equal(t, string(must(lock.Execute(ctx, tx)).Participant("stock").Kvs[0].Value), "5")
	check(lock.Release())
	fails(t, errorOf(lock.Execute(ctx, tx)), ErrLockLost, NotApplied)
	fails(t, errorOf(client.Execute(ctx, tx)), ErrAborted, NotApplied)
	charge := stored(t, connect(t, billing.url), "charge#0")
	equal(t, string(charge.Value), `["alice",1.5,"\\xff",null]`)
	equal(t, charge.Version, 1)
}

func TestByteSlicesAreNeverSentAsBase64(t *testing.T) {
	type digest []byte
	data := []byte{255}
	share := On("billing").Call("store", [][]byte{data, nil, {}}, &data, digest(data), []any{data, 1},
		json.RawMessage(`{"a":1}`), net.IPv4(10, 0, 0, 1), (*[]byte)(nil))
	equal(t, string(share.ops[0].ValueBytes()), `[["\\xff",null,"\\x"],"\\xff","\\xff",["\\xff",1],{"a":1},"10.0.0.1",null]`)
	equal(t, string(On("billing").Call("none").ops[0].ValueBytes()), "[]")
}

func TestRowsOfAllCalls(t *testing.T) {
	result := Committed{&quoratepb.Transaction{Participants: []*quoratepb.ParticipantResult{{
		Participant: "billing",
		Kvs: []*mvccpb.KeyValue{
			{Key: []byte("charge#0"), Value: []byte(`[{"balance":9007199254740993}]`)},
			{Key: []byte("charge#1"), Value: []byte(`[{"balance":1}]`)},
		},
	}}}}
	var rows []struct{ Balance int64 }
	check(result.Rows("billing", "charge", &rows))
	equal(t, fmt.Sprint(rows), "[{9007199254740993} {1}]")
	equal(t, result.Rows("other", "charge", &rows) != nil, true)
}
