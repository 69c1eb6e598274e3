package quorate

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	minRerunDelay = 2 * time.Millisecond
	maxRerunDelay = 250 * time.Millisecond
	// abortDelayFactor is the longest delay after an abort, as a multiple of the duration of the attempt.
	abortDelayFactor = 4
)

// Tx is one attempt of [Client.Update]. Its reads come from one revision, and its writes are buffered until the
// function returns. Using it after that panics.
type Tx struct{ workspace *workspace }

// Get returns the value of a key, including the attempt's own writes. After an error, the attempt does not commit.
func (tx *Tx) Get(key string) (value string, found bool, err error) { return tx.workspace.get("", key) }

// Put sets a key when the attempt commits. The key keeps its lease.
func (tx *Tx) Put(key, value string) { tx.workspace.write("", clientv3.OpPut(key, value)) }

// Delete removes a key when the attempt commits.
func (tx *Tx) Delete(key string) { tx.workspace.write("", clientv3.OpDelete(key)) }

// Update runs a serializable read-modify-write transaction in this cluster. It commits the writes of change if no key
// that change read has been modified, and otherwise calls change again, so change must have no other side effects.
// If change fails on current data, Update writes nothing and returns that error.
//
// Update fails with ErrConflict if the conflicts last until shortly before the deadline, or for the client's timeout.
// It never calls change again after a commit with an Unknown outcome.
func (s scoped) Update(ctx context.Context, change func(*Tx) error) error {
	c := s.channel.withMarkerValue(updateMarkerValue)
	return c.rerunOnConflict(ctx, func() (conflict *Error, err error) {
		w := newWorkspace(c.snapshotReader(ctx))
		if c.marker != nil {
			if found, failure := w.read("", c.marker.key()); failure != nil {
				return nil, underCallerKey(failure)
			} else if found != nil {
				return nil, c.errKeyUsed(ctx, found)
			}
		}
		err = change(&Tx{w})
		w.end()
		switch {
		case w.failure != nil && w.failure.Is(ErrCompacted):
			return w.failure, nil
		case w.failure != nil:
			return nil, cmp.Or(err, error(w.failure))
		case err == nil && len(w.writes) > 0:
			sameLeases, failure := c.keepLeases(ctx, w)
			if failure != nil {
				return nil, failure
			}
			return conflictOf(newKV(c).Txn(ctx).If(append(w.compares(""), sameLeases...)...).Then(w.operations("")...).Commit())
		case w.readCount() < 2:
			return nil, err
		}
		// A read at a past revision does not wait for a transaction across clusters that is already decided.
		conflict, failure := conflictOf(newKV(c.unscoped()).Txn(linearizable(ctx)).If(w.compares("")...).Commit())
		return conflict, cmp.Or(err, failure)
	})
}

// keepLeases changes the puts of an attempt so that their keys keep their leases. For the keys that the attempt did not
// read, it returns compares of only the lease, so that a new value is not a conflict.
func (c channel) keepLeases(ctx context.Context, w *workspace) (compares []clientv3.Cmp, err *Error) {
	var unread []string
	leases := map[string]int64{}
	for key, op := range w.writes[""] {
		if kv, wasRead := w.reads[""][key]; op.IsPut() && wasRead {
			leases[key] = kv.GetLease()
		} else if op.IsPut() {
			unread = append(unread, key)
		}
	}
	if err := c.readLeases(ctx, unread, leases); err != nil {
		return nil, err
	}
	for key, lease := range leases {
		if _, wasRead := w.reads[""][key]; !wasRead {
			compares = append(compares, clientv3.Compare(clientv3.LeaseValue(key), "=", lease))
		}
		if lease != 0 {
			w.writes[""][key] = clientv3.OpPut(key, string(w.writes[""][key].ValueBytes()), clientv3.WithIgnoreLease())
		}
	}
	return compares, nil
}

// readLeases stores the lease of each key in leases, or 0 if it has none. It omits the keys that the user may not read.
func (c channel) readLeases(ctx context.Context, keys []string, leases map[string]int64) *Error {
	if len(keys) == 0 {
		return nil
	}
	var gets []clientv3.Op
	for _, key := range keys {
		gets = append(gets, clientv3.OpGet(key))
	}
	response, err := newKV(c.unscoped()).Txn(linearizable(ctx)).Then(gets...).Commit()
	switch {
	case err == nil:
		for i, key := range keys {
			leases[key] = 0
			for _, kv := range response.Responses[i].GetResponseRange().Kvs {
				leases[key] = kv.Lease
			}
		}
	case !classify(err).Is(ErrPermissionDenied):
		return classify(err)
	case len(keys) > 1:
		for _, key := range keys {
			if err := c.readLeases(ctx, []string{key}, leases); err != nil {
				return err
			}
		}
	}
	return nil
}

// snapshotReader returns a function whose first read fixes the revision of its later reads.
func (c channel) snapshotReader(ctx context.Context) keyReader {
	kv, revision := newKV(c.unscoped()), int64(0)
	return func(_, key string) ([]*mvccpb.KeyValue, *Error) {
		response, err := kv.Get(linearizable(ctx), key, clientv3.WithRev(revision))
		if err != nil {
			return nil, classify(err)
		}
		revision = cmp.Or(revision, response.Header.Revision)
		return response.Kvs, nil
	}
}

// conflictOf separates a false compare from the other results of an update's Txn.
func conflictOf(response *clientv3.TxnResponse, err error) (conflict *Error, failure error) {
	if err != nil {
		lost := classify(err)
		succeeded, known := lost.Succeeded()
		switch {
		case known && succeeded && lost.Is(ErrResponseLost):
			return nil, nil
		case !known || succeeded || lost.Outcome != NotApplied:
			return nil, err
		}
	} else if response.Succeeded {
		return nil, nil
	}
	return notApplied(ErrConflict, "a key was modified after it was read"), nil
}

// rerunOnConflict calls attempt until it reports no conflict, and returns the error of that call.
func (c channel) rerunOnConflict(ctx context.Context, attempt func() (conflict *Error, err error)) error {
	if c.invalid != nil {
		return c.invalid
	}
	giveUp := time.Now().Add(c.conn.config.Timeout)
	if deadline, ok := ctx.Deadline(); ok {
		// A commit that the deadline interrupts has an unknown outcome, so the last attempt starts earlier.
		giveUp = deadline.Add(-min(time.Until(deadline)/4, time.Second))
	}
	for count, limit := 1, minRerunDelay; ; count, limit = count+1, min(2*limit, maxRerunDelay) {
		start := time.Now()
		conflict, err := attempt()
		if conflict == nil {
			return err
		}
		delay := rand.N(longestRerunDelay(conflict, limit, time.Since(start), time.Until(giveUp)))
		if time.Until(giveUp) <= delay {
			return exhausted(conflict, count)
		}
		c.log().DebugContext(ctx, "running an update again", "attempts", count, "reason", string(conflict.Reason))
		if !sleep(ctx, delay) {
			return interrupted(ctx, exhausted(conflict, count))
		}
	}
}

// longestRerunDelay returns the limit of the random delay after a conflict. Attempts across clusters wait for each
// other's locks, so their duration grows with the contention, and a fixed limit would let few of them commit.
func longestRerunDelay(conflict *Error, backoff, attemptTime, timeLeft time.Duration) time.Duration {
	if !conflict.Is(ErrAborted) {
		return backoff
	}
	return max(backoff, min(abortDelayFactor*attemptTime, timeLeft/2))
}

// exhausted is the error of an update that gave up. It reports ErrConflict only if contention is known to be the cause.
func exhausted(last *Error, attempts int) *Error {
	if last.Is(ErrAborted) && (last.abort.Kind == AbortUnspecified || last.abort.Kind == AbortUnavailable) {
		return last
	}
	return notApplied(ErrConflict, "the update conflicted in all of %d attempts: %s", attempts, last.Message)
}

// keyReader reads one key of a participant. The result is empty if the key does not exist.
type keyReader func(participant, key string) ([]*mvccpb.KeyValue, *Error)

// workspace holds the reads and buffered writes of one attempt, by participant and key. Within one cluster, the
// participant's name is empty.
type workspace struct {
	mu     sync.Mutex
	fetch  keyReader
	reads  map[string]map[string]*mvccpb.KeyValue // A missing key has a nil entry.
	writes map[string]map[string]clientv3.Op
	// failure is the first failed read. It prevents the commit even if the caller ignores it.
	failure  *Error
	hasEnded bool
}

func newWorkspace(fetch keyReader) *workspace {
	return &workspace{fetch: fetch, reads: map[string]map[string]*mvccpb.KeyValue{}, writes: map[string]map[string]clientv3.Op{}}
}

func store[V any](table map[string]map[string]V, participant, key string, value V) {
	if table[participant] == nil {
		table[participant] = map[string]V{}
	}
	table[participant][key] = value
}

// enter locks the workspace for a call by the caller's function. A late write would be lost silently, so it panics.
func (w *workspace) enter() {
	w.mu.Lock()
	if w.hasEnded {
		w.mu.Unlock()
		panic("quorate: an update was used after its function returned")
	}
}

// end waits for a read that is in progress. The workspace does not change afterwards.
func (w *workspace) end() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.hasEnded = true
}

func (w *workspace) get(participant, key string) (value string, found bool, err error) {
	w.enter()
	defer w.mu.Unlock()
	if op, ok := w.writes[participant][key]; ok {
		return string(op.ValueBytes()), op.IsPut(), nil
	}
	kv, failure := w.read(participant, key)
	return string(kv.GetValue()), kv != nil, failure.asError()
}

func (w *workspace) read(participant, key string) (kv *mvccpb.KeyValue, err *Error) {
	if kv, ok := w.reads[participant][key]; ok {
		return kv, nil
	}
	kvs, err := w.fetch(participant, key)
	if err != nil {
		w.failure = cmp.Or(w.failure, err)
		return nil, err
	}
	if len(kvs) > 0 {
		kv = kvs[0]
	}
	store(w.reads, participant, key, kv)
	return kv, nil
}

func (w *workspace) write(participant string, op clientv3.Op) {
	w.enter()
	defer w.mu.Unlock()
	store(w.writes, participant, string(op.KeyBytes()), op)
}

func (w *workspace) readCount() (count int) {
	for _, keys := range w.reads {
		count += len(keys)
	}
	return count
}

// compares returns the conditions under which a participant's reads are still current.
func (w *workspace) compares(participant string) (compares []clientv3.Cmp) {
	reads := w.reads[participant]
	for _, key := range slices.Sorted(maps.Keys(reads)) {
		compares = append(compares, clientv3.Compare(clientv3.ModRevision(key), "=", reads[key].GetModRevision()))
	}
	return compares
}

func (w *workspace) operations(participant string) (ops []clientv3.Op) {
	writes := w.writes[participant]
	for _, key := range slices.Sorted(maps.Keys(writes)) {
		ops = append(ops, writes[key])
	}
	return ops
}
