package quorate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"quorate.dev/client/quoratepb"
)

func TestUpdate(t *testing.T) {
	t.Parallel()
	ctx, m := t.Context(), startMember(t)
	m.configure("participant/self=" + m.url)
	client := connect(t, m.url)

	t.Run("reads its own writes", func(t *testing.T) {
		must(client.Put(ctx, "own/deleted", "old"))
		check(client.Update(ctx, func(tx *Tx) error {
			tx.Put("own/put", "first")
			tx.Put("own/put", "second")
			tx.Delete("own/deleted")
			equal(t, fmt.Sprintln(tx.Get("own/put")), "second true <nil>\n")
			equal(t, fmt.Sprintln(tx.Get("own/deleted")), " false <nil>\n")
			return nil
		}))
		equal(t, string(stored(t, client, "own/put").Value), "second")
		equal(t, stored(t, client, "own/deleted"), nil)
	})

	t.Run("reads one revision and runs again if it is compacted", func(t *testing.T) {
		var seen []string
		check(client.Update(ctx, func(tx *Tx) error {
			_, _, _ = tx.Get("pinned/a")
			if len(seen) < 2 {
				revision := must(client.Put(ctx, "pinned/b", fmt.Sprint(len(seen)))).Header.Revision
				if len(seen) == 1 {
					must(client.Compact(ctx, revision))
				}
			}
			value, _, err := tx.Get("pinned/b")
			seen = append(seen, fmt.Sprintf("%s/%t", value, errors.Is(err, ErrCompacted)))
			return err
		}))
		equal(t, fmt.Sprint(seen), "[/false /true 1/false]")
	})

	t.Run("does not commit after a read error that the function ignores", func(t *testing.T) {
		fails(t, client.Update(ctx, func(tx *Tx) error {
			_, _, _ = tx.Get("")
			tx.Put("ignored", "")
			return nil
		}), ErrInvalidArgument, NotApplied)
		fails(t, errorOf(client.UpdateAcross(ctx, func(tx *AcrossTx) error {
			_, _, _ = tx.Get("self", "")
			tx.Put("self", "ignored", "")
			return nil
		})), ErrInvalidArgument, NotApplied)
		equal(t, stored(t, client, "ignored"), nil)
	})

	t.Run("panics on a write after its function has returned", func(t *testing.T) {
		var late *Tx
		check(client.Update(ctx, func(tx *Tx) error {
			late = tx
			return nil
		}))
		defer func() { equal(t, recover() != nil, true) }()
		late.Put("late", "")
	})

	t.Run("gives up with a conflict", func(t *testing.T) {
		waitFor(t, func() bool { // On a slow machine, the deadline can interrupt an attempt.
			return errors.Is(client.Update(within(t, 200*time.Millisecond), func(tx *Tx) error {
				_, _, err := tx.Get("contended")
				must(client.Put(ctx, "contended", "other"))
				tx.Put("contended", "mine")
				return err
			}), ErrConflict)
		})
		equal(t, string(stored(t, client, "contended").Value), "other")
	})

	t.Run("succeeds once if a large response is lost", func(t *testing.T) {
		relay, attempts := startRelay(t, m), 0
		lossy := connect(t, relay.Addr().String())
		check(relay.lose(func() error {
			return lossy.Update(ctx, func(tx *Tx) error {
				attempts++
				for i := range 100 {
					tx.Put(fmt.Sprint("large/", i), "lossy")
				}
				return nil
			})
		}, func() { waitFor(t, func() bool { return stored(t, client, "large/0") != nil }) }))
		equal(t, attempts, 1)
		equal(t, stored(t, client, "large/0").Version, 1)
	})

	t.Run("does not run again after an unknown outcome", func(t *testing.T) {
		failing := intercepted(t, m.url, pb.KV_Txn_FullMethodName, func(ctx context.Context, send func(context.Context) error) error {
			if headers, _ := metadata.FromOutgoingContext(ctx); first(headers, "quorate-request-id") == "" {
				return send(ctx) // This Txn only reads the key's lease.
			}
			return errors.Join(send(ctx), io.ErrUnexpectedEOF)
		})
		fails(t, failing.Update(ctx, func(tx *Tx) error {
			tx.Put("unknown", "")
			return nil
		}), io.ErrUnexpectedEOF, Unknown)
		equal(t, stored(t, client, "unknown").Version, 1)
	})

	t.Run("across clusters discards an error that rests on inconsistent reads", func(t *testing.T) {
		attempts := 0
		result := must(client.UpdateAcross(ctx, func(tx *AcrossTx) error {
			first, _, _ := tx.Get("self", "pair/a")
			if attempts++; attempts == 1 {
				check(client.PutAll(ctx, map[string]string{"pair/a": "1", "pair/b": "1"}))
			}
			if second, _, _ := tx.Get("self", "pair/b"); first != second {
				return io.EOF
			}
			return nil
		}))
		equal(t, attempts > 1 && result.AllApplied(), true)
	})

	t.Run("across clusters returns an abort that would recur", func(t *testing.T) {
		must(client.Put(ctx, "leased", "", clientv3.WithLease(must(client.Grant(ctx, 600)).ID)))
		cause, _ := AbortCauseOf(errorOf(client.UpdateAcross(ctx, func(tx *AcrossTx) error {
			tx.Delete("self", "leased")
			return nil
		})))
		equal(t, cause.Kind, AbortInvalidShare)
		equal(t, cause.Participant, "self")
	})

	t.Run("across clusters sends calls in order", func(t *testing.T) {
		must(client.UpdateAcross(ctx, func(tx *AcrossTx) error {
			tx.Call("self", "charge", "alice")
			tx.Call("self", "charge", "bob")
			return nil
		}))
		equal(t, string(stored(t, client, "charge#1").Value), `["bob"]`)
	})
}

func TestAbortCauseDecidesTheRerunAndTheFinalError(t *testing.T) {
	for _, row := range []struct {
		reported *quoratepb.AbortCause
		kind     AbortKind
		final    Reason // Empty if the update does not run again.
	}{
		{&quoratepb.AbortCause{Kind: quoratepb.AbortCause_CONFLICT, Retryable: true}, AbortConflict, ErrConflict},
		{&quoratepb.AbortCause{Kind: quoratepb.AbortCause_COMPARE_FAILED}, AbortCompareFailed, ErrConflict},
		{&quoratepb.AbortCause{Kind: quoratepb.AbortCause_UNAVAILABLE, Retryable: true}, AbortUnavailable, ErrAborted},
		{&quoratepb.AbortCause{Kind: quoratepb.AbortCause_ROW_COUNT_MISMATCH}, AbortRowCountMismatch, ""},
		{&quoratepb.AbortCause{Kind: 1000}, AbortUnspecified, ErrAborted},
		{nil, AbortUnspecified, ErrAborted},
	} {
		err := aborted(&quoratepb.Transaction{AbortCause: row.reported})
		cause, _ := AbortCauseOf(fmt.Errorf("wrapped: %w", err))
		equal(t, cause.Kind, row.kind)
		equal(t, needsRerun(err), row.final != "")
		if row.final != "" {
			equal(t, exhausted(err, 1).Reason, row.final)
		}
	}
}

func TestAbortCauseHasEveryField(t *testing.T) {
	err := aborted(&quoratepb.Transaction{Id: "7", AbortCause: &quoratepb.AbortCause{
		Kind: quoratepb.AbortCause_STATEMENT_FAILED, Participant: "billing", Statement: "charge", Sqlstate: "23505", Key: []byte("charge#0"),
	}})
	cause, _ := AbortCauseOf(err)
	equal(t, cause, AbortCause{Kind: AbortStatementFailed, Participant: "billing", Statement: "charge", SQLState: "23505", Key: "charge#0"})
	equal(t, strings.TrimPrefix(fmt.Sprint(err.Details), "map"),
		"[cause:STATEMENT_FAILED key:charge#0 participant:billing retryable:false sqlstate:23505 statement:charge transaction:7]")
	_, isAbort := AbortCauseOf(errClosed())
	equal(t, isAbort, false)
}

func TestUpdateKeepsLeases(t *testing.T) {
	t.Parallel()
	ctx, client := t.Context(), connect(t, startMember(t).url)
	lease := must(client.Grant(ctx, 600)).ID
	must(client.Put(ctx, "read", "", clientv3.WithLease(lease)))
	must(client.Put(ctx, "unread", "", clientv3.WithLease(lease)))
	runs := 0
	check(client.Update(ctx, func(tx *Tx) error {
		runs++
		_, _, err := tx.Get("read")
		for _, key := range []string{"read", "unread", "permanent", "new"} {
			tx.Put(key, "1")
		}
		must(client.Put(ctx, "permanent", "a new value of an unread key is not a conflict"))
		return err
	}))
	equal(t, runs, 1)
	for key, want := range map[string]clientv3.LeaseID{"read": lease, "unread": lease, "permanent": 0, "new": 0} {
		equal(t, string(stored(t, client, key).Value), "1")
		equal(t, stored(t, client, key).Lease, int64(want))
	}
}

func TestRerunDelayAfterAnAbortGrowsWithTheDurationOfTheAttempt(t *testing.T) {
	abort := notApplied(ErrAborted, "")
	equal(t, longestRerunDelay(abort, minRerunDelay, time.Second, time.Minute), 4*time.Second)
	equal(t, longestRerunDelay(abort, minRerunDelay, time.Minute, time.Minute), 30*time.Second)
	equal(t, longestRerunDelay(abort, minRerunDelay, time.Second, -time.Second), minRerunDelay)
	equal(t, longestRerunDelay(notApplied(ErrConflict, ""), minRerunDelay, time.Second, time.Minute), minRerunDelay)
}
