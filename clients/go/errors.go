package quorate

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// Outcome says whether a call took effect, considering all of its attempts.
type Outcome string

const (
	// NotApplied means that the call changed nothing and never will.
	NotApplied Outcome = "NOT_APPLIED"
	// Applied means that the call took effect, even if it returned an error.
	Applied Outcome = "APPLIED"
	// Unknown means that the call may have taken effect, or still may.
	Unknown Outcome = "UNKNOWN"
)

// Reason classifies an [Error]. Test for one with [errors.Is].
type Reason string

func (r Reason) Error() string { return string(r) }

// The reasons are described in the manual's error reference.
const (
	ErrAborted          Reason = "ABORTED"
	ErrCommitting       Reason = "COMMITTING"
	ErrCompacted        Reason = "COMPACTED"
	ErrConfiguration    Reason = "CONFIGURATION"
	ErrInvalidArgument  Reason = "INVALID_ARGUMENT"
	ErrKeyLocked        Reason = "KEY_LOCKED"
	ErrLeaseNotFound    Reason = "LEASE_NOT_FOUND"
	ErrLockLost         Reason = "LOCK_LOST"
	ErrNoLeader         Reason = "NO_LEADER"
	ErrNoQuorum         Reason = "NO_QUORUM"
	ErrNoSpace          Reason = "NO_SPACE"
	ErrNotReplicated    Reason = "NOT_REPLICATED"
	ErrNotServing       Reason = "NOT_SERVING"
	ErrOther            Reason = "OTHER"
	ErrOverloaded       Reason = "OVERLOADED"
	ErrPermissionDenied Reason = "PERMISSION_DENIED"
	ErrResponseLost     Reason = "RESPONSE_LOST"
	ErrRestored         Reason = "RESTORED"
	ErrRolledBack       Reason = "ROLLED_BACK"
	ErrSessionExpired   Reason = "SESSION_EXPIRED"
	ErrTooManySessions  Reason = "TOO_MANY_SESSIONS"
	ErrUnauthenticated  Reason = "UNAUTHENTICATED"
	ErrUnavailable      Reason = "UNAVAILABLE"
	ErrUnsupported      Reason = "UNSUPPORTED"
)

// Error is a failed call. With [errors.Is], it matches its Reason, etcd's rpctypes errors and context errors.
type Error struct {
	Reason  Reason
	Outcome Outcome
	Message string
	// Details holds values such as "revision", "succeeded", "transaction" and "client_id".
	Details map[string]string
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

// Unwrap returns the etcd or context error, if there is one.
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
	return e.Is(ErrNoLeader) || e.Is(ErrNotServing) || e.Is(ErrNoQuorum) || e.Is(ErrUnavailable)
}

func (e *Error) isTransient() bool {
	return e.needsAnotherMember() || e.Is(ErrKeyLocked) || e.Is(ErrOverloaded)
}

// fallbacks classifies errors without details, such as those of release 0.1. The first match counts.
var fallbacks = []struct {
	code    codes.Code
	text    string
	reason  Reason
	outcome Outcome
}{
	{codes.Unavailable, "etcdserver: no leader", ErrNoLeader, NotApplied},
	{codes.Unavailable, "waiting for index", ErrNotServing, NotApplied},
	{codes.Unavailable, "key is locked by", ErrKeyLocked, NotApplied},
	{codes.Unavailable, "nothing was written", ErrNoQuorum, NotApplied},
	{codes.Unavailable, "no registers yet", ErrNoQuorum, NotApplied},
	{codes.Unavailable, "", ErrUnavailable, Unknown},
	{codes.DeadlineExceeded, "", ErrUnavailable, Unknown},
	{codes.Canceled, "", ErrUnavailable, Unknown},
	// A proxy reset the stream, for example because it was idle.
	{codes.Internal, "RST_STREAM", ErrUnavailable, Unknown},
	{codes.Internal, "without sending trailers", ErrUnavailable, Unknown},
	{codes.ResourceExhausted, "larger than max", ErrInvalidArgument, NotApplied},
	{codes.ResourceExhausted, "too many requests", ErrOverloaded, NotApplied},
	{codes.ResourceExhausted, "database space exceeded", ErrNoSpace, NotApplied},
	{codes.ResourceExhausted, "too many sessions", ErrTooManySessions, NotApplied},
	{codes.ResourceExhausted, "too many leases", ErrTooManySessions, NotApplied},
	{codes.FailedPrecondition, "not supported for learner", ErrNotServing, NotApplied},
	{codes.FailedPrecondition, "history before restore", ErrRestored, NotApplied},
	{codes.FailedPrecondition, "the token is of cluster", ErrRestored, NotApplied},
	{codes.FailedPrecondition, "fence: ", ErrLockLost, NotApplied},
	{codes.FailedPrecondition, "request id: ", ErrSessionExpired, NotApplied},
	{codes.FailedPrecondition, "needs cluster version", ErrUnsupported, NotApplied},
	{codes.FailedPrecondition, "", ErrOther, NotApplied},
	{codes.NotFound, "lease not found", ErrLeaseNotFound, NotApplied},
	{codes.NotFound, "", ErrOther, NotApplied},
	{codes.OutOfRange, "has been compacted", ErrCompacted, NotApplied},
	{codes.Aborted, "rolled back", ErrRolledBack, NotApplied},
	{codes.AlreadyExists, "request id: ", ErrResponseLost, Applied},
	{codes.Unknown, "session is expired", ErrLeaseNotFound, NotApplied},
	{codes.Unknown, "the write is committed", ErrNotReplicated, Applied},
	{codes.Unknown, "the write was applied", ErrResponseLost, Applied},
	{codes.Unknown, "the request was executed", ErrResponseLost, Applied},
	{codes.Unauthenticated, "", ErrUnauthenticated, NotApplied},
	{codes.PermissionDenied, "", ErrPermissionDenied, NotApplied},
	{codes.Unimplemented, "", ErrUnsupported, NotApplied},
	{codes.InvalidArgument, "user name is empty", ErrUnauthenticated, NotApplied},
	{codes.InvalidArgument, "revision of auth store is old", ErrUnauthenticated, NotApplied},
	{codes.InvalidArgument, "authentication failed", ErrUnauthenticated, NotApplied},
	{codes.InvalidArgument, "", ErrInvalidArgument, NotApplied},
}

// withTrailer classifies an error by the structured details in its trailer, if there are any.
func withTrailer(err error, trailer metadata.MD) error {
	if err == nil {
		return nil
	}
	result := classify(err)
	result.Details = map[string]string{}
	for key := range trailer {
		if name, ok := strings.CutPrefix(key, "quorate-"); ok {
			result.Details[name] = first(trailer, key)
		}
	}
	if reason := result.Details["reason"]; reason != "" {
		result.Reason, result.Outcome = Reason(reason), Outcome(result.Details["outcome"])
		if result.Outcome != Applied && result.Outcome != NotApplied {
			result.Outcome = Unknown
		}
	}
	delete(result.Details, "reason")
	delete(result.Details, "outcome")
	return result
}

// classify describes the failure of one attempt.
func classify(err error) *Error {
	if known, ok := err.(*Error); ok {
		return known
	}
	reported := status.Convert(err)
	result := &Error{Reason: ErrOther, Outcome: Unknown, Message: reported.Message()}
	// The gRPC status is not wrapped, because etcd's client would replace this error and lose the outcome.
	if etcd, ok := rpctypes.Error(err).(rpctypes.EtcdError); ok {
		result.cause = etcd
	}
	for _, row := range fallbacks {
		if row.code == reported.Code() && strings.Contains(result.Message, row.text) {
			result.Reason, result.Outcome = row.reason, row.outcome
			break
		}
	}
	return result
}
