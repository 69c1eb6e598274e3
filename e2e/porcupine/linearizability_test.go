// Package porcupine_test checks with Porcupine that three clusters of member processes behave as one linearizable
// store, while transactions run between them over slow links and members are killed.
package porcupine_test

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	quorate "quorate.dev/client"
)

var (
	rounds      = flag.Int("rounds", 40, "number of histories to check")
	clusterSize = flag.Int("members", 3, "members in each cluster")
)

const (
	roundTime = 3 * time.Second
	// callTimeout is short enough that some outcomes stay unknown.
	callTimeout  = 5 * time.Second
	maxPause     = 20 * time.Millisecond
	checkTimeout = 5 * time.Minute
)

// role lists the operations from which one caller chooses.
type role []operation

var (
	transactor = role{(*caller).twoPhase, (*caller).twoPhase, (*caller).twoPhase, (*caller).threePhase}
	writer     = role{(*caller).get, (*caller).get, (*caller).put, (*caller).compareAndSwap}
	ticker     = role{(*caller).putUnlocked}
	scanner    = role{(*caller).getRange, (*caller).readOnlyTxn}
)

type workload struct {
	clusters []cluster
	links    network
	roles    []role
	callers  []*caller
	// answered counts the successful calls of each kind, and those with an unknown outcome.
	answered map[string]int
}

// startWorkload gives every cluster one caller for each role.
func startWorkload(t *testing.T, size int, roles ...role) *workload {
	if testing.Short() {
		t.Skip("needs member processes")
	}
	w := &workload{answered: map[string]int{}}
	w.clusters = startClusters(t, &w.links, size)
	for index := range w.clusters {
		for _, r := range roles {
			w.roles, w.callers = append(w.roles, r), append(w.callers, newCaller(t, w.clusters, index))
		}
	}
	return w
}

// record runs all callers on fresh keys while fault runs, and returns their history.
func (w *workload) record(t *testing.T, round int, fault func()) (history []porcupine.Operation) {
	var mu sync.Mutex
	var running sync.WaitGroup
	w.links.shuffle()
	start := time.Now()
	for id, c := range w.callers {
		c.prefix, c.seen = fmt.Sprintf("%d/", round), values{}
		running.Go(func() {
			for ; time.Since(start) < roundTime; time.Sleep(rand.N(maxPause)) {
				if call, ok := c.call(t.Context(), w.roles[id], start); ok {
					call.ClientId = id
					mu.Lock()
					history = append(history, call)
					mu.Unlock()
				}
			}
		})
	}
	fault()
	running.Wait()
	for _, call := range history {
		if call.Return == never {
			w.answered["unknown"]++
		} else {
			w.answered[call.Input.(request).kind]++
		}
	}
	return history
}

// call returns false for a call that was not applied. If it had an effect anyway, a later read violates the model.
func (c *caller) call(ctx context.Context, r role, start time.Time) (porcupine.Operation, bool) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	began := time.Since(start)
	in, out, err := r[rand.N(len(r))](c, ctx)
	call := porcupine.Operation{Input: in, Output: out, Call: int64(began), Return: int64(time.Since(start))}
	if err != nil {
		call.Output, call.Return = response{isUnknown: true}, never
	}
	maps.Copy(c.seen, out.reads)
	return call, quorate.OutcomeOf(err) != quorate.NotApplied
}

// crash kills one random member or, less often, its whole cluster, and restarts it.
func (w *workload) crash() {
	time.Sleep(rand.N(roundTime / 2))
	victims := w.clusters[rand.N(clusterCount)]
	if rand.N(5) > 0 {
		victims = cluster{victims[rand.N(len(victims))]}
	}
	for _, m := range victims {
		m.kill()
	}
	time.Sleep(rand.N(roundTime / 4))
	for _, m := range victims {
		m.start()
	}
}

func isLinearizable(t *testing.T, history []porcupine.Operation) bool {
	result := porcupine.CheckOperationsTimeout(model, history, checkTimeout)
	if result == porcupine.Unknown {
		t.Fatalf("the search of %d calls did not finish within %v", len(history), checkTimeout)
	}
	return result == porcupine.Ok
}

func TestHistoriesAreLinearizable(t *testing.T) {
	w := startWorkload(t, *clusterSize, transactor, transactor, writer, ticker, scanner, scanner)
	for round := range *rounds {
		fault := func() {}
		if round%2 == 1 {
			fault = w.crash
		}
		if history := w.record(t, round, fault); !isLinearizable(t, history) {
			path := filepath.Join(t.ArtifactDir(), fmt.Sprintf("round-%d.html", round))
			_, info := porcupine.CheckOperationsVerbose(model, history, checkTimeout)
			must(0, porcupine.VisualizePath(model, info, path))
			t.Errorf("round %d is not linearizable; with -artifacts, its history is kept in %s", round, path)
		}
		for _, m := range slices.Concat(w.clusters...) {
			m.waitReady(t)
		}
	}
	t.Logf("calls: %v", w.answered)
	for _, kind := range []string{"get", "put", "compare-and-swap", "range", "read-only txn", "2PC", "3PC"} {
		if w.answered[kind] == 0 {
			t.Errorf("no call of kind %q succeeded", kind)
		}
	}
}

// This control shows that the recording and the checker detect a range that is not a snapshot.
func TestTornRangesAreDetected(t *testing.T) {
	w := startWorkload(t, 1, writer, role{(*caller).tornRange})
	for round := range 20 {
		history := w.record(t, round, func() {})
		if isLinearizable(t, history) {
			continue
		}
		isTorn := func(call porcupine.Operation) bool { return call.Input.(request).kind == "torn range" }
		if !isLinearizable(t, slices.DeleteFunc(history, isTorn)) {
			t.Error("the history is not linearizable even without the torn ranges")
		}
		return
	}
	t.Errorf("no violation was found in these calls: %v", w.answered)
}
