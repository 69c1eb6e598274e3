package quorate

import (
	"context"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// syncInterval is how often Sync repeats its progress request, because a request can be lost in a failover.
const syncInterval = 100 * time.Millisecond

// Cache is a local copy of the keys under a prefix, which a watch keeps current. It shows only whole transactions, and
// reloads after a compaction or a restore. It is safe for concurrent use.
type Cache struct {
	client  *Client
	prefix  string
	ctx     context.Context // Ends when the cache or the client is closed.
	cancel  context.CancelFunc
	stopped chan struct{}

	mu        sync.Mutex
	snapshot  *Snapshot
	published chan struct{} // Closed and replaced with each new snapshot.
	watch     *watch
	err       *Error
}

// cacheLoad is shared by the snapshots that derive from one load. Discarding it ends their watch, which causes a
// reload.
type cacheLoad struct {
	ctx     context.Context
	discard context.CancelCauseFunc
}

// Cache loads the keys under prefix and follows their changes until the cache or the client is closed.
// ctx limits only this call.
func (c *Client) Cache(ctx context.Context, prefix string) (*Cache, error) {
	cache := &Cache{client: c, prefix: prefix, stopped: make(chan struct{}), snapshot: &Snapshot{}, published: make(chan struct{})}
	cache.ctx, cache.cancel = context.WithCancel(c.conn.ctx)
	if err := cache.load(ctx); err != nil {
		cache.cancel()
		return nil, err
	}
	go cache.run()
	return cache, nil
}

// Snapshot returns the newest contents without waiting. They can lag behind the cluster; see [Cache.Sync].
func (c *Cache) Snapshot() *Snapshot {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.snapshot
}

// Err returns why the cache is not following the cluster, or nil. An outage is reported once it has lasted for the
// client's timeout. The cache keeps its last snapshot, and clears the error when it has loaded again.
func (c *Cache) Err() error {
	if c.ctx.Err() != nil {
		return errCacheClosed()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err.asError()
}

// Changed waits until keys have changed or were reloaded since an earlier snapshot of this cache, and returns the
// newest snapshot.
func (c *Cache) Changed(ctx context.Context, since *Snapshot) (*Snapshot, error) {
	return c.await(ctx, func(s *Snapshot) bool { return s.edition > since.edition })
}

// Sync returns a snapshot that includes every write that was acknowledged before the call.
func (c *Cache) Sync(ctx context.Context) (*Snapshot, error) {
	ctx, cancel := c.client.withTimeout(ctx)
	defer cancel()
	ctx, stopRequests := context.WithCancel(ctx)
	defer stopRequests()
	earlier := c.Snapshot()
	served, revision, err := c.position(ctx)
	if err != nil {
		return nil, err
	}
	needsReload := !earlier.precedes(served, revision)
	if needsReload {
		earlier.origin.discard(errCacheRestored())
	}
	isCurrent := func(s *Snapshot) bool {
		return s.history == served && s.revision >= revision && !(needsReload && s.origin == earlier.origin)
	}
	if !isCurrent(c.Snapshot()) {
		go func() {
			for c.requestProgress(); sleep(ctx, syncInterval); {
				c.requestProgress()
			}
		}()
	}
	return c.await(ctx, isCurrent)
}

// Close stops following the cluster. Snapshots remain usable.
func (c *Cache) Close() {
	c.cancel()
	<-c.stopped
}

func errCacheClosed() *Error {
	return notApplied(ErrConfiguration, "the cache or its client is closed")
}

func errCacheRestored() *Error {
	return notApplied(ErrRestored, "the cluster was restored or replaced after the cache was loaded")
}

// position returns the cluster's current history and revision. It reads the whole prefix, because the read then waits
// for transactions across clusters that are committed but not yet applied to the prefix.
func (c *Cache) position(ctx context.Context) (served history, revision int64, failure *Error) {
	response, err := c.client.Get(recordHistory(linearizable(ctx), &served), c.prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return served, 0, classify(err)
	}
	return served, response.Header.Revision, nil
}

func (c *Cache) requestProgress() {
	c.mu.Lock()
	w := c.watch
	c.mu.Unlock()
	if w != nil {
		w.requestProgress()
	}
}

func (c *Cache) await(ctx context.Context, accepts func(*Snapshot) bool) (*Snapshot, error) {
	for {
		c.mu.Lock()
		snapshot, published := c.snapshot, c.published
		c.mu.Unlock()
		if accepts(snapshot) {
			return snapshot, nil
		}
		select {
		case <-published:
		case <-c.ctx.Done():
			return nil, errCacheClosed()
		case <-ctx.Done():
			return nil, interrupted(ctx, nil)
		}
	}
}

func (c *Cache) publish(snapshot *Snapshot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.published)
	c.snapshot, c.published, c.err = snapshot, make(chan struct{}), nil
}

// load reads the prefix in one request, because frequent compaction could keep a paged read from ever finishing.
func (c *Cache) load(ctx context.Context) *Error {
	var served history
	response, err := c.client.Get(recordHistory(linearizable(ctx), &served), c.prefix, clientv3.WithPrefix())
	if err != nil {
		return classify(err)
	}
	loaded := &Snapshot{revision: response.Header.Revision, history: served, edition: c.Snapshot().edition + 1}
	loaded.origin = &cacheLoad{}
	loaded.origin.ctx, loaded.origin.discard = context.WithCancelCause(c.ctx)
	for _, kv := range response.Kvs {
		loaded.apply(&clientv3.Event{Type: clientv3.EventTypePut, Kv: kv})
	}
	c.publish(loaded)
	return nil
}

func (c *Cache) run() {
	defer close(c.stopped)
	for backoff := minBackoff; ; {
		started := time.Now()
		err := c.follow()
		if time.Since(started) > maxBackoff {
			backoff = minBackoff
		}
		cause := err.Reason
		for err != nil {
			c.mu.Lock()
			c.err = err
			c.mu.Unlock()
			if !sleep(c.ctx, backoff) {
				return
			}
			backoff = min(2*backoff, maxBackoff)
			if err = c.load(c.ctx); err != nil && c.ctx.Err() == nil {
				c.client.log().Warn("cannot reload a cache", "prefix", c.prefix, "error", err)
			}
		}
		c.client.log().Info("reloaded a cache", "prefix", c.prefix, "reason", string(cause))
	}
}

// follow publishes one snapshot for each watch response, until the watch fails.
func (c *Cache) follow() *Error {
	current := c.Snapshot()
	ctx := current.origin.ctx
	defer current.origin.discard(nil)
	w := c.client.newWatch(ctx, clientv3.OpWatch(c.prefix, clientv3.WithPrefix(), clientv3.WithRev(current.revision+1)))
	w.outageLimit = c.client.conn.config.Timeout
	// A watch on a cluster that has gone back to a lower revision would wait without an error.
	w.afterConnect = func() *Error {
		served, revision, err := c.position(ctx)
		if err == nil && !current.precedes(served, revision) {
			return errCacheRestored()
		}
		return err
	}
	defer w.close()
	c.mu.Lock()
	c.watch = w
	c.mu.Unlock()
	if err := w.connect(ctx); err != nil {
		return err
	}
	for {
		response, err := w.next()
		if err != nil {
			return err
		}
		next := *current
		for _, event := range response.Events {
			next.apply(event)
			next.edition++
		}
		next.revision = max(next.revision, reachedRevision(response))
		current = &next
		c.publish(current)
	}
}
