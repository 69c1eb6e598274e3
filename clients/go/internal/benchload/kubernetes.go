package main

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	podPrefix   = "/registry/pods/"
	leasePrefix = "/registry/leases/"
	// listedPrefix holds the pods that the lists read. They never change.
	listedPrefix = podPrefix + "listed/"
	listedPods   = 2_000
	pageSize     = 500
	podBytes     = 2_048
	leaseBytes   = 512
	// The intervals count the operations of all workers, so that a faster server does the same work per operation.
	listInterval       = 2_000
	compactionInterval = 2_500
)

// A controlPlane sends the requests that kube-apiserver sends to its store.
type controlPlane struct {
	client     *clientv3.Client
	events     *eventCounter
	operations atomic.Int64
	// revision is that of a recent write, and compactNext is the revision at the time of the previous compaction.
	revision, compactNext atomic.Int64
}

// An object is a key with the revision of its last write, which is 0 if the key does not exist.
type object struct {
	key      string
	revision int64
}

// swap applies change if the object is unmodified. Each object has one writer, so a conflict is an error.
func (c *controlPlane) swap(ctx context.Context, target *object, change clientv3.Op) error {
	c.events.expect(1)
	unmodified := clientv3.Compare(clientv3.ModRevision(target.key), "=", target.revision)
	response, err := c.client.Txn(ctx).If(unmodified).Then(change).Else(clientv3.OpGet(target.key)).Commit()
	if err != nil {
		return err
	}
	if !response.Succeeded {
		return fmt.Errorf("%s is not at revision %d", target.key, target.revision)
	}
	target.revision = response.Header.Revision
	c.revision.Store(target.revision)
	if change.IsDelete() {
		target.revision = 0
	}
	return nil
}

// list reads the listed pods in pages, all at the revision of the first page.
func (c *controlPlane) list(ctx context.Context) error {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(listedPrefix))
	for key, revision, count := listedPrefix, int64(0), 0; count < listedPods; {
		page, err := c.client.Get(ctx, key, end, clientv3.WithLimit(pageSize), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		if len(page.Kvs) != pageSize {
			return fmt.Errorf("a page has %d pods instead of %d", len(page.Kvs), pageSize)
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		key, count = string(page.Kvs[pageSize-1].Key)+"\x00", count+pageSize
	}
	return nil
}

// compact discards the history before the previous compaction, as kube-apiserver does.
func (c *controlPlane) compact(ctx context.Context) error {
	_, err := c.client.Compact(ctx, c.compactNext.Swap(c.revision.Load()))
	return err
}

// node returns the operation of one simulated node. Of ten operations, five renew its Lease object, and the others
// create, update, read, update and delete a pod.
func (c *controlPlane) node(name string) operation {
	lease, pod := &object{key: leasePrefix + "kube-node-lease/" + name}, &object{}
	leaseValue, podValue, step := strings.Repeat("l", leaseBytes), strings.Repeat("p", podBytes), -1
	return func(ctx context.Context) error {
		switch count := c.operations.Add(1); {
		case count%listInterval == 1:
			return c.list(ctx)
		case count%compactionInterval == 0:
			return c.compact(ctx)
		}
		switch step++; step % 10 {
		case 1:
			pod.key = fmt.Sprint(podPrefix, "default/", name, "-", step)
			return c.swap(ctx, pod, clientv3.OpPut(pod.key, podValue))
		case 3, 7:
			return c.swap(ctx, pod, clientv3.OpPut(pod.key, podValue))
		case 5:
			_, err := c.client.Get(ctx, pod.key)
			return err
		case 9:
			return c.swap(ctx, pod, clientv3.OpDelete(pod.key))
		default:
			return c.swap(ctx, lease, clientv3.OpPut(lease.key, leaseValue))
		}
	}
}

// reset replaces the keys of an earlier run with the listed pods.
func (c *controlPlane) reset(ctx context.Context) error {
	const podsPerTxn = 100
	if _, err := c.client.Delete(ctx, "/registry/", clientv3.WithPrefix()); err != nil {
		return err
	}
	for first := 0; first < listedPods; first += podsPerTxn {
		var writes []clientv3.Op
		for n := first; n < first+podsPerTxn; n++ {
			writes = append(writes, clientv3.OpPut(fmt.Sprintf("%spod-%05d", listedPrefix, n), strings.Repeat("p", podBytes)))
		}
		if _, err := c.client.Txn(ctx).Then(writes...).Commit(); err != nil {
			return err
		}
	}
	return nil
}

// kubernetesMix combines lease renewals, pod churn, paged lists and compaction, while watchers receive every change
// with its previous value.
func kubernetesMix(ctx context.Context, client *clientv3.Client, nodes int) (workload, error) {
	store := &controlPlane{client: client, events: newEventCounter()}
	if err := store.reset(ctx); err != nil {
		return workload{}, err
	}
	current, err := client.Get(ctx, listedPrefix)
	if err != nil {
		return workload{}, err
	}
	store.compactNext.Store(current.Header.Revision)
	// The explicit revision keeps a member that lags from sending events of the reset.
	from := clientv3.WithRev(current.Header.Revision + 1)
	for _, prefix := range []string{podPrefix, leasePrefix} {
		options := []clientv3.OpOption{from, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithProgressNotify()}
		if err := store.events.watch(clientv3.WithRequireLeader(ctx), client, prefix, options...); err != nil {
			return workload{}, err
		}
	}
	load := workload{drain: store.events.wait}
	for n := range nodes {
		load.workers = append(load.workers, store.node(fmt.Sprint("node-", n)))
	}
	return load, nil
}
