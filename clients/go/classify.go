package quorate

import (
	"net/url"
	"slices"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// errorByText is a row of errorsByText.
type errorByText struct {
	code    codes.Code
	text    string
	reason  Reason
	outcome Outcome
}

// watchCancellation is a row of watchCancellations.
type watchCancellation struct {
	text   string
	reason Reason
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
		if !slices.Contains(knownReasons, result.Reason) {
			result.Reason = ErrOther
		}
		if result.Outcome != Applied && result.Outcome != NotApplied {
			result.Outcome = Unknown
		}
	}
	if hint := result.Details["hint"]; hint != "" {
		result.Message += ": " + hint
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
	if reported.Code() == codes.Internal { // grpc-go reports a reset or truncated stream with several texts.
		result.Reason = ErrUnavailable
	}
	for _, row := range errorsByText {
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
	result := notApplied(ErrOther, "the watch was canceled: %s", response.CancelReason)
	for code := codes.Canceled; code <= codes.Unauthenticated; code++ {
		if message, found := strings.CutPrefix(response.CancelReason, status.Error(code, "").Error()); found {
			result = classify(status.Error(code, message)) // The error then also matches that of etcd.
		}
	}
	for _, row := range watchCancellations {
		if strings.Contains(response.CancelReason, row.text) {
			result.Reason = row.reason
			break
		}
	}
	return result.withOutcome(NotApplied)
}
