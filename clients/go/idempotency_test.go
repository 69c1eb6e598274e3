package quorate

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestIdempotencyKeys(t *testing.T) {
	t.Parallel()
	ctx, m := t.Context(), startMember(t)
	m.configure("participant/self=" + m.url)
	client := connect(t, m.url)
	markerLease := func(key string) clientv3.LeaseID { return clientv3.LeaseID(stored(t, client, key).Lease) }

	t.Run("a write returns its usual response and a repeat names its revision", func(t *testing.T) {
		must(client.Put(ctx, "k", "old"))
		put := must(client.WithIdempotencyKey("put").Put(ctx, "k", "new", clientv3.WithPrevKV()))
		equal(t, string(put.PrevKv.Value), "old")
		equal(t, must(client.WithIdempotencyKey("delete").Delete(ctx, "k")).Deleted, 1)
		txn := must(client.WithIdempotencyKey("txn").Txn(ctx).Then(clientv3.OpPut("k", "")).Commit())
		equal(t, len(txn.Responses), 1)
		err := errorOf(client.WithIdempotencyKey("put").Delete(ctx, "k"))
		fails(t, err, ErrAlreadyApplied, Applied)
		equal(t, err.(*Error).Revision(), put.Header.Revision)
	})

	t.Run("the marker outlasts its client and the retention", func(t *testing.T) {
		other := connect(t, m.url)
		must(other.WithIdempotencyKey("kept", Retention(time.Hour), MarkerPrefix("app/")).Put(ctx, "k", ""))
		check(other.Close())
		equal(t, must(client.TimeToLive(ctx, markerLease("app/kept"))).TTL > 3600, true)
	})

	t.Run("a revoked marker lease is replaced", func(t *testing.T) {
		must(client.WithIdempotencyKey("before").Put(ctx, "k", ""))
		must(client.Revoke(ctx, markerLease("_idempotency/before")))
		must(client.WithIdempotencyKey("after").Put(ctx, "k", ""))
	})

	t.Run("concurrent duplicates commit once and the marker gets a lease", func(t *testing.T) {
		errs := make([]error, 4)
		var running sync.WaitGroup
		for i := range errs {
			running.Go(func() {
				_, errs[i] = client.WithIdempotencyKey("race").UpdateAcross(ctx, func(tx *AcrossTx) error {
					value, _, err := tx.Get("self", "race")
					tx.Put("self", "race", value+"x")
					return err
				})
			})
		}
		running.Wait()
		repeats := 0
		for _, err := range errs {
			if err != nil {
				fails(t, err, ErrAlreadyApplied, Applied)
				repeats++
			}
		}
		equal(t, repeats, len(errs)-1)
		equal(t, string(stored(t, client, "race").Value), "x")
		waitFor(t, func() bool { // Each repeat attaches a missing lease.
			err := client.WithIdempotencyKey("race").Update(ctx, func(*Tx) error { return nil })
			return errors.Is(err, ErrAlreadyApplied) && markerLease("_idempotency/race") != 0
		})
		equal(t, string(stored(t, client, "_idempotency/race").Value), "update")
	})

	t.Run("a repeat is recognized if its large response is lost", func(t *testing.T) {
		must(client.WithIdempotencyKey("lost").Put(ctx, "large", strings.Repeat("x", 1000)))
		relay := startRelay(t, m)
		repeat := connect(t, relay.Addr().String()).WithIdempotencyKey("lost").Txn(ctx)
		repeat = repeat.Then(clientv3.OpPut("large", "lossy")).Else(clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpGet("large")}, nil))
		fails(t, relay.lose(func() error { return errorOf(repeat.Commit()) }, func() {
			waitFor(t, func() bool { return !relay.armed.Load() })
		}), ErrAlreadyApplied, Applied)
	})

	t.Run("invalid keys and fences change nothing", func(t *testing.T) {
		for _, scope := range []*Scope{
			client.WithIdempotencyKey(""), client.WithIdempotencyKey("short", Retention(0)), client.WithFence(" \n"), client.WithFence("7"),
		} {
			fails(t, errorOf(scope.Put(ctx, "invalid", "")), ErrInvalidArgument, NotApplied)
			tx := Transaction{Shares: []Share{On("self").Then(clientv3.OpPut("invalid", ""))}}
			fails(t, errorOf(scope.Execute(ctx, tx)), ErrInvalidArgument, NotApplied)
		}
		otherwise := client.WithIdempotencyKey("else").Txn(ctx).Else(clientv3.OpPut("invalid", ""))
		fails(t, errorOf(otherwise.Commit()), ErrInvalidArgument, NotApplied)
		equal(t, stored(t, client, "invalid"), nil)
	})

	t.Run("an outage leaves open whether the key was used", func(t *testing.T) {
		m.kill()
		fails(t, errorOf(client.WithIdempotencyKey("put").Put(within(t, 50*time.Millisecond), "k", "")), context.DeadlineExceeded, Unknown)
	})
}
