package kubeload

import (
	"context"
	"log"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"
)

const (
	// A batch is within the default limits of a transaction.
	batchKeys, batchBytes = 125, 512 << 10
	fillers, fillAttempts = 8, 5
)

// fill writes the live objects and as much history as the load would have left, so that the first compaction finds two
// intervals of it.
func (g *generator) fill(ctx context.Context, config clientv3.Config) (err error) {
	for _, r := range g.resources() {
		if r.client, err = clientv3.New(config); err != nil {
			return err
		}
		r.kv = clientv3.RetryKVClient(r.client)
	}
	if err := g.fillVersions(ctx, 1, g.mix.CompactionInterval); err != nil {
		return err
	}
	revision, err := g.revision(ctx)
	if err != nil {
		return err
	}
	g.compactNext.Store(revision)
	if err := g.fillVersions(ctx, 0, g.mix.CompactionInterval-g.mix.FirstCompaction); err != nil {
		return err
	}
	// Events come last, and the shortest leases last among them, so that none expires during the fill.
	err = inChunks(ctx, g.events.Objects, eventsPerLease, func(ctx context.Context, from, to int) error {
		lease, err := g.grant(ctx, g.events.Objects-from)
		for ; from < to && err == nil; from += batchKeys {
			err = g.events.putBatch(ctx, from, min(from+batchKeys, to), lease)
		}
		return err
	})
	if err != nil {
		return err
	}
	if revision, err = g.revision(ctx); err != nil {
		return err
	}
	for _, r := range g.resources() {
		// kube-apiserver has no cache of events.
		go r.watch(revision+1, r != g.events)
	}
	return nil
}

// fillVersions writes every pod, node and Lease a number of times, and then the versions of some seconds of load.
func (g *generator) fillVersions(ctx context.Context, times int, seconds float64) error {
	for _, r := range []*resource{g.pods, g.nodes, g.leases} {
		versions := int(r.Rate * seconds)
		if r == g.pods {
			// A deletion stores no value.
			versions -= versions / g.mix.WritesPerPod
		}
		batch := func(ctx context.Context, from, to int) error { return r.putBatch(ctx, from, to, 0) }
		if err := inChunks(ctx, times*r.Objects+versions, min(batchKeys, batchBytes/r.Bytes, r.Objects), batch); err != nil {
			return err
		}
	}
	return nil
}

func (r *resource) putBatch(ctx context.Context, from, to int, lease int64) error {
	txn := &pb.TxnRequest{}
	for n := from; n < to; n++ {
		txn.Success = append(txn.Success, put(r.key(n%r.Objects, 0), r.value(-1-n), lease))
	}
	response, err := r.kv.Txn(ctx, txn, waitForReady)
	attempts := 1
	// Bulk writes can stall the disk and cause an election.
	for ; grpcstatus.Code(err) == codes.Unavailable && attempts < fillAttempts; attempts++ {
		log.Printf("repeating a transaction of the fill: %v", err)
		time.Sleep(time.Second)
		response, err = r.kv.Txn(ctx, txn, waitForReady)
	}
	if err != nil || len(r.objects) == 0 {
		return err
	}
	for n := from; n < to; n++ {
		target := &r.objects[n%r.Objects]
		target.Lock()
		target.revision, target.uncertain = max(target.revision, response.Header.Revision), target.uncertain || attempts > 1
		target.Unlock()
	}
	return nil
}

// inChunks divides the numbers below count among concurrent calls of work, and returns the first error.
func inChunks(ctx context.Context, count, size int, work func(ctx context.Context, from, to int) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var next atomic.Int64
	var running sync.WaitGroup
	for range fillers {
		running.Go(func() {
			for ctx.Err() == nil {
				from := int(next.Add(1)-1) * size
				if from >= count {
					return
				}
				if err := work(ctx, from, min(from+size, count)); err != nil {
					cancel(err)
				}
			}
		})
	}
	running.Wait()
	return context.Cause(ctx)
}
