package quorate

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"quorate.dev/client/internal/lockpb"
)

const defaultLockTTL = 10 * time.Second

// Lock is a held lock. Its writes are fenced: once the lock is lost, they change nothing and return ErrLockLost.
type Lock struct {
	KV
	client *Client
	lease  *keptLease
	key    string
	fence  string
}

// Lock waits for the named lock until ctx ends. If this process stops, the lock is released after ttl,
// which is rounded up to whole seconds. Zero means ten seconds. Locks are not reentrant.
func (c *Client) Lock(ctx context.Context, name string, ttl time.Duration) (*Lock, error) {
	return c.acquire(ctx, name, ttl, func(lease int64) *call {
		request := &lockpb.LockRequest{Name: []byte(name), Lease: lease}
		return &call{method: "/v3lockpb.Lock/Lock", request: request, reply: &lockpb.LockResponse{}}
	})
}

// WithLock holds the named lock while work runs, and returns work's error.
// The context that work receives ends when the lock may be lost.
func (c *Client) WithLock(ctx context.Context, name string, ttl time.Duration, work func(context.Context, *Lock) error) error {
	lock, err := c.Lock(ctx, name, ttl)
	if err != nil {
		return err
	}
	defer lock.Release()
	ctx, cancel := lock.lease.bind(ctx)
	defer cancel()
	return work(ctx, lock)
}

// Fence returns the fencing token, as the header quorate-fence takes it.
func (l *Lock) Fence() string { return l.fence }

// Lost is closed when the lock was released or may have expired.
func (l *Lock) Lost() <-chan struct{} { return l.lease.ctx.Done() }

// Release gives up the lock. If it fails, the lock expires after its TTL.
func (l *Lock) Release() error { return l.client.revoke(context.Background(), l.lease) }

// monitorKey notices a lock that was broken by deleting its key, which leaves the lease alive.
func (l *Lock) monitorKey() {
	for sleep(l.lease.ctx, l.lease.ttl/3) {
		if response, err := l.Get(l.lease.ctx, l.key); err == nil && response.Count == 0 {
			l.lease.end(notApplied(ErrLockLost, "the lock key %q was deleted", l.key))
		}
	}
}

// bind returns a context that also ends with the lease.
func (l *keptLease) bind(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(l.ctx, func() { cancel(context.Cause(l.ctx)) })
	return ctx, func() { stop(); cancel(nil) }
}

func (c *Client) acquire(ctx context.Context, name string, ttl time.Duration, enqueue func(lease int64) *call) (*Lock, error) {
	if name == "" || ttl < 0 {
		return nil, notApplied(ErrInvalidArgument, "lock %q with TTL %v: set a name and a positive TTL", name, ttl)
	}
	for {
		lease, err := c.keepLease(ctx, cmp.Or(ttl, defaultLockTTL))
		if err != nil {
			return nil, err
		}
		rpc := enqueue(lease.id)
		waiting, cancel := lease.bind(ctx)
		err = c.send(waiting, repeatable, rpc, requireLeader...)
		cancel()
		lock := &Lock{client: c, lease: lease, fence: first(rpc.trailer, "quorate-fence")}
		hasExpired := lease.ctx.Err() != nil || (err != nil && err.Is(ErrLeaseNotFound))
		if err == nil && lock.fence == "" {
			err = notApplied(ErrUnsupported, "no fencing token: the server is not Quorate, or the name is too long")
		}
		if err == nil && !hasExpired {
			lock.KV = newKV(channel{c, lock})
			lock.key = fmt.Sprintf("%s/%x", name, lease.id)
			go lock.monitorKey()
			return lock, nil
		}
		go lock.Release() // The caller's deadline may have passed.
		if !hasExpired {
			return nil, err.withOutcome(NotApplied)
		}
	}
}
