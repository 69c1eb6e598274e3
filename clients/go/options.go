package quorate

import (
	"context"
	"strings"
	"time"
)

type (
	consistencyKey struct{}
	replicationKey struct{}
	receiptKey     struct{}
)

// Consistency is the level of a read. At every level, a client reads its own writes.
type Consistency string

// The levels are described in the manual's page on read consistency.
const (
	Linearizable Consistency = "linearizable"
	LeaseRead    Consistency = "lease"
	Sequential   Consistency = "sequential"
	Causal       Consistency = "causal"
	Eventual     Consistency = "eventual"
)

// Bounded is the level that includes every write older than staleness.
func Bounded(staleness time.Duration) Consistency {
	return Consistency("bounded=" + asciiDuration(staleness))
}

// WithConsistency sets the level of the reads that use the returned context.
func WithConsistency(ctx context.Context, level Consistency) context.Context {
	return context.WithValue(ctx, consistencyKey{}, level)
}

// TimeoutAction says what happens to a write that does not satisfy its replication policy in time.
type TimeoutAction string

const (
	// Report keeps the write and returns ErrNotReplicated.
	Report TimeoutAction = "report"
	// Rollback discards the write and returns ErrRolledBack.
	Rollback TimeoutAction = "rollback"
)

// Replication overrides the cluster's replication settings. Fields with a zero value keep the cluster's setting.
type Replication struct {
	// Policy is for example "ALL" or "ANY 2 (zone-a, zone-b, zone-c)".
	Policy    string
	Timeout   time.Duration
	OnTimeout TimeoutAction
}

// WithReplication applies to the writes that use the returned context.
func WithReplication(ctx context.Context, replication Replication) context.Context {
	return context.WithValue(ctx, replicationKey{}, replication)
}

func (r Replication) headers() (headers []string) {
	if r.Policy != "" {
		headers = append(headers, "quorate-ack", r.Policy)
	}
	if r.Timeout != 0 {
		headers = append(headers, "quorate-ack-timeout", asciiDuration(r.Timeout))
	}
	if r.OnTimeout != "" {
		headers = append(headers, "quorate-on-timeout", string(r.OnTimeout))
	}
	return headers
}

// Receipt lists the failure domains that acknowledged a write, and those that the leader skipped.
type Receipt struct{ Acked, Degraded string }

// WithReceipt makes a write fill in receipt. Use the returned context for one write at a time.
func WithReceipt(ctx context.Context, receipt *Receipt) context.Context {
	return context.WithValue(ctx, receiptKey{}, receipt)
}

func asciiDuration(d time.Duration) string { return strings.Replace(d.String(), "µ", "u", 1) }

// linearizable overrides the caller's consistency level, for reads on which a guarantee depends.
func linearizable(ctx context.Context) context.Context { return WithConsistency(ctx, Linearizable) }

// withoutReplication removes the caller's replication policy, which members reject for a transaction across clusters.
func withoutReplication(ctx context.Context) context.Context {
	return context.WithValue(ctx, replicationKey{}, nil)
}
