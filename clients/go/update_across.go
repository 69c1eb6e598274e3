package quorate

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate.dev/client/quoratepb"
)

// updateLockWait is how long the transactions of an update wait for locked keys.
const updateLockWait = 2 * time.Second

// AcrossTx is one attempt of [Client.UpdateAcross]. Its writes and calls are buffered until the function returns.
// Two reads can see different states; such an attempt is discarded, whatever the function returns.
type AcrossTx struct {
	workspace *workspace
	calls     map[string]Share
}

// Get returns the value of a key in a cluster, including the attempt's own writes. After an error, the attempt does not
// commit.
func (tx *AcrossTx) Get(participant, key string) (value string, found bool, err error) {
	return tx.workspace.get(participant, key)
}

// Put sets a key in a cluster when the attempt commits.
func (tx *AcrossTx) Put(participant, key, value string) {
	tx.workspace.write(participant, clientv3.OpPut(key, value))
}

// Delete removes a key from a cluster when the attempt commits.
func (tx *AcrossTx) Delete(participant, key string) {
	tx.workspace.write(participant, clientv3.OpDelete(key))
}

// Call runs a statement of a PostgreSQL participant when the attempt commits. See [Share.Call].
func (tx *AcrossTx) Call(participant, statement string, parameters ...any) {
	tx.workspace.enter()
	defer tx.workspace.mu.Unlock()
	tx.calls[participant] = tx.calls[participant].Call(statement, parameters...)
}

// transaction returns a transaction that checks the attempt's reads and, if commits is true, applies its writes.
func (tx *AcrossTx) transaction(commits bool) Transaction {
	w := tx.workspace
	names := slices.Collect(maps.Keys(w.reads))
	if commits {
		names = slices.AppendSeq(slices.AppendSeq(names, maps.Keys(w.writes)), maps.Keys(tx.calls))
	}
	slices.Sort(names)
	result := Transaction{LockWait: updateLockWait}
	for _, name := range slices.Compact(names) {
		share := On(name).If(w.compares(name)...)
		if commits {
			share = share.Then(w.operations(name)...).Then(tx.calls[name].ops...)
			share.err = tx.calls[name].err
		}
		result.Shares = append(result.Shares, share)
	}
	return result
}

// UpdateAcross is like [Client.Update] for keys in several clusters and for PostgreSQL statements, with this cluster as
// coordinator. It calls change again after a conflict or another retryable abort, and returns any other abort, such as
// a failed statement. If change writes nothing, the result has no participants.
func (s scoped) UpdateAcross(ctx context.Context, change func(*AcrossTx) error) (*Committed, error) {
	c := s.channel.withMarkerValue(updateMarkerValue)
	var result *Committed
	err := c.rerunOnConflict(ctx, func() (conflict *Error, err error) {
		if c.marker != nil {
			if failure := c.checkMarker(ctx); failure != nil {
				return nil, failure
			}
		}
		w := newWorkspace(c.participantReader(ctx))
		tx := &AcrossTx{w, map[string]Share{}}
		err = change(tx)
		w.end()
		failure := w.failure
		switch {
		case failure != nil:
		case err == nil && len(w.writes)+len(tx.calls) > 0:
			result, failure = c.execute(ctx, tx.transaction(true))
		default:
			failure = c.validateAcross(ctx, tx)
		}
		switch {
		case failure != nil && needsRerun(failure):
			return failure, nil
		case failure != nil && failure.Is(ErrAlreadyApplied):
			return nil, failure
		}
		return nil, cmp.Or(err, failure.asError())
	})
	if err != nil {
		return nil, err
	}
	return cmp.Or(result, &Committed{&quoratepb.Transaction{State: quoratepb.TransactionState_COMMITTED}}), nil
}

// participantReader returns a function that reads each key in a transaction of its own.
func (c channel) participantReader(ctx context.Context) keyReader {
	return func(participant, key string) ([]*mvccpb.KeyValue, *Error) {
		read := Transaction{Shares: []Share{On(participant).Then(clientv3.OpGet(key))}, LockWait: updateLockWait}
		result, err := c.unscoped().execute(withoutReplication(ctx), read)
		if err != nil {
			return nil, err.withOutcome(NotApplied)
		}
		return result.Participants[0].Kvs, nil
	}
}

// validateAcross checks an attempt that commits nothing, so that its result or error is based on one consistent state
// of the data.
func (c channel) validateAcross(ctx context.Context, tx *AcrossTx) *Error {
	// The idempotency marker counts as another read, because a duplicate call may have committed since the attempt checked
	// it.
	if count := tx.workspace.readCount(); count > 1 || (count == 1 && c.marker != nil) {
		if _, err := c.unscoped().execute(withoutReplication(ctx), tx.transaction(false)); err != nil {
			return err.withOutcome(NotApplied)
		}
	}
	if c.marker != nil {
		return c.checkMarker(ctx)
	}
	return nil
}

// needsRerun reports whether a new attempt may succeed. An abort without a known cause may be a conflict.
func needsRerun(err *Error) bool {
	if !err.Is(ErrAborted) || err.Outcome != NotApplied {
		return false
	}
	return err.abort.Retryable || err.abort.Kind == AbortUnspecified || err.abort.Kind == AbortCompareFailed
}
