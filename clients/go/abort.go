package quorate

import (
	"errors"
	"strconv"

	"quorate.dev/client/quoratepb"
)

// AbortKind classifies an [AbortCause].
type AbortKind string

// The kinds are described in the manual's error reference.
const (
	AbortUnspecified      AbortKind = "UNSPECIFIED"
	AbortConflict         AbortKind = "CONFLICT"
	AbortCompareFailed    AbortKind = "COMPARE_FAILED"
	AbortRowCountMismatch AbortKind = "ROW_COUNT_MISMATCH"
	AbortStatementFailed  AbortKind = "STATEMENT_FAILED"
	AbortInvalidShare     AbortKind = "INVALID_SHARE"
	AbortPermissionDenied AbortKind = "PERMISSION_DENIED"
	AbortUnavailable      AbortKind = "UNAVAILABLE"
	AbortLockLost         AbortKind = "LOCK_LOST"
	AbortNoSpace          AbortKind = "NO_SPACE"
	AbortAdministrative   AbortKind = "ADMINISTRATIVE"
)

// AbortCause says why a transaction across clusters was aborted.
type AbortCause struct {
	Kind AbortKind
	// Participant names the participant that refused or did not vote. It is empty if the cause lies with the coordinator.
	Participant string
	// Retryable reports whether the same operations may commit if they are executed again.
	Retryable bool
	// Statement is the name of the PostgreSQL statement that failed.
	Statement string
	// SQLState is PostgreSQL's error code, if the database raised an error.
	SQLState string
	// Key is the key that was locked or whose compare was false.
	Key string
}

// AbortCauseOf returns the cause of an ErrAborted error, and false for any other error. The kind is AbortUnspecified
// if the coordinator or the participant is older than release 0.4.
func AbortCauseOf(err error) (AbortCause, bool) {
	failure, ok := errors.AsType[*Error](err)
	if !ok || !failure.Is(ErrAborted) {
		return AbortCause{}, false
	}
	return failure.abort, true
}

func aborted(tx *quoratepb.Transaction) *Error {
	err := notApplied(ErrAborted, "transaction %s was aborted: %s", tx.Id, tx.Message).withDetail("transaction", tx.Id)
	reported := tx.AbortCause
	if reported == nil {
		err.abort.Kind = AbortUnspecified
		return err
	}
	kind := AbortUnspecified
	if name, isKnown := quoratepb.AbortCause_Kind_name[int32(reported.Kind)]; isKnown {
		kind = AbortKind(name)
	}
	err.abort = AbortCause{
		Kind: kind, Participant: reported.Participant, Retryable: reported.Retryable,
		Statement: reported.Statement, SQLState: reported.Sqlstate, Key: string(reported.Key),
	}
	for name, value := range map[string]string{
		"cause": string(kind), "participant": reported.Participant, "retryable": strconv.FormatBool(reported.Retryable),
		"statement": reported.Statement, "sqlstate": reported.Sqlstate, "key": string(reported.Key),
	} {
		if value != "" {
			err.Details[name] = value
		}
	}
	return err
}
