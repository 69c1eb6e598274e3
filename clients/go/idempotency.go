package quorate

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"quorate.dev/client/quoratepb"
)

const (
	defaultRetention    = 24 * time.Hour
	defaultMarkerPrefix = "_idempotency/"
	// markersPerLease limits how many keys one lease expiry deletes.
	markersPerLease = 1000
	// markerLeaseSlack covers the time between choosing a lease and applying the write.
	markerLeaseSlack = time.Minute
	attachTimeout    = 2 * time.Second
)

// marker is the key that records an idempotency key. It is written atomically with the caller's write.
type marker struct {
	prefix, name string
	retention    time.Duration
	value        string // Empty until the call is known.
}

func (m *marker) key() string { return m.prefix + m.name }

// withMarkerValue returns a channel whose marker has the given value, unless it has no marker or that has a value.
func (c channel) withMarkerValue(value string) channel {
	if c.marker != nil && c.marker.value == "" {
		c.marker = new(*c.marker)
		c.marker.value = value
	}
	return c
}

// IdempotencyOption changes how an idempotency key is recorded.
type IdempotencyOption func(*marker)

// Retention sets the minimum time for which an idempotency key is remembered. The default is 24 hours.
func Retention(duration time.Duration) IdempotencyOption {
	return func(m *marker) { m.retention = duration }
}

// MarkerPrefix sets the prefix under which idempotency keys are stored. The default is "_idempotency/".
// The user needs read and write permission on it.
func MarkerPrefix(prefix string) IdempotencyOption { return func(m *marker) { m.prefix = prefix } }

// WithIdempotencyKey returns a view for one write, which takes effect at most once however many clients send it with
// this key. The write can be a Put, Delete, Txn, Update, Execute or UpdateAcross.
//
// A repeat fails with ErrAlreadyApplied and the outcome Applied, even if it has other values. A write to other keys
// fails with ErrInvalidArgument, but all updates count as repeats of each other. A false condition, an abort or an
// update that writes nothing leaves the key unused. The Else branch of a Txn must not write.
func (s scoped) WithIdempotencyKey(key string, options ...IdempotencyOption) *Scope {
	c := s.channel
	c.marker = &marker{prefix: defaultMarkerPrefix, name: key, retention: defaultRetention}
	for _, option := range options {
		option(c.marker)
	}
	if key == "" {
		c.invalid = cmp.Or(c.invalid, notApplied(ErrInvalidArgument, "the idempotency key is empty: pass a unique name for the write"))
	} else if c.marker.retention < time.Second {
		c.invalid = cmp.Or(c.invalid, notApplied(ErrInvalidArgument, "Retention is %v: set one second or more", c.marker.retention))
	}
	return newScope(c)
}

// underCallerKey corrects the outcome of a failure that does not show whether an earlier call used the caller's key.
func underCallerKey(err *Error) *Error {
	if slices.Contains(inconclusiveReasons, err.Reason) && err.Outcome == NotApplied {
		return err.withOutcome(Unknown)
	}
	return err
}

// writeWithMarker sends a put, delete or Txn as a Txn that also creates the marker.
func (c channel) writeWithMarker(ctx context.Context, rpc *call) *Error {
	txn := asTxn(rpc.request)
	if anyOp(&pb.TxnRequest{Failure: txn.Failure}, isWrite) {
		return notApplied(ErrInvalidArgument, "a Txn with an idempotency key has writes in its Else branch: remove them")
	}
	c = c.withMarkerValue(digestOfWrites(&quoratepb.Share{Operations: txn.Success}))
	unmarked := c
	unmarked.marker = nil
	var reply pb.TxnResponse
	err := c.withMarkerLease(ctx, func(lease int64) *Error {
		request := c.marker.guard(txn, lease)
		return unmarked.write(ctx, &call{method: pb.KV_Txn_FullMethodName, request: request, reply: &reply, options: rpc.options})
	})
	if err != nil {
		if succeeded, known := err.Succeeded(); known && !succeeded { // The response with the marker was lost.
			return cmp.Or(c.checkMarker(ctx), err)
		}
		return underCallerKey(err)
	}
	last := len(reply.Responses) - 1
	if found := reply.Responses[last].GetResponseRange().GetKvs(); len(found) > 0 {
		return c.errKeyUsed(ctx, found[0])
	}
	reply.Responses = reply.Responses[:last]
	copyTxnResponse(rpc.reply, &reply)
	return nil
}

// copyTxnResponse fills in the response to a put, delete or Txn that was sent in the form that asTxn returns.
func copyTxnResponse(into any, reply *pb.TxnResponse) {
	switch response := into.(type) {
	case *pb.PutResponse:
		proto.Merge(response, reply.Responses[0].GetResponsePut())
		response.Header = reply.Header
	case *pb.DeleteRangeResponse:
		proto.Merge(response, reply.Responses[0].GetResponseDeleteRange())
		response.Header = reply.Header
	case *pb.TxnResponse:
		proto.Merge(response, reply)
	}
}

func asTxn(write any) *pb.TxnRequest {
	var op pb.RequestOp
	switch request := write.(type) {
	case *pb.TxnRequest:
		return request
	case *pb.PutRequest:
		op.Request = &pb.RequestOp_RequestPut{RequestPut: request}
	case *pb.DeleteRangeRequest:
		op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: request}
	}
	return &pb.TxnRequest{Success: []*pb.RequestOp{&op}}
}

// guard returns a copy of txn that requires the marker to be absent. The last operation of the success branch creates
// the marker, and that of the failure branch reads it.
func (m *marker) guard(txn *pb.TxnRequest, lease int64) *pb.TxnRequest {
	key, isAbsent := []byte(m.key()), m.isAbsent()
	create := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: []byte(m.value), Lease: lease}}}
	read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}
	return &pb.TxnRequest{
		Compare: append(slices.Clip(txn.Compare), isAbsent.GetCompare()),
		Success: append(slices.Clip(txn.Success), create),
		Failure: append(slices.Clip(txn.Failure), read),
	}
}

func (m *marker) isAbsent() clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(m.key()), "=", 0)
}

// executeWithMarker adds a share that creates the marker in the coordinating cluster. A transaction cannot include a
// leased key, so the marker gets its lease after the commit.
func (c channel) executeWithMarker(ctx context.Context, tx Transaction) (*Committed, *Error) {
	shares, err := encodeShares(ctx, tx.Shares)
	if err != nil {
		return nil, err
	}
	c = c.withMarkerValue(digestOfWrites(shares...))
	unmarked := c
	unmarked.marker = nil
	tx.Shares = append(slices.Clip(tx.Shares), On("").If(c.marker.isAbsent()).Then(clientv3.OpPut(c.marker.key(), c.marker.value)))
	result, err := unmarked.execute(ctx, tx)
	switch {
	case err == nil:
		c.attachMarkerLease(ctx)
		return result, nil
	case !err.Is(ErrAborted):
		return nil, underCallerKey(err)
	}
	switch check := c.checkMarker(ctx); {
	case check == nil:
		return nil, err
	case check.Is(ErrAlreadyApplied) || check.Is(ErrInvalidArgument):
		return nil, check
	default:
		return nil, err.withOutcome(Unknown)
	}
}

// checkMarker returns nil if the idempotency key is unused.
func (c channel) checkMarker(ctx context.Context) *Error {
	response, err := newKV(c.unscoped()).Get(linearizable(ctx), c.marker.key())
	switch {
	case err != nil:
		return underCallerKey(classify(err))
	case len(response.Kvs) > 0:
		return c.errKeyUsed(ctx, response.Kvs[0])
	}
	return nil
}

// errKeyUsed returns the error for a marker that exists, and makes sure that the marker expires.
func (c channel) errKeyUsed(ctx context.Context, found *mvccpb.KeyValue) *Error {
	if found.Lease == 0 { // The client that committed the transaction stopped before it attached a lease.
		c.attachMarkerLease(ctx)
	}
	// The markers of release 0.7 are empty, and match every call.
	if len(found.Value) > 0 && string(found.Value) != c.marker.value {
		return notApplied(ErrInvalidArgument, "the idempotency key %q was used at revision %d for an operation on other keys: "+
			"give each operation its own idempotency key", c.marker.name, found.CreateRevision)
	}
	err := notApplied(ErrAlreadyApplied, "a write with the idempotency key %q was applied at revision %d", c.marker.name, found.CreateRevision)
	return err.withOutcome(Applied).withDetail("revision", strconv.FormatInt(found.CreateRevision, 10))
}

// attachMarkerLease makes the marker expire. If ctx ends first, the attempt continues in the background.
func (c channel) attachMarkerLease(ctx context.Context) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(c.conn.ctx, attachTimeout)
		defer cancel()
		if err := c.withMarkerLease(ctx, func(lease int64) *Error {
			request := &pb.PutRequest{Key: []byte(c.marker.key()), Lease: lease, IgnoreValue: true}
			return c.unscoped().write(ctx, &call{method: pb.KV_Put_FullMethodName, request: request, reply: &pb.PutResponse{}})
		}); err != nil {
			c.log().Warn("an idempotency key has no lease and will not expire", "key", c.marker.key(), "error", err)
		}
	}()
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// markerLeases holds the current lease for each retention. These leases are never renewed or revoked.
type markerLeases struct {
	mutex       chan struct{} // A mutex that respects contexts.
	byRetention map[time.Duration]*markerLease
}

type markerLease struct {
	id         int64
	reuseUntil time.Time
	uses       int
}

// withMarkerLease calls write with a lease that outlasts the retention. It tries a second lease if the first is gone.
func (c channel) withMarkerLease(ctx context.Context, write func(lease int64) *Error) (err *Error) {
	var lease int64
	for range 2 {
		if lease, err = c.takeMarkerLease(ctx, c.marker.retention, lease); err != nil {
			return err
		}
		if err = write(lease); err == nil || !err.Is(ErrLeaseNotFound) || err.Outcome != NotApplied {
			break
		}
	}
	return err
}

// takeMarkerLease returns a lease for a marker. It never returns the lease whose ID is passed as suspect.
func (c *Client) takeMarkerLease(ctx context.Context, retention time.Duration, suspect int64) (int64, *Error) {
	pool := &c.markerLeases
	select {
	case pool.mutex <- struct{}{}:
		defer func() { <-pool.mutex }()
	case <-ctx.Done():
		return 0, interrupted(ctx, nil)
	}
	now, reuseTime := time.Now(), retention/10
	maps.DeleteFunc(pool.byRetention, func(_ time.Duration, lease *markerLease) bool {
		return lease.id == suspect || lease.uses >= markersPerLease || now.After(lease.reuseUntil)
	})
	lease := pool.byRetention[retention]
	if lease == nil {
		ttl := math.Ceil(retention.Seconds() + reuseTime.Seconds() + markerLeaseSlack.Seconds())
		granted, _, err := c.grant(ctx, int64(ttl))
		if err != nil {
			return 0, err
		}
		lease = &markerLease{id: granted.ID, reuseUntil: now.Add(reuseTime)}
		pool.byRetention[retention] = lease
	}
	lease.uses++
	return lease.id, nil
}
