package kubeload

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestAWatchMayMissOnlyCompactedWrites(t *testing.T) {
	for _, c := range []struct {
		delivered []int64
		compacted int64
		missed    int
		isValid   bool
	}{
		{[]int64{2, 3, 4, 5}, 0, 0, true},
		{[]int64{2, 5}, 4, 1, true},
		{[]int64{2, 5}, 3, 0, false},
		{[]int64{2, 3, 3, 5}, 0, 0, false},
		{[]int64{3, 2, 5}, 0, 0, false},
	} {
		l, response := ledger{}, clientv3.WatchResponse{CompactRevision: c.compacted}
		for _, revision := range []int64{5, 2, 3} {
			l.acknowledge(revision)
		}
		for _, revision := range c.delivered {
			response.Events = append(response.Events, &clientv3.Event{Kv: &mvccpb.KeyValue{ModRevision: revision}})
		}
		l.deliver(&response)
		if missed, err := l.settle(t.Context()); missed != c.missed || (err == nil) != c.isValid {
			t.Errorf("%+v: missed %d, error %v", c, missed, err)
		}
	}
}

func TestAGetWaitsThroughUnansweredProgressRequests(t *testing.T) {
	for unanswered, expected := range map[int]time.Duration{0: 0, 2: 2 * progressInterval, 99: cacheWaitLimit} {
		synctest.Test(t, func(t *testing.T) {
			r, began := resource{stale: make(chan struct{})}, time.Now()
			go r.requestProgress(t.Context(), func(context.Context) error {
				if unanswered--; unanswered < 0 {
					r.ledger.deliver(&clientv3.WatchResponse{Header: &pb.ResponseHeader{Revision: 7}})
				}
				return nil
			})
			if err := r.awaitRevision(7); time.Since(began) != expected || (err != nil) != (expected == cacheWaitLimit) {
				t.Errorf("waited %v instead of %v, error %v", time.Since(began), expected, err)
			}
			time.Sleep(2 * progressInterval)
		})
	}
}

func TestProgressMayNotOvertakeAnEvent(t *testing.T) {
	var l ledger
	l.deliver(&clientv3.WatchResponse{Header: &pb.ResponseHeader{Revision: 7}})
	l.deliver(&clientv3.WatchResponse{Events: []*clientv3.Event{{Kv: &mvccpb.KeyValue{ModRevision: 7}}}})
	if _, err := l.settle(t.Context()); err == nil {
		t.Error("the late event was accepted")
	}
}

func TestEveryPodLifeHasTheSameWrites(t *testing.T) {
	shape, writes, deletions := mix{Pods: resourceMix{Objects: 150, Rate: 800}, WritesPerPod: 8}, [150]int{}, [150]int{}
	for n := range 150 * 8 {
		slot, isDeletion := shape.podStep(n)
		if writes[slot]++; isDeletion {
			deletions[slot]++
		}
	}
	for slot := range writes {
		if writes[slot] != 8 || deletions[slot] != 1 {
			t.Errorf("pod %d has %d writes and %d deletions", slot, writes[slot], deletions[slot])
		}
	}
}
