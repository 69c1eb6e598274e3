package quorate

import (
	"context"
	"io"
	"math"
	"strconv"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// driftMargin makes the client consider a lease lost one twentieth of its TTL early, because clocks differ in speed.
const driftMargin = 20

// keptLease is renewed in the background. Its context ends as soon as the lease may have expired.
type keptLease struct {
	id        int64
	ttl       time.Duration
	isQuorate bool
	ctx       context.Context
	end       context.CancelCauseFunc
	expiry    atomic.Pointer[time.Time] // When the lease may expire unless it is renewed.
}

// confirm records that a grant or renewal that was sent at the given time has succeeded.
func (l *keptLease) confirm(sent time.Time) { l.expiry.Store(new(sent.Add(l.ttl - l.ttl/driftMargin))) }

// mayHaveEnded also covers an expiry that the renewal has not noticed yet, as after a pause.
func (l *keptLease) mayHaveEnded() bool {
	return l.ctx.Err() != nil || time.Now().After(*l.expiry.Load())
}

// grant creates a lease for the client's own use.
func (c *Client) grant(ctx context.Context, seconds int64) (*pb.LeaseGrantResponse, metadata.MD, *Error) {
	// The caller's headers are meant for another call.
	ctx, cancel := c.withTimeout(metadata.NewOutgoingContext(ctx, nil))
	defer cancel()
	var granted pb.LeaseGrantResponse
	rpc := &call{method: pb.Lease_LeaseGrant_FullMethodName, request: &pb.LeaseGrantRequest{TTL: seconds}, reply: &granted}
	err := c.send(ctx, readOnly, rpc, requireLeader...)
	return &granted, rpc.trailer, err
}

func (c *Client) keepLease(ctx context.Context, ttl time.Duration) (*keptLease, *Error) {
	if c.closing.Load() {
		return nil, errClosed()
	}
	sent := time.Now()
	granted, trailer, err := c.grant(ctx, int64(math.Ceil(ttl.Seconds())))
	if err != nil {
		return nil, err
	}
	lease := &keptLease{id: granted.ID, ttl: time.Duration(granted.TTL) * time.Second}
	lease.isQuorate = first(trailer, "quorate-session") != ""
	lease.ctx, lease.end = context.WithCancelCause(c.conn.ctx)
	lease.confirm(sent)
	c.leases.Store(lease, nil)
	go func() {
		defer c.leases.Delete(lease)
		var err *Error
		for err == nil && sleep(lease.ctx, time.Until(sent.Add(lease.ttl/3))) {
			if sent, err = c.renew(lease, *lease.expiry.Load()); err != nil {
				c.lose(lease, notApplied(ErrLockLost, "lease %x was not renewed: %s", lease.id, err.Message))
			} else {
				lease.confirm(sent)
			}
		}
	}()
	return lease, nil
}

// lose ends a lease that its holder did not release.
func (c *Client) lose(lease *keptLease, cause *Error) {
	if lease.ctx.Err() == nil {
		c.log().Warn("lost a lease or its lock", "lease", strconv.FormatInt(lease.id, 16), "cause", cause.Message)
	}
	lease.end(cause)
}

// renew returns the time at which the successful renewal was sent. The lease lasts at least one TTL from then.
// It retries until expiry unless the lease is gone: even a refused login may succeed once the Secret is updated.
func (c *Client) renew(lease *keptLease, expiry time.Time) (sent time.Time, failure *Error) {
	ctx, cancel := context.WithDeadline(lease.ctx, expiry)
	defer cancel()
	attempt := func(r route) error {
		ctx, cancel := context.WithTimeout(r.context(ctx, requireLeader...), lease.ttl/3)
		defer cancel()
		sent = time.Now()
		stream, err := pb.NewLeaseClient(r).LeaseKeepAlive(ctx)
		if err != nil {
			return err
		}
		_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: lease.id}) // Recv reports the failure.
		_ = stream.CloseSend()
		response, err := stream.Recv()
		if err != nil {
			return streamError(stream, err)
		}
		if response.TTL <= 0 {
			return notApplied(ErrLeaseNotFound, "the lease has expired or was revoked")
		}
		return nil
	}
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		failure = c.conn.retry(ctx, pb.Lease_LeaseKeepAlive_FullMethodName, readOnly, attempt)
		if failure == nil || failure.Is(ErrLeaseNotFound) || !sleep(ctx, backoff) {
			return sent, failure
		}
	}
}

// revoke gives up after one TTL, when the lease has expired anyway.
func (c *Client) revoke(ctx context.Context, lease *keptLease) error {
	lease.end(notApplied(ErrLockLost, "the lock was released"))
	ctx, cancel := context.WithTimeout(ctx, min(lease.ttl, c.conn.config.Timeout))
	defer cancel()
	request, reply := &pb.LeaseRevokeRequest{ID: lease.id}, &pb.LeaseRevokeResponse{}
	rpc := &call{method: pb.Lease_LeaseRevoke_FullMethodName, request: request, reply: reply}
	if err := c.send(ctx, repeatable, rpc, requireLeader...); err != nil && !err.Is(ErrLeaseNotFound) {
		return err
	}
	return nil
}

func streamError(stream grpc.ClientStream, err error) error {
	if err == io.EOF {
		return notApplied(ErrUnavailable, "the member closed the stream")
	}
	return withTrailer(err, stream.Trailer())
}
