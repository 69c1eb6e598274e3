package quorate

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/uuid"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// longTTL keeps a client from noticing a broken lock by itself.
const longTTL = 10 * time.Minute

func breakLock(t *testing.T, client *Client, lock *Lock) {
	equal(t, must(client.WithoutFence().Delete(t.Context(), lock.Key())).Deleted, 1)
}

func inGoroutine(call func() error) error {
	result := make(chan error)
	go func() { result <- call() }()
	return <-result
}

// sell lowers the stock by one. pause runs between the read and the write.
func sell(client *Client, ttl time.Duration, pause func(context.Context) context.Context) error {
	return client.WithLock(context.Background(), "lock", ttl, func(ctx context.Context, _ *Lock) error {
		var left int
		if err := client.GetJSON(ctx, "stock", &left); err != nil {
			return err
		}
		return errorOf(client.Put(pause(ctx), "stock", fmt.Sprint(left-1)))
	})
}

func TestPausedHolderOverwritesLaterSalesOnlyIfItOptsOut(t *testing.T) {
	contexts := map[string]func(context.Context) context.Context{
		"given":   func(ctx context.Context) context.Context { return ctx },
		"ignored": func(context.Context) context.Context { return context.Background() },
		"control": func(ctx context.Context) context.Context { return WithoutFence(context.WithoutCancel(ctx)) },
	}
	if mode, url, isSeller := strings.Cut(os.Getenv("PAUSED_SELLER"), " "); isSeller {
		err := sell(connect(t, url), 2*time.Second, func(ctx context.Context) context.Context {
			fmt.Println("selling")
			must(io.ReadAll(os.Stdin))
			return contexts[mode](ctx)
		})
		equal(t, errors.Is(err, ErrLockLost), true)
		return
	}
	t.Parallel()
	m := startMember(t)
	client := connect(t, m.url)
	for mode, stock := range map[string]string{"given": "60", "ignored": "60", "control": "99"} {
		must(client.Put(t.Context(), "stock", "100"))
		seller := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		seller.Env = append(os.Environ(), "PAUSED_SELLER="+mode+" "+m.url)
		resume, output := must(seller.StdinPipe()), bufio.NewReader(must(seller.StdoutPipe()))
		check(seller.Start())
		equal(t, must(output.ReadString('\n')), "selling\n")
		check(seller.Process.Signal(syscall.SIGSTOP))
		var others sync.WaitGroup
		for range 4 {
			others.Go(func() {
				for range 10 {
					if err := sell(client, longTTL, contexts["given"]); err != nil {
						t.Error(err)
					}
				}
			})
		}
		others.Wait()
		check(seller.Process.Signal(syscall.SIGCONT))
		check(resume.Close())
		if report := must(io.ReadAll(output)); seller.Wait() != nil {
			t.Errorf("%s: %s", mode, report)
		}
		equal(t, mode+" "+string(stored(t, client, "stock").Value), mode+" "+stock)
	}
}

func TestLockScopes(t *testing.T) {
	t.Parallel()
	outside, m := t.Context(), startMember(t)
	m.configure("participant/a=" + m.url)
	client, other := connect(t, m.url), connect(t, m.url)
	put := clientv3.OpPut("k", "")
	across := Transaction{Shares: []Share{On("a").Then(put)}}

	t.Run("every write of every client carries the fence", func(t *testing.T) {
		writeAll := func(ctx context.Context, c *Client) []error {
			return []error{
				errorOf(c.Put(ctx, "k", "")),
				errorOf(c.Delete(ctx, "k")),
				errorOf(c.Txn(ctx).Then(put).Commit()),
				errorOf(c.Etcd().Put(ctx, "k", "")),
				c.Update(ctx, func(tx *Tx) error { tx.Put("k", ""); return nil }),
				errorOf(c.WithIdempotencyKey(uuid.NewString()).Put(ctx, "k", "")),
				errorOf(c.Execute(ctx, across)),
				errorOf(c.WithIdempotencyKey(uuid.NewString()).Execute(ctx, across)),
				errorOf(c.UpdateAcross(ctx, func(tx *AcrossTx) error { tx.Put("a", "k", ""); return nil })),
			}
		}
		leadership := must(client.Campaign(outside, "boss", "me", longTTL))
		fails(t, leadership.Run(outside, func(ctx context.Context) error {
			ctx = context.WithoutCancel(ctx)
			check(errors.Join(append(writeAll(ctx, client), writeAll(ctx, other)...)...))
			breakLock(t, client, leadership.Lock)
			before := stored(t, client, "k").ModRevision
			for _, err := range append(writeAll(ctx, other), writeAll(outside, client)...) {
				fails(t, err, ErrLockLost, NotApplied)
			}
			fails(t, inGoroutine(func() error { return errorOf(client.Put(ctx, "k", "")) }), ErrLockLost, NotApplied)
			check(inGoroutine(func() error { return errorOf(client.Put(outside, "unrelated", "")) }))
			must(client.Txn(ctx).Then(clientv3.OpGet("k")).Commit())
			equal(t, stored(t, client, "k").ModRevision, before)
			return nil
		}), ErrLockLost, Unknown)
		must(client.Put(outside, "k", "after the scope"))
	})

	t.Run("a loss does not hide the error of the function", func(t *testing.T) {
		err := client.WithLock(outside, "lock", longTTL, func(_ context.Context, lock *Lock) error {
			breakLock(t, client, lock)
			return io.EOF
		})
		fails(t, err, ErrLockLost, Unknown)
		fails(t, err, io.EOF, Unknown)
	})

	t.Run("a release in the scope does not hide a loss", func(t *testing.T) {
		check(client.WithLock(outside, "lock", longTTL, func(_ context.Context, lock *Lock) error { return lock.Release() }))
		fails(t, client.WithLock(outside, "lock", 2*time.Second, func(_ context.Context, lock *Lock) error {
			breakLock(t, client, lock)
			<-lock.Lost()
			return lock.Release()
		}), ErrLockLost, Unknown)
	})

	t.Run("a panic releases the lock and ends the scope", func(t *testing.T) {
		func() {
			defer func() { equal(t, recover(), "failed") }()
			_ = client.WithLock(outside, "lock", longTTL, func(context.Context, *Lock) error { panic("failed") })
		}()
		check(must(client.TryLock(outside, "lock", longTTL)).Release())
		must(client.Put(outside, "k", ""))
	})

	for broken := range 2 {
		t.Run(fmt.Sprint("nested locks all count: lock ", broken, " is lost"), func(t *testing.T) {
			isFalse := clientv3.Compare(clientv3.Value("k"), "=", "other")
			locks := []*Lock{must(client.Lock(outside, "a, é%+", longTTL)), must(client.Lock(outside, "b", longTTL))}
			inner := func(ctx context.Context) error {
				ctx = context.WithoutCancel(ctx)
				equal(t, must(client.Put(ctx, "k", "")).Header.Revision, stored(t, client, "k").ModRevision)
				equal(t, must(client.Delete(ctx, "k")).Deleted, 1)
				result := must(client.Txn(ctx).If(isFalse).Else(clientv3.OpPut("k", "held"), clientv3.OpGet("k")).Commit())
				equal(t, result.Succeeded, false)
				equal(t, result.Responses[1].GetResponseRange().Count, 1)
				once := client.WithIdempotencyKey(uuid.NewString())
				must(once.Put(ctx, "once", ""))
				fails(t, errorOf(once.Put(ctx, "once", "")), ErrAlreadyApplied, Applied)
				must(client.Execute(ctx, Transaction{Shares: []Share{On("a").Then(clientv3.OpPut("across", ""))}}))
				breakLock(t, client, locks[broken])
				for _, err := range []error{
					errorOf(client.Put(ctx, "k", "stale")),
					errorOf(client.Delete(ctx, "k")),
					errorOf(client.Execute(ctx, across)),
					errorOf(client.Txn(ctx).If(isFalse).Else(put).Commit()),
					client.Update(ctx, func(tx *Tx) error { tx.Put("k", "stale"); return nil }),
					inGoroutine(func() error { return errorOf(locks[1].Put(outside, "k", "stale")) }),
				} {
					fails(t, err, ErrLockLost, NotApplied)
				}
				equal(t, locks[1-broken].lease.ctx.Err(), nil)
				return nil
			}
			fails(t, locks[0].Run(outside, func(context.Context) error { return locks[1].Run(outside, inner) }), ErrLockLost, Unknown)
			equal(t, string(stored(t, client, "k").Value), "held")
		})
	}

	t.Run("a write needs every fence of a list, and its refusal ends no other lock", func(t *testing.T) {
		first := must(other.Lock(outside, "first", longTTL))
		second := must(other.Lock(outside, "second", longTTL))
		worker := client.WithFence(first.Fence() + "," + second.Fence() + "\n")
		check(client.WithLock(outside, "own", longTTL, func(ctx context.Context, own *Lock) error {
			must(worker.Put(ctx, "k", ""))
			check(first.Release())
			fails(t, errorOf(worker.Put(ctx, "k", "stale")), ErrLockLost, NotApplied)
			return own.lease.ctx.Err()
		}))
	})

	t.Run("a context that outlives its scope cannot write", func(t *testing.T) {
		var late context.Context
		check(client.WithLock(outside, "lock", longTTL, func(ctx context.Context, _ *Lock) error { late = ctx; return nil }))
		fails(t, errorOf(client.Put(late, "k", "")), ErrLockLost, NotApplied)
		late = context.WithoutCancel(late)
		fails(t, errorOf(client.Put(late, "k", "")), ErrLockLost, NotApplied)
		fails(t, errorOf(client.Execute(late, across)), ErrLockLost, NotApplied)
		must(client.Put(WithoutFence(late), "k", ""))
		check(client.WithLock(late, "lock", longTTL, func(ctx context.Context, _ *Lock) error { return errorOf(client.Put(ctx, "k", "")) }))
	})

	t.Run("what a lock cannot fence is refused", func(t *testing.T) {
		foreign := connect(t, startMember(t).url)
		check(client.WithLock(outside, "lock", longTTL, func(ctx context.Context, _ *Lock) error {
			fails(t, client.WriteRegister(ctx, "r", ""), ErrInvalidArgument, NotApplied)
			fails(t, errorOf(foreign.Put(ctx, "k", "")), ErrInvalidArgument, NotApplied)
			equal(t, must(foreign.Txn(ctx).Then(clientv3.OpGet("k")).Commit()).Responses[0].GetResponseRange().Count, 0)
			must(foreign.WithoutFence().Put(ctx, "k", ""))
			return client.WriteRegister(WithoutFence(ctx), "r", "")
		}))
	})

	t.Run("a restore ends a scope although it restores the key", func(t *testing.T) {
		fails(t, client.WithLock(outside, "outer", longTTL, func(context.Context, *Lock) error {
			m.restore()
			check(client.WithLock(outside, "inner", longTTL, func(ctx context.Context, _ *Lock) error {
				fails(t, errorOf(client.Put(ctx, "k", "stale")), ErrRestored, NotApplied)
				return nil
			}))
			return nil
		}), ErrLockLost, Unknown)
	})
}
