package quorate

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	minBackoff = 20 * time.Millisecond
	maxBackoff = time.Second
	maxLogins  = 2
	// maxReplicaBackoff is short because a client may have to try every member of a replica cluster before it reaches the
	// primary.
	maxReplicaBackoff = 200 * time.Millisecond
)

// safety says whether a call may be retried after an attempt with an unknown outcome.
type safety int

const (
	unrepeatable safety = iota
	repeatable
	// deduplicated calls carry a request ID, under which members store the first result.
	deduplicated
	readOnly
)

// overall combines an attempt's outcome with whether any earlier attempt had an unknown outcome.
func (s safety) overall(err *Error, inDoubt bool) Outcome {
	isStored := s == deduplicated && slices.Contains(storedReasons, err.Reason)
	switch {
	case s == readOnly:
		return NotApplied
	case inDoubt && err.Outcome == NotApplied && !isStored:
		return Unknown
	default:
		return err.Outcome
	}
}

// hasEnded also covers a deadline that gRPC noticed before the context's timer fired.
func hasEnded(ctx context.Context) bool {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= 0 {
		<-ctx.Done()
	}
	return ctx.Err() != nil
}

// retry calls attempt until it succeeds, fails permanently, or ctx ends.
func (c *connection) retry(ctx context.Context, method string, s safety, attempt func(route) error) *Error {
	var last *Error
	for backoff, logins := minBackoff, 0; ctx.Err() == nil; backoff = min(2*backoff, maxBackoff) {
		r, failure := c.route(ctx)
		hasNewLogin := false
		if failure == nil {
			err := attempt(r)
			if err == nil {
				return nil
			}
			failure = classify(err)
			if !hasEnded(ctx) && c.report(r, failure) {
				logins++
				hasNewLogin = logins <= maxLogins
			}
		}
		outcome := s.overall(failure, last != nil && last.Outcome == Unknown)
		if failure.Is(ErrUnavailable) && hasEnded(ctx) {
			if last == nil {
				last = failure
			}
			return interrupted(ctx, last.withOutcome(outcome))
		}
		last = failure.withOutcome(outcome)
		isSafe := outcome == NotApplied || (outcome == Unknown && s != unrepeatable)
		if !isSafe || !(last.isTransient() || hasNewLogin) {
			return last
		}
		c.config.Logger.DebugContext(ctx, "retrying a call",
			"method", method, "reason", string(last.Reason), "outcome", string(outcome), "error", last.Message)
		if last.Is(ErrReplica) {
			// Each cluster accepts only its own tokens, so every move between clusters needs another login.
			backoff, logins = min(backoff, maxReplicaBackoff), 0
		}
		sleep(ctx, backoff/2+rand.N(backoff/2))
	}
	return interrupted(ctx, last)
}
