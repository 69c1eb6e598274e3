package quorate

import (
	"net/url"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// fallbacks classifies errors that lack the trailer quorate-reason, such as those of the transport and of etcd.
// The first match counts.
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
	{codes.Internal, "", ErrUnavailable, Unknown}, // A proxy reset the stream, for example because it was idle.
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
	{codes.NotFound, "every participant has ended", ErrTransactionFinished, NotApplied},
	{codes.NotFound, "", ErrOther, NotApplied},
	{codes.OutOfRange, "has been compacted", ErrCompacted, NotApplied},
	{codes.Aborted, "rolled back", ErrRolledBack, NotApplied},
	{codes.AlreadyExists, "request id: ", ErrResponseLost, Applied},
	{codes.Unknown, "session is expired", ErrLeaseNotFound, NotApplied},
	{codes.AlreadyExists, "the write is committed", ErrNotReplicated, Applied},
	{codes.AlreadyExists, "the write was applied", ErrResponseLost, Applied},
	{codes.AlreadyExists, "the request was executed", ErrResponseLost, Applied},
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
	if _, isClassified := err.(*Error); err == nil || isClassified {
		return err
	}
	result := classify(err)
	if status.Code(err) == codes.Internal && len(trailer) > 0 { // A reset stream has no trailer.
		result.Reason = ErrOther
	}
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
	if key, err := url.PathUnescape(result.Details[blockingKeyDetail]); err == nil && key != "" {
		result.Details[blockingKeyDetail] = key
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
	reported, isStatus := status.FromError(err)
	result := &Error{Reason: ErrOther, Outcome: Unknown, Message: reported.Message()}
	// The gRPC status is not wrapped, because etcd's client would replace this error and lose the outcome.
	if etcd, ok := rpctypes.Error(err).(rpctypes.EtcdError); ok {
		result.cause = etcd
	} else if !isStatus {
		result.cause = err
	}
	for _, row := range fallbacks {
		if row.code == reported.Code() && strings.Contains(result.Message, row.text) {
			result.Reason, result.Outcome = row.reason, row.outcome
			break
		}
	}
	return result
}

// cancellation classifies the end of a watch. A watch response has no trailer, so etcd's protocol puts a formatted
// gRPC status into CancelReason.
func cancellation(response *pb.WatchResponse) *Error {
	if response.CompactRevision != 0 {
		return classify(rpctypes.ErrGRPCCompacted).withDetail("revision", strconv.FormatInt(response.CompactRevision, 10))
	}
	for code := codes.Canceled; code <= codes.Unauthenticated; code++ {
		message, found := strings.CutPrefix(response.CancelReason, status.Error(code, "").Error())
		if found && code == codes.ResourceExhausted && strings.HasPrefix(message, "etcdserver: quota exceeded") {
			return notApplied(ErrQuotaExceeded, "%s", message)
		} else if found && code == codes.ResourceExhausted {
			return notApplied(ErrOverloaded, "%s", message)
		} else if found {
			return classify(status.Error(code, message))
		}
	}
	return notApplied(ErrOther, "the watch was canceled: %s", response.CancelReason)
}
