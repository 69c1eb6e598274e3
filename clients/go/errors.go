package quorate

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
)

// Outcome says whether a call took effect, considering all of its attempts.
type Outcome string

// Reason classifies an [Error]. Test for one with [errors.Is].
type Reason string

func (r Reason) Error() string { return string(r) }

const blockingKeyDetail = "blocking-key"

// Error is a failed call. With [errors.Is], it matches its Reason, etcd's rpctypes errors and context errors.
type Error struct {
	Reason  Reason
	Outcome Outcome
	Message string
	// Details holds values such as "revision", "succeeded", "transaction" and "client_id".
	Details map[string]string
	abort   AbortCause
	cause   error
}

func (e *Error) Error() string {
	return fmt.Sprintf("quorate: %s (%s, outcome %s)", e.Message, e.Reason, e.Outcome)
}

// Is reports whether target is the error's Reason.
func (e *Error) Is(target error) bool { return target == e.Reason }

// Succeeded reports whether the compares of a Txn held, if it was executed and the member said so.
// If they did not, the outcome Applied refers to the writes of the Else branch.
func (e *Error) Succeeded() (succeeded, known bool) {
	text, known := e.Details["succeeded"]
	return text == "true", known
}

// Revision returns the revision of the write for ErrAlreadyApplied, ErrNotReplicated and ErrResponseLost, and the
// compacted revision for a watch that ended with ErrCompacted. It returns 0 if the error names no revision.
func (e *Error) Revision() int64 {
	revision, _ := strconv.ParseInt(e.Details["revision"], 10, 64)
	return revision
}

// BlockingKey returns the oldest key in the lock's queue for ErrLockBusy, and otherwise an empty string.
func (e *Error) BlockingKey() string { return e.Details[blockingKeyDetail] }

// Unwrap returns the error of etcd, the context, an interceptor or the function of [Lock.Run], if there is one.
func (e *Error) Unwrap() error { return e.cause }

// OutcomeOf returns Applied for nil, and Unknown for errors of other packages.
func OutcomeOf(err error) Outcome {
	if err == nil {
		return Applied
	}
	if known, ok := errors.AsType[*Error](err); ok {
		return known.Outcome
	}
	return Unknown
}

func notApplied(reason Reason, format string, args ...any) *Error {
	return &Error{Reason: reason, Outcome: NotApplied, Message: fmt.Sprintf(format, args...)}
}

func (e Error) withOutcome(outcome Outcome) *Error {
	e.Outcome = outcome
	return &e
}

func (e Error) withDetail(name, value string) *Error {
	details := map[string]string{}
	maps.Copy(details, e.Details)
	details[name] = value
	e.Details = details
	return &e
}

// asError avoids an error interface that holds a nil pointer.
func (e *Error) asError() error {
	if e == nil {
		return nil
	}
	return e
}

func errClosed() *Error { return notApplied(ErrConfiguration, "the client is closed") }

// interrupted is the error of a call whose context ended. last is its latest failure, or nil.
func interrupted(ctx context.Context, last *Error) *Error {
	cause := context.Cause(ctx)
	result := notApplied(ErrUnavailable, "%v", cause)
	if last != nil {
		result = last.withOutcome(last.Outcome)
		result.Message = fmt.Sprintf("%v; last error: %s", cause, last.Message)
	}
	if own, ok := cause.(*Error); ok {
		result.Reason, result.Message = own.Reason, own.Message
	}
	result.cause = ctx.Err()
	return result
}

func (e *Error) needsAnotherMember() bool {
	return slices.Contains(needsAnotherMemberReasons, e.Reason)
}

func (e *Error) isAccessDenied() bool { return e.Is(ErrUnauthenticated) || e.Is(ErrPermissionDenied) }

func (e *Error) isTransient() bool { return slices.Contains(transientReasons, e.Reason) }
