package quorate

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func contents(s *Snapshot) (list []string) {
	for kv := range s.All() {
		list = append(list, fmt.Sprintf("%s=%s", kv.Key, kv.Value))
	}
	return list
}

func TestSnapshotsMatchAMapAndNeverChange(t *testing.T) {
	random, model := rand.New(rand.NewPCG(1, 2)), map[string]string{}
	snapshots, expected := []Snapshot{{}}, [][]string{nil}
	for i := range 500 {
		key, next := fmt.Sprintf("%02d", random.IntN(40)), snapshots[i]
		event := &clientv3.Event{Kv: &mvccpb.KeyValue{Key: []byte(key), Value: fmt.Append(nil, i)}}
		if model[key] = fmt.Sprintf("%s=%d", key, i); random.IntN(3) == 0 {
			event.Type = clientv3.EventTypeDelete
			delete(model, key)
		}
		next.apply(event)
		equal(t, next.Get(key) != nil, event.Type == clientv3.EventTypePut)
		snapshots, expected = append(snapshots, next), append(expected, slices.Sorted(maps.Values(model)))
	}
	for i, snapshot := range snapshots {
		equal(t, fmt.Sprint(contents(&snapshot)), fmt.Sprint(expected[i]))
		equal(t, snapshot.Len(), len(expected[i]))
	}
}

func TestCacheAndScan(t *testing.T) {
	t.Parallel()
	ctx, m := t.Context(), startMember(t)
	client := connect(t, m.url)

	t.Run("a watch from the revision of a scan misses nothing", func(t *testing.T) {
		check(client.PutAll(ctx, map[string]string{"scan/a": "", "scan/a\x00": "", "scan/\xff": ""}))
		scan, count := client.Scan(ctx, "scan/", 1, clientv3.WithPrefix(), clientv3.WithKeysOnly()), 0
		for _, err := range scan.All() {
			check(err)
			count++
			must(client.Put(ctx, "scan/a", fmt.Sprint(count)))
		}
		equal(t, count, 3)
		next := pull(t, must(client.Watch(ctx, "scan/a", clientv3.WithRev(scan.Revision()+1))))
		equal(t, string(must(next()).Kv.Value), "1")
	})

	t.Run("a scan refuses options that conflict with paging", func(t *testing.T) {
		for _, scan := range []*Scanner{
			client.Scan(ctx, "a", 0), client.Scan(ctx, "a", 1, clientv3.WithLimit(5)), client.Scan(ctx, "a", 1, clientv3.WithLastKey()...),
		} {
			fails(t, errorOf(pull(t, scan.All())()), ErrInvalidArgument, NotApplied)
		}
	})

	t.Run("a cache reloads if its next revision is compacted", func(t *testing.T) {
		must(client.Put(ctx, "compacted/deleted", ""))
		compact := sync.OnceFunc(func() {
			must(client.Delete(ctx, "compacted/deleted"))
			must(client.Compact(ctx, must(client.Put(ctx, "compacted/new", "1")).Header.Revision))
		})
		late := intercepted(t, m.url, pb.KV_Range_FullMethodName, func(ctx context.Context, send func(context.Context) error) error {
			defer compact()
			return send(ctx)
		})
		cache := must(late.Cache(ctx, "compacted/"))
		equal(t, fmt.Sprint(contents(must(cache.Sync(ctx)))), "[compacted/new=1]")
		cache.Close()
		fails(t, cache.Err(), ErrConfiguration, NotApplied)
		fails(t, errorOf(cache.Changed(ctx, cache.Snapshot())), ErrConfiguration, NotApplied)
	})

	t.Run("a sync reloads if the cluster is behind the cache", func(t *testing.T) {
		cache := must(client.Cache(ctx, "scan/"))
		defer cache.Close()
		ahead := *cache.Snapshot() // The cache is in this state if the cluster lost its data and the watch has not detected that.
		ahead.revision, ahead.root, ahead.size = ahead.revision+1000, nil, 0
		cache.publish(&ahead)
		equal(t, must(cache.Sync(ctx)).Len(), 3)
	})

	t.Run("progress alone is not a change", func(t *testing.T) {
		cache := must(client.Cache(ctx, "quiet/"))
		defer cache.Close()
		before, revision := cache.Snapshot(), must(client.Put(ctx, "other", "")).Header.Revision
		equal(t, must(cache.Sync(ctx)).Revision(), revision)
		fails(t, errorOf(cache.Changed(within(t, 0), before)), context.DeadlineExceeded, NotApplied)
	})

	t.Run("a cache reports an outage and reloads from a wiped cluster", func(t *testing.T) {
		var timed *Client
		waitFor(t, func() bool { // A short timeout also limits Connect.
			timed, _ = Connect(ctx, Config{Endpoints: []string{m.url}, Timeout: 300 * time.Millisecond})
			return timed != nil
		})
		defer timed.Close()
		reporting, silent := must(timed.Cache(within(t, time.Minute), "scan/")), must(client.Cache(ctx, "scan/"))
		m.kill()
		waitFor(t, func() bool { return errors.Is(reporting.Err(), ErrUnavailable) })
		equal(t, reporting.Snapshot().Len(), 3)
		check(os.RemoveAll(m.data))
		m.start()
		equal(t, must(silent.Sync(ctx)).Len(), 0)
		waitFor(t, func() bool { return reporting.Err() == nil && reporting.Snapshot().Len() == 0 })
	})
}
