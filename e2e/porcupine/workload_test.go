package porcupine_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	quorate "quorate.dev/client"
)

const unlockedKey = keysPerCluster - 1

var lastValue atomic.Int64

// caller makes one call at a time in its cluster.
type caller struct {
	client  *quorate.Client
	cluster int
	// prefix gives each round fresh keys, which keeps the histories short enough to search.
	prefix string
	// seen holds the values that this caller has read, which its next compare expects.
	seen values
}

func newCaller(t *testing.T, clusters []cluster, index int) *caller {
	urls := clusters[index].urls(direct)
	rand.Shuffle(len(urls), func(i, j int) { urls[i], urls[j] = urls[j], urls[i] })
	client := must(quorate.Connect(t.Context(), quorate.Config{Endpoints: urls}))
	t.Cleanup(func() { client.Close() })
	return &caller{client: client, cluster: index}
}

// operation makes one random call.
type operation func(*caller, context.Context) (request, response, error)

func (c *caller) randomSlot() slot { return slot{c.cluster, rand.N(keysPerCluster)} }

func (c *caller) allSlots() (slots []slot) {
	for key := range keysPerCluster {
		slots = append(slots, slot{c.cluster, key})
	}
	return slots
}

func (c *caller) key(at slot) string { return c.prefix + strconv.Itoa(at.key) }

// decode adds the result of reading slots to reads. Keys that are missing from kvs do not exist.
func (c *caller) decode(reads values, slots []slot, kvs []*mvccpb.KeyValue) values {
	for _, at := range slots {
		reads[at] = 0
		if i := slices.IndexFunc(kvs, func(kv *mvccpb.KeyValue) bool { return string(kv.Key) == c.key(at) }); i >= 0 {
			reads[at] = must(strconv.ParseInt(string(kvs[i].Value), 10, 64))
		}
	}
	return reads
}

func (c *caller) putOp(in request, at slot) clientv3.Op {
	in.writes[at] = lastValue.Add(1)
	return clientv3.OpPut(c.key(at), fmt.Sprint(in.writes[at]))
}

func (c *caller) read(ctx context.Context, kind string, slots []slot, op clientv3.Op) (request, response, error) {
	result, err := c.client.Do(ctx, op)
	if err != nil {
		return request{kind: kind}, response{}, err
	}
	var kvs []*mvccpb.KeyValue
	if txn := result.Txn(); txn != nil {
		for _, one := range txn.Responses {
			kvs = append(kvs, one.GetResponseRange().Kvs...)
		}
	} else {
		kvs = result.Get().Kvs
	}
	return request{kind: kind}, response{reads: c.decode(values{}, slots, kvs)}, nil
}

func (c *caller) get(ctx context.Context) (request, response, error) {
	at := c.randomSlot()
	return c.read(ctx, "get", []slot{at}, clientv3.OpGet(c.key(at)))
}

func (c *caller) getRange(ctx context.Context) (request, response, error) {
	return c.read(ctx, "range", c.allSlots(), clientv3.OpGet(c.prefix, clientv3.WithPrefix()))
}

func (c *caller) readOnlyTxn(ctx context.Context) (request, response, error) {
	var gets []clientv3.Op
	for _, at := range c.allSlots() {
		gets = append(gets, clientv3.OpGet(c.key(at)))
	}
	return c.read(ctx, "read-only txn", c.allSlots(), clientv3.OpTxn(nil, gets, nil))
}

// tornRange is wrong on purpose: it reports separate reads as one snapshot.
func (c *caller) tornRange(ctx context.Context) (request, response, error) {
	in, reads := request{kind: "torn range"}, values{}
	for _, at := range c.allSlots() {
		result, err := c.client.Get(ctx, c.key(at))
		if err != nil {
			return in, response{}, err
		}
		c.decode(reads, []slot{at}, result.Kvs)
		time.Sleep(20 * time.Millisecond)
	}
	return in, response{reads: reads}, nil
}

func (c *caller) put(ctx context.Context) (request, response, error) {
	in := request{kind: "put", writes: values{}}
	_, err := c.client.Do(ctx, c.putOp(in, c.randomSlot()))
	return in, response{}, err
}

// putUnlocked writes the key that transactions leave alone. It never waits, so its values order the other calls.
func (c *caller) putUnlocked(ctx context.Context) (request, response, error) {
	in := request{kind: "put", writes: values{}}
	_, err := c.client.Do(ctx, c.putOp(in, slot{c.cluster, unlockedKey}))
	return in, response{}, err
}

func (c *caller) compareAndSwap(ctx context.Context) (request, response, error) {
	at := c.randomSlot()
	in := request{kind: "compare-and-swap", compares: values{at: c.seen[at]}, writes: values{}}
	compare := clientv3.Compare(clientv3.Value(c.key(at)), "=", fmt.Sprint(c.seen[at]))
	if c.seen[at] == 0 {
		compare = clientv3.Compare(clientv3.Version(c.key(at)), "=", 0)
	}
	result, err := c.client.Txn(ctx).If(compare).Then(c.putOp(in, at)).Commit()
	return in, response{compareFailed: err == nil && !result.Succeeded}, err
}

func (c *caller) twoPhase(ctx context.Context) (request, response, error) {
	return c.execute(ctx, "2PC", rand.Perm(clusterCount)[:2+rand.N(2)])
}

func (c *caller) threePhase(ctx context.Context) (request, response, error) {
	return c.execute(ctx, "3PC", rand.Perm(clusterCount))
}

// execute reads and replaces one key in each participant.
func (c *caller) execute(ctx context.Context, kind string, participants []int) (request, response, error) {
	in, tx := request{kind: kind, writes: values{}}, quorate.Transaction{ThreePhase: kind == "3PC"}
	for _, cluster := range participants {
		at := slot{cluster, rand.N(unlockedKey)}
		tx.Shares = append(tx.Shares, quorate.On(participant(cluster)).Then(clientv3.OpGet(c.key(at)), c.putOp(in, at)))
	}
	result, err := c.client.Execute(ctx, tx)
	if err != nil {
		return in, response{}, err
	}
	reads := values{}
	for at := range in.writes {
		c.decode(reads, []slot{at}, result.Participant(participant(at.cluster)).Kvs)
	}
	return in, response{reads: reads}, nil
}
