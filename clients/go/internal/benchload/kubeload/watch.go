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

// A ledger compares the revisions of acknowledged writes with those that a watch has delivered.
type ledger struct {
	sync.Mutex
	acknowledged, delivered         []int64
	lastAcknowledged, lastDelivered int64
	// compacted is the revision at which the watch resumed after a compaction had overtaken it.
	compacted int64
	err       error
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
	for _, event := range response.Events {
		revision := event.Kv.ModRevision
		// Only the deletions of an expired lease share a revision.
		if revision < l.lastDelivered || revision == l.lastDelivered && event.Type == clientv3.EventTypePut {
			l.err = fmt.Errorf("revision %d arrived after %d", revision, l.lastDelivered)
		}
		l.delivered, l.lastDelivered = append(l.delivered, revision), revision
	}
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

// watch runs until the program exits. It resumes when a member without a leader, or a compaction, cancels the watch.
func (r *resource) watch(from int64) {
	for {
		ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
		start := clientv3.WithRev(max(from, r.ledger.lastDelivered+1, r.ledger.compacted))
		options := []clientv3.OpOption{start, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithProgressNotify()}
		for response := range r.client.Watch(ctx, r.prefix, options...) {
			r.ledger.deliver(&response)
		}
		cancel()
		time.Sleep(100 * time.Millisecond)
	}
}
