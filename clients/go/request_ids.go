package quorate

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const (
	sessionTTL = time.Minute
	// window is how many results a member stores for one lease.
	window = 32
)

// writeSession assigns request numbers under one lease. It issues no number that would evict the result of an
// unfinished write.
type writeSession struct {
	*keptLease
	last uint64
	used time.Time
	busy [window]atomic.Bool
}

func (s *writeSession) isIdle(now time.Time) bool {
	if now.Sub(s.used) < sessionTTL {
		return false
	}
	for i := range s.busy {
		if s.busy[i].Load() {
			return false
		}
	}
	return true
}

type sessionPool struct {
	mu       sync.Mutex
	sessions []*writeSession
	granting chan struct{} // A mutex that respects contexts.
}

func (p *sessionPool) take() (*writeSession, uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	// Let the extra leases from an earlier burst of writes expire, because a cluster has a limited number of sessions.
	if last := len(p.sessions) - 1; last > 0 && p.sessions[last].isIdle(now) {
		p.sessions[last].end(nil)
		p.sessions = p.sessions[:last]
	}
	for _, s := range p.sessions {
		if s.ctx.Err() == nil && s.busy[(s.last+1)%window].CompareAndSwap(false, true) {
			s.last, s.used = s.last+1, now
			return s, s.last
		}
	}
	return nil, 0
}

func (p *sessionPool) add(lease *keptLease) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sessions = slices.DeleteFunc(p.sessions, func(s *writeSession) bool { return s.ctx.Err() != nil })
	p.sessions = append(p.sessions, &writeSession{keptLease: lease, used: time.Now()})
}

func (c *Client) reserveID(ctx context.Context) (*writeSession, uint64, *Error) {
	if session, number := c.pool.take(); session != nil {
		return session, number, nil
	}
	select {
	case c.pool.granting <- struct{}{}:
		defer func() { <-c.pool.granting }()
	case <-ctx.Done():
		return nil, 0, interrupted(ctx, nil)
	}
	for {
		if session, number := c.pool.take(); session != nil {
			return session, number, nil
		}
		lease, err := c.keepLease(ctx, sessionTTL)
		if err != nil {
			return nil, 0, err
		}
		c.pool.add(lease)
	}
}

// writeOnce retries a write so that it takes effect at most once.
func (c *Client) writeOnce(ctx context.Context, rpc *call) *Error {
	for {
		session, number, err := c.reserveID(ctx)
		if err == nil {
			err = c.sendWithID(ctx, rpc, session, number)
		}
		switch {
		case err == nil || err.Outcome != NotApplied:
			return err
		case err.Is(ErrNoSpace) || err.Is(ErrTooManySessions):
			// Send the write without a request ID, because storing the ID needs space and deletes must work in a full store.
			return c.send(ctx, unrepeatable, rpc)
		case !err.Is(ErrSessionExpired):
			return err
		}
	}
}

func (c *Client) sendWithID(ctx context.Context, rpc *call, session *writeSession, number uint64) *Error {
	defer session.busy[number%window].Store(false)
	if !session.isQuorate { // etcd would ignore the ID.
		return c.send(ctx, unrepeatable, rpc)
	}
	id := strconv.FormatInt(session.id, 16) + "." + strconv.FormatUint(number, 10)
	err := c.send(ctx, deduplicated, rpc, "quorate-request-id", id)
	if err != nil && err.Is(ErrSessionExpired) {
		session.end(err)
	}
	return err
}
