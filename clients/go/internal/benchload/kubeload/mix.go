package kubeload

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	eventsPerLease = 1_000
	// idleGetsPerList keeps these gets more than progressInterval apart, so that each sends its request at once.
	idleGetsPerList = 50
	// leaseReuse is added to the TTL of a lease, which receives new events for at most half of that time.
	leaseReuse = 10 * time.Second
)

// A mix describes the load. Times are in seconds.
type mix struct {
	Pods, Nodes, Leases, Events                       resourceMix
	WritesPerPod                                      int
	ListInterval, CompactionInterval, FirstCompaction float64
}

type requestKind int

const (
	writeRequest requestKind = iota
	listRequest
	podGetRequest
	idleGetRequest
	compactionRequest
)

// A series is a sequence of evenly spaced requests.
type series struct {
	kind            requestKind
	first, interval float64
	// send performs request number n, and returns the bytes written.
	send func(ctx context.Context, n int) (int, error)
	// cache replaces send in a series of gets.
	cache *resource
	sent  int
}

func (s *series) due() float64 {
	return s.first + float64(s.sent)*s.interval
}

type generator struct {
	mix                         mix
	pods, nodes, leases, events *resource
	// idle is never written, so only progress responses advance its watch.
	idle   *resource
	series []*series
	// clock is the position in the schedule. It stands still between measurements.
	clock float64
	// compactNext is the revision at the time of the previous compaction.
	compactNext atomic.Int64
	eventLease  struct {
		sync.Mutex
		id, events int64
		granted    time.Time
	}
}

func newGenerator(shape mix) *generator {
	noise := make([]byte, 32<<20)
	rand.NewChaCha8([32]byte{}).Read(noise)
	define := func(name string, part resourceMix, tracked int) *resource {
		return &resource{
			resourceMix: part, prefix: "/registry/" + name + "/", noise: noise,
			objects: make([]object, tracked), stale: make(chan struct{}),
		}
	}
	g := &generator{
		mix:    shape,
		pods:   define("pods", shape.Pods, shape.Pods.Objects),
		nodes:  define("minions", shape.Nodes, shape.Nodes.Objects),
		leases: define("leases", shape.Leases, shape.Leases.Objects),
		events: define("events", shape.Events, 0),
		idle:   define("configmaps", resourceMix{}, 0),
	}
	// The offsets keep series with equal rates from arriving together.
	g.series = []*series{
		{interval: 1 / shape.Pods.Rate, send: g.writePod},
		{first: 0.5 / shape.Nodes.Rate, interval: 1 / shape.Nodes.Rate, send: g.nodes.update},
		{first: 0.2 / shape.Leases.Rate, interval: 1 / shape.Leases.Rate, send: g.leases.update},
		{first: 0.7 / shape.Events.Rate, interval: 1 / shape.Events.Rate, send: g.writeEvent},
		{kind: listRequest, interval: shape.ListInterval, send: g.pods.list},
		{kind: podGetRequest, first: 0.4 / shape.Pods.Rate, interval: float64(shape.WritesPerPod) / shape.Pods.Rate, cache: g.pods},
		{kind: idleGetRequest, first: 0.6 / shape.Pods.Rate, interval: shape.ListInterval / idleGetsPerList, cache: g.idle},
		{kind: compactionRequest, first: shape.FirstCompaction, interval: shape.CompactionInterval, send: g.compact},
	}
	return g
}

func (g *generator) resources() []*resource {
	return []*resource{g.pods, g.nodes, g.leases, g.events, g.idle}
}

// podStep returns the target of pod write n. Pods are replaced in turn, with up to a second between the steps: two
// updates, the deletion, the creation of the successor, and its updates.
func (m *mix) podStep(n int) (slot int, isDeletion bool) {
	life, step := n/m.WritesPerPod, n%m.WritesPerPod
	gap := min(m.Pods.Objects, int(m.Pods.Rate)) / m.WritesPerPod
	return (life + m.Pods.Objects - step*gap) % m.Pods.Objects, step == 2
}

func (g *generator) writePod(ctx context.Context, n int) (int, error) {
	slot, isDeletion := g.mix.podStep(n)
	value := g.pods.value(n)
	if isDeletion {
		value = nil
	}
	return g.pods.write(ctx, &g.pods.objects[slot], slot, value, 0)
}

// grant returns a lease that expires when the load has written this many further events.
func (g *generator) grant(ctx context.Context, events int) (int64, error) {
	lease, err := g.events.client.Grant(ctx, int64(float64(events)/g.events.Rate+leaseReuse.Seconds()))
	if err != nil {
		return 0, err
	}
	return int64(lease.ID), nil
}

func (g *generator) sharedLease(ctx context.Context) (int64, error) {
	lease := &g.eventLease
	lease.Lock()
	defer lease.Unlock()
	if lease.events == eventsPerLease || time.Since(lease.granted) > leaseReuse/2 {
		id, err := g.grant(ctx, g.events.Objects)
		if err != nil {
			return 0, err
		}
		lease.id, lease.events, lease.granted = id, 0, time.Now()
	}
	lease.events++
	return lease.id, nil
}

func (g *generator) writeEvent(ctx context.Context, n int) (int, error) {
	lease, err := g.sharedLease(ctx)
	if err != nil {
		return 0, err
	}
	slot := g.events.Objects + n
	return g.events.write(ctx, &object{}, slot, g.events.value(slot), lease)
}

func (g *generator) revision(ctx context.Context) (int64, error) {
	response, err := g.nodes.client.Get(ctx, "compact_rev_key")
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

// compact discards the history before the previous compaction. Unlike kube-apiserver, it waits until the member has
// removed the history, which shows how long that takes.
func (g *generator) compact(ctx context.Context, _ int) (int, error) {
	revision, err := g.revision(ctx)
	if err != nil {
		return 0, err
	}
	_, err = g.nodes.client.Compact(ctx, g.compactNext.Swap(revision), clientv3.WithCompactPhysical())
	if errors.Is(err, rpctypes.ErrCompacted) {
		// A later compaction has overtaken this one.
		return 0, nil
	}
	return 0, err
}
