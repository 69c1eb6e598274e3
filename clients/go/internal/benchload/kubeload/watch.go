package kubeload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// These are the limits of kube-apiserver's watch cache.
const (
	progressInterval = 100 * time.Millisecond
	cacheWaitLimit   = 3 * time.Second
)

// A ledger compares the revisions of acknowledged writes with those that a watch has delivered.
type ledger struct {
	sync.Mutex
	acknowledged, delivered         []int64
	lastAcknowledged, lastDelivered int64
	// compacted is the revision at which the watch resumed after a compaction had overtaken it.
	compacted int64
	// progress is the highest revision of a progress response.
	progress int64
	// changed is closed by the next response. It is nil unless a get has waited since the last one.
	changed chan struct{}
	err     error
}

func (l *ledger) acknowledge(revision int64) {
	l.Lock()
	defer l.Unlock()
	l.acknowledged, l.lastAcknowledged = append(l.acknowledged, revision), max(l.lastAcknowledged, revision)
}

func (l *ledger) deliver(response *clientv3.WatchResponse) {
	l.Lock()
	defer l.Unlock()
	l.compacted = max(l.compacted, response.CompactRevision)
	if response.IsProgressNotify() {
		l.progress = max(l.progress, response.Header.Revision)
	}
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
	for _, event := range response.Events {
		revision := event.Kv.ModRevision
		// Only the deletions of an expired lease share a revision.
		if revision < l.lastDelivered || revision == l.lastDelivered && event.Type == clientv3.EventTypePut {
			l.err = fmt.Errorf("revision %d arrived after %d", revision, l.lastDelivered)
		}
		if revision <= l.progress {
			l.err = fmt.Errorf("revision %d arrived after a progress response for %d", revision, l.progress)
		}
		l.delivered, l.lastDelivered = append(l.delivered, revision), revision
	}
}

// pending returns nil if the watch has reached the revision, and otherwise a channel that its next response closes.
func (l *ledger) pending(revision int64) <-chan struct{} {
	l.Lock()
	defer l.Unlock()
	if max(l.lastDelivered, l.progress) >= revision {
		return nil
	}
	if l.changed == nil {
		l.changed = make(chan struct{})
	}
	return l.changed
}

func (l *ledger) isBehind() bool {
	l.Lock()
	defer l.Unlock()
	return l.err == nil && max(l.lastDelivered, l.compacted-1) < l.lastAcknowledged
}

// settle waits for the watch, and counts the writes that it missed because the server reported them as compacted. Any
// other missing write is an error.
func (l *ledger) settle(ctx context.Context) (missed int, err error) {
	for l.isBehind() && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
	}
	l.Lock()
	defer l.Unlock()
	for _, revision := range l.acknowledged {
		if _, found := slices.BinarySearch(l.delivered, revision); found {
			continue
		}
		if revision >= l.compacted {
			return 0, errors.Join(fmt.Errorf("revision %d did not arrive", revision), l.err, ctx.Err())
		}
		missed++
	}
	l.acknowledged, l.delivered = l.acknowledged[:0], l.delivered[:0]
	return missed, l.err
}

// awaitRevision waits as a get from the watch cache does.
func (r *resource) awaitRevision(revision int64) error {
	expired := time.After(cacheWaitLimit)
	for changed := r.ledger.pending(revision); changed != nil; changed = r.ledger.pending(revision) {
		select {
		case <-changed:
		case r.stale <- struct{}{}:
		case <-expired:
			return fmt.Errorf("the watch of %s did not reach revision %d in %v", r.prefix, revision, cacheWaitLimit)
		}
	}
	return nil
}

// requestProgress sends one request per interval while any get waits. The metadata of ctx selects the watch's stream.
func (r *resource) requestProgress(ctx context.Context, request func(context.Context) error) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.stale:
			// A failed request counts like an unanswered one: the get goes on waiting.
			_ = request(ctx)
			time.Sleep(progressInterval)
		}
	}
}

// watch runs until the program exits. It resumes when a member without a leader, or a compaction, cancels the watch.
func (r *resource) watch(from int64, isCached bool) {
	for {
		ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
		start := clientv3.WithRev(max(from, r.ledger.lastDelivered+1, r.ledger.progress+1, r.ledger.compacted))
		options := []clientv3.OpOption{start, clientv3.WithPrefix(), clientv3.WithPrevKV()}
		if isCached {
			options = []clientv3.OpOption{start, clientv3.WithPrefix(), clientv3.WithProgressNotify()}
			go r.requestProgress(ctx, r.client.RequestProgress)
		}
		for response := range r.client.Watch(ctx, r.prefix, options...) {
			r.ledger.deliver(&response)
		}
		cancel()
		time.Sleep(100 * time.Millisecond)
	}
}
