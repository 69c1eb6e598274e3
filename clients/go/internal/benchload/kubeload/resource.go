package kubeload

import (
	"context"
	"errors"
	"fmt"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

const objectsPerNamespace = 1_500

var (
	errConflict  = errors.New("an object is not at the revision of its last acknowledged write")
	waitForReady = grpc.WaitForReady(true)
)

type resourceMix struct {
	Objects, Bytes int
	// Rate is in writes per second.
	Rate float64
}

// A resource has its own client and watch, as in kube-apiserver.
type resource struct {
	resourceMix
	prefix string
	client *clientv3.Client
	// kv is the layer of the client below its request builder, which would copy every value.
	kv pb.KVClient
	// noise is random. Every value is a different slice of it.
	noise []byte
	// objects is empty for events, which are never updated.
	objects []object
	ledger  ledger
	// stale receives a value from gets that are waiting for the watch.
	stale chan struct{}
}

// An object has no pointers, so that the garbage collector does not scan it.
type object struct {
	sync.Mutex
	// revision is 0 if the key does not exist.
	revision int64
	// generation gives a replaced pod a new name.
	generation uint32
	// uncertain means that a write failed, and may have been applied nevertheless.
	uncertain bool
}

func scatter(n int) uint64 {
	return uint64(n) * 0x9e3779b97f4a7c15
}

func (r *resource) namespace(n int) []byte {
	return fmt.Appendf(make([]byte, 0, 64), "%snamespace-%d/", r.prefix, n%max(1, r.Objects/objectsPerNamespace))
}

func (r *resource) key(slot int, generation uint32) []byte {
	return fmt.Appendf(r.namespace(slot), "%016x-%d", scatter(slot), generation)
}

func (r *resource) value(n int) []byte {
	return r.noise[scatter(n)%uint64(len(r.noise)-r.Bytes):][:r.Bytes]
}

func put(key, value []byte, lease int64) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value, Lease: lease}}}
}

// compareAndSwap returns kube-apiserver's transaction. A nil value deletes the key.
func compareAndSwap(key, value []byte, lease int64, target *object) *pb.TxnRequest {
	unmodified := &pb.Compare{Key: key, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: target.revision}}
	txn := &pb.TxnRequest{Compare: []*pb.Compare{unmodified}, Success: []*pb.RequestOp{put(key, value, lease)}}
	if value == nil {
		txn.Success[0].Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}
	}
	// After a conflict, kube-apiserver reads the object from its cache. This generator keeps no objects.
	if target.uncertain {
		txn.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}}
	}
	return txn
}

// write puts or deletes an object, and returns the size of its key and value. Each object has one writer at a time, so
// only an earlier failure can explain a conflict.
func (r *resource) write(ctx context.Context, target *object, slot int, value []byte, lease int64) (int, error) {
	target.Lock()
	defer target.Unlock()
	key := r.key(slot, target.generation)
	for ctx.Err() == nil {
		response, err := r.kv.Txn(ctx, compareAndSwap(key, value, lease, target), waitForReady)
		switch {
		case err != nil:
			target.uncertain = true
			return 0, err
		case response.Succeeded:
			if value != nil || target.revision != 0 {
				r.ledger.acknowledge(response.Header.Revision)
			}
			target.revision, target.uncertain = response.Header.Revision, false
			if value == nil {
				target.revision, target.generation = 0, target.generation+1
			}
			return len(key) + len(value), nil
		case !target.uncertain:
			return 0, fmt.Errorf("%w: %s, revision %d", errConflict, key, target.revision)
		}
		target.revision = 0
		for _, current := range response.Responses[0].GetResponseRange().Kvs {
			target.revision = current.ModRevision
		}
	}
	return 0, ctx.Err()
}

// update writes the objects in turn.
func (r *resource) update(ctx context.Context, n int) (int, error) {
	slot := n % r.Objects
	return r.write(ctx, &r.objects[slot], slot, r.value(n), 0)
}

// list reads one namespace in pages, all at the revision of the first page.
func (r *resource) list(ctx context.Context, n int) (int, error) {
	const pageSize = 500
	key, revision := string(r.namespace(n)), int64(0)
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(key))
	for {
		page, err := r.client.Get(ctx, key, end, clientv3.WithLimit(pageSize), clientv3.WithRev(revision))
		if err != nil || !page.More {
			return 0, err
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		key = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}
