package kubeload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// inFlightMax bounds the concurrent requests. Further requests wait, and the wait is part of their latency.
	inFlightMax = 2_000
	// requestLimit counts from the time at which a write, get or list was due.
	requestLimit = 10 * time.Second
	// backgroundLimit bounds a compaction, and the wait for the watches.
	backgroundLimit = 3 * time.Minute
	// compactionSpanMin extends a short compaction, so that enough writes fall within it for a percentile.
	compactionSpanMin = time.Second
	loggedFailures    = 3
)

// A span is the time from when a request was due until it ended, relative to the start of the measurement.
// The span of a get starts when it has read its revision, unless that read fails.
type span struct{ due, end time.Duration }

type request struct {
	series *series
	n      int
	due    time.Duration
}

type measurement struct {
	began time.Time
	// length is 0 until the measurement is stopped.
	length  atomic.Int64
	running sync.WaitGroup

	sync.Mutex
	spans    [compactionRequest + 1][]span
	results  results
	conflict error
}

// results has latencies in milliseconds. They include failed requests, and are null if there was no such request.
type results struct {
	Seconds       float64  `json:"seconds"`
	Writes        int      `json:"writes"`
	Bytes         int      `json:"bytes"`
	Failures      int      `json:"failures"`
	FailedWrites  int      `json:"failedWrites"`
	Unwatched     int      `json:"unwatched"`
	Compactions   int      `json:"compactions"`
	P50           *float64 `json:"p50"`
	P99           *float64 `json:"p99"`
	CompactingP99 *float64 `json:"compactingP99"`
	CompactionP50 *float64 `json:"compactionP50"`
	ListP50       *float64 `json:"listP50"`
	PodWaitP99    *float64 `json:"podWaitP99"`
	IdleWaitP50   *float64 `json:"idleWaitP50"`
	IdleWaitP99   *float64 `json:"idleWaitP99"`
	FailedGets    int      `json:"failedGets"`
	WatchLag      float64  `json:"watchLag"`
}

func (g *generator) start(speed float64) *measurement {
	m := &measurement{began: time.Now()}
	m.running.Go(func() { g.dispatch(m, speed) })
	return m
}

// dispatch sends every request that is due before the measurement stops. Workers are reused, because a new goroutine
// would have to grow its stack for each request.
func (g *generator) dispatch(m *measurement, speed float64) {
	queue, workers := make(chan request), 0
	defer close(queue)
	for {
		next := slices.MinFunc(g.series, func(a, b *series) int { return cmp.Compare(a.due(), b.due()) })
		one := request{next, next.sent, time.Duration((next.due() - g.clock) / speed * float64(time.Second))}
		time.Sleep(one.due - time.Since(m.began))
		if length := time.Duration(m.length.Load()); length != 0 && one.due >= length {
			g.clock = next.due()
			return
		}
		next.sent++
		select {
		case queue <- one:
			continue
		default:
		}
		if workers == inFlightMax {
			queue <- one
			continue
		}
		workers++
		m.running.Go(func() {
			m.perform(one)
			for another := range queue {
				m.perform(another)
			}
		})
	}
}

// send also returns the start of the request's span.
func (m *measurement) send(ctx context.Context, one request) (from time.Duration, bytes int, err error) {
	cache := one.series.cache
	if cache == nil {
		bytes, err = one.series.send(ctx, one.n)
		return one.due, bytes, err
	}
	current, err := cache.client.Get(ctx, cache.prefix)
	if err != nil {
		return one.due, 0, err
	}
	from = time.Since(m.began)
	return from, 0, cache.awaitRevision(current.Header.Revision)
}

func (m *measurement) perform(one request) {
	kind, limit := one.series.kind, requestLimit
	if kind == compactionRequest {
		limit = backgroundLimit
	}
	ctx, cancel := context.WithDeadline(context.Background(), m.began.Add(one.due+limit))
	from, bytes, err := m.send(ctx, one)
	cancel()
	m.Lock()
	defer m.Unlock()
	m.spans[kind] = append(m.spans[kind], span{from, time.Since(m.began)})
	m.results.Bytes += bytes
	if err == nil {
		return
	}
	if m.results.Failures++; m.results.Failures <= loggedFailures {
		log.Printf("the request that was due at %v failed: %v", one.due, err)
	}
	if kind == writeRequest {
		m.results.FailedWrites++
	}
	if one.series.cache != nil {
		m.results.FailedGets++
	}
	if errors.Is(err, errConflict) {
		m.conflict = err
	}
}

func (g *generator) stop(ctx context.Context, m *measurement) (results, error) {
	m.length.Store(int64(time.Since(m.began)))
	m.running.Wait()
	ctx, cancel := context.WithTimeout(ctx, backgroundLimit)
	defer cancel()
	answered := time.Now()
	for _, r := range g.resources() {
		missed, err := r.ledger.settle(ctx)
		if err != nil {
			return results{}, fmt.Errorf("the watch of %s: %w", r.prefix, err)
		}
		m.results.Unwatched += missed
	}
	m.results.WatchLag = time.Since(answered).Seconds() * 1e3
	return m.summarize(), m.conflict
}

func (m *measurement) summarize() results {
	all, writes, compactions := m.results, m.spans[writeRequest], m.spans[compactionRequest]
	length := time.Duration(m.length.Load())
	var compacting []span
	for _, write := range writes {
		length = max(length, write.end)
		overlaps := func(c span) bool { return write.end >= c.due && write.due < max(c.end, c.due+compactionSpanMin) }
		if slices.ContainsFunc(compactions, overlaps) {
			compacting = append(compacting, write)
		}
	}
	all.Seconds, all.Writes, all.Compactions = length.Seconds(), len(writes)-all.FailedWrites, len(compactions)
	all.P50, all.P99, all.CompactingP99 = percentile(writes, 50), percentile(writes, 99), percentile(compacting, 99)
	all.CompactionP50, all.ListP50 = percentile(compactions, 50), percentile(m.spans[listRequest], 50)
	all.PodWaitP99 = percentile(m.spans[podGetRequest], 99)
	all.IdleWaitP50, all.IdleWaitP99 = percentile(m.spans[idleGetRequest], 50), percentile(m.spans[idleGetRequest], 99)
	return all
}

// percentile sorts spans by length, and returns the nearest rank in milliseconds.
func percentile(spans []span, percent int) *float64 {
	if len(spans) == 0 {
		return nil
	}
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.end-a.due, b.end-b.due) })
	found := spans[(len(spans)*percent-1)/100]
	return new((found.end - found.due).Seconds() * 1e3)
}
