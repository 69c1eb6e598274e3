package quorate

import (
	"context"
	"io"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func waitForQueue(t *testing.T, client *Client, name string, length int64) {
	waitFor(t, func() bool { return must(client.Get(t.Context(), name+"/", clientv3.WithPrefix())).Count == length })
}

func TestLockIsRenewedScopedAndFenced(t *testing.T) {
	const name = "a b/é"
	ctx, client := t.Context(), connect(t, startMember(t).url)
	var stale *Lock
	equal(t, client.WithLock(ctx, name, 4*time.Second, func(ctx context.Context, lock *Lock) error {
		waiting, cancel := context.WithTimeout(ctx, 4500*time.Millisecond)
		defer cancel()
		fails(t, errorOf(client.Lock(waiting, name, time.Hour)), context.DeadlineExceeded, NotApplied)
		stale = lock
		check(lock.PutAll(ctx, map[string]string{"key": "first"}))
		return io.EOF
	}), io.EOF)
	waitForQueue(t, client, name, 0)
	must(client.Lock(ctx, name, 0))
	fails(t, errorOf(stale.Put(ctx, "key", "stale")), ErrLockLost, NotApplied)
	fails(t, errorOf(stale.Txn(ctx).Then(clientv3.OpGet("key")).Commit()), ErrLockLost, NotApplied)
	equal(t, string(stored(t, client, "key").Value), "first")
}

func TestHolderNoticesAnUnreachableCluster(t *testing.T) {
	m := startMember(t)
	fails(t, connect(t, m.url).WithLock(t.Context(), "held", 2*time.Second, func(ctx context.Context, lock *Lock) error {
		m.kill()
		<-ctx.Done()
		return errorOf(lock.Put(ctx, "key", ""))
	}), ErrLockLost, NotApplied)
}

func TestHolderNoticesADeletedKey(t *testing.T) {
	ctx, client := t.Context(), connect(t, startMember(t).url)
	lock := must(client.Lock(ctx, "held", 2*time.Second))
	must(client.Delete(ctx, "held/", clientv3.WithPrefix()))
	waitFor(t, func() bool { return lock.lease.ctx.Err() != nil })
}

func TestElections(t *testing.T) {
	ctx, client := t.Context(), connect(t, startMember(t).url)
	next := pull(t, client.Observe(ctx, "boss"))
	equal(t, must(next()), nil)
	leader := must(client.Campaign(ctx, "boss", "first", 0))
	equal(t, string(must(next()).Value), "first")
	second := make(chan error, 1)
	go func() { second <- errorOf(client.Campaign(ctx, "boss", "second", 0)) }()
	// A candidate whose lease ends joins the queue again.
	waitForQueue(t, client, "boss", 2)
	waiter := must(client.Get(ctx, "boss/", clientv3.WithLastCreate()...)).Kvs[0]
	must(client.Revoke(ctx, clientv3.LeaseID(waiter.Lease)))
	check(leader.Proclaim(ctx, "renamed"))
	equal(t, string(must(next()).Value), "renamed")
	check(leader.Release())
	check(<-second)
	fails(t, leader.Proclaim(ctx, "stale"), ErrLockLost, NotApplied)
	equal(t, string(must(client.Leader(ctx, "boss")).Value), "second")
}

func TestCloseReleasesLocksAndEndsWaits(t *testing.T) {
	ctx, m := t.Context(), startMember(t)
	client, other := connect(t, m.url), connect(t, m.url)
	must(client.Lock(ctx, "own", time.Hour))
	must(other.Lock(ctx, "taken", time.Hour))
	next, waiter := pull(t, must(client.Watch(ctx, "a"))), make(chan error, 1)
	go func() { waiter <- errorOf(client.Lock(ctx, "taken", time.Hour)) }()
	waitForQueue(t, other, "taken", 2)
	check(client.Close())
	fails(t, <-waiter, ErrConfiguration, NotApplied)
	fails(t, errorOf(next()), ErrConfiguration, NotApplied)
	waitForQueue(t, other, "own", 0)
	waitForQueue(t, other, "taken", 1)
}
