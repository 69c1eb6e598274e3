package kubeload

import (
	"testing"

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
