package quorate

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// A member that is cut off from its peers may not detect that: if only its outgoing traffic is lost, it still receives
// the leader's messages. The client therefore probes its member while calls are open, and fails over only to a member
// that passes the same probe. An election or a cluster-wide overload interrupts no call.
const (
	probeInterval = 300 * time.Millisecond
	// probeTimeout is how long a probe may take before other members are tried.
	probeTimeout = 500 * time.Millisecond
	// After an election, all members answer at about the same time. The current member has probeGrace to answer.
	probeGrace = 200 * time.Millisecond
	// searchTimeout limits one search for a reachable member, so that the next search retries members that were down.
	searchTimeout = 3 * time.Second
	reprobeDelay  = 50 * time.Millisecond
)

// activity tracks the calls and streams of a link.
type activity struct {
	open atomic.Int64
	// hasTimedOut covers calls that are too short to be open when the next probe is due.
	hasTimedOut atomic.Bool
}

func (a *activity) begin() grpc.CallOption {
	a.open.Add(1)
	return grpc.OnFinish(func(err error) {
		if status.Code(err) == codes.DeadlineExceeded {
			a.hasTimedOut.Store(true)
		}
		a.open.Add(-1)
	})
}

// probe makes a linearizable read that needs no permission. A member can answer it only after an exchange with a
// quorum. Without a token the call is denied, but Quorate confirms a denial with a quorum too.
func (l *link) probe(ctx context.Context) error {
	_, err := pb.NewClusterClient(l).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
	if err != nil && classify(err).needsAnotherMember() {
		return err
	}
	return nil
}

// watchQuorum closes a link whose member is isolated. That makes its calls and streams move to the replacement.
func (c *connection) watchQuorum(l *link) {
	for sleep(c.ctx, probeInterval) && l.GetState() != connectivity.Shutdown {
		if !l.activity.hasTimedOut.Swap(false) && l.activity.open.Load() == 0 {
			continue
		}
		if other := c.replacement(l); other != nil {
			c.logDeparture(l, "the member is cut off from its peers")
			if c.link.CompareAndSwap(l, other) || c.link.CompareAndSwap(nil, other) {
				c.adopt(other)
			} else {
				other.Close()
			}
			l.Close()
		}
	}
}

// replacement probes l. If its member is isolated, it returns a link to a member that reaches a quorum.
func (c *connection) replacement(l *link) *link {
	ctx, cancel := context.WithTimeout(c.ctx, searchTimeout)
	defer cancel()
	if login := c.login.Load(); login != nil && login.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", login.token)
	}
	go func() {
		defer cancel()
		for l.probe(ctx) != nil && sleep(ctx, reprobeDelay) {
		}
	}()
	if !sleep(ctx, probeTimeout) {
		return nil
	}
	// The probe may be queued behind a large transfer, which a failover would only restart. A ping sent now is queued
	// behind both, so wait for any response to it first. Flow control can hold back the probe's response for longer
	// than the ping's, so then wait twice as long again.
	sent := time.Now()
	_, _ = grpc_health_v1.NewHealthClient(l).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
	if !sleep(ctx, 2*time.Since(sent)) || l.GetState() != connectivity.Ready {
		return nil
	}
	other, err := dialAny(ctx, c.settings.Load(), l.index+1, (*link).probe)
	if err != nil {
		return nil
	}
	if !sleep(ctx, probeGrace) {
		other.Close()
		return nil
	}
	return other
}
