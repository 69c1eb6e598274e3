package quorate

import (
	"context"
	"io"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"quorate.dev/client/quoratepb"
)

// requireLeader makes a partitioned member fail a call at once.
var requireLeader = []string{"hasleader", "true"}

// guaranteeHeaders are ignored by etcd, which would apply the write without their guarantee.
var guaranteeHeaders = []string{"quorate-fence", "quorate-ack", "quorate-ack-timeout", "quorate-on-timeout"}

// channel carries the calls of etcd's client. It adds Quorate's headers, and retries where that is safe.
type channel struct {
	*Client
	fences       *fences // The view's own fences, or nil. A slice would make Lock and Scope incomparable.
	ignoresScope bool    // Whether writes omit the fences of the caller's scope.
	marker       *marker // The caller's idempotency key, if any.
	invalid      *Error  // Fails every write, because the scope was given an invalid fence or key.
}

// call is one unary RPC.
type call struct {
	method         string
	request, reply any
	headers        []string
	// attemptHeaders, if not nil, returns the headers that differ between attempts.
	attemptHeaders func() []string
	options        []grpc.CallOption
	trailer        metadata.MD
	// isLocal is set for a read that a replica can serve. Its response includes only the token in carried, if any.
	isLocal bool
	carried tokens
}

func (c *Client) send(ctx context.Context, s safety, rpc *call, headers ...string) *Error {
	headers = slices.Concat(rpc.headers, headers)
	needsQuorate := false
	for i := 0; i < len(headers); i += 2 {
		needsQuorate = needsQuorate || slices.Contains(guaranteeHeaders, headers[i])
		if strings.ContainsFunc(headers[i+1], func(r rune) bool { return r < ' ' || r > '~' }) {
			return notApplied(ErrInvalidArgument, "%s is %q: use printable ASCII characters", headers[i], headers[i+1])
		}
	}
	included := rpc.carried
	if !rpc.isLocal {
		included = c.seen.load()
	}
	options := append(slices.Clip(rpc.options), grpc.Trailer(&rpc.trailer))
	err := c.conn.retry(ctx, rpc.method, s, func(r route) error {
		rpc.trailer = nil
		if needsQuorate {
			if err := r.requireQuorate(ctx); err != nil {
				return err
			}
		}
		ctx := r.context(ctx, headers...)
		if rpc.attemptHeaders != nil {
			ctx = metadata.AppendToOutgoingContext(ctx, rpc.attemptHeaders()...)
		}
		err := r.Invoke(ctx, rpc.method, rpc.request, rpc.reply, options...)
		r.noteServer(rpc.trailer)
		// gRPC gives a request that it cannot encode the same code as a reset stream.
		if request, ok := rpc.request.(proto.Message); ok && status.Code(err) == codes.Internal {
			if _, err := proto.Marshal(request); err != nil {
				return notApplied(ErrInvalidArgument, "cannot encode the request: %v", err)
			}
		}
		return withTrailer(err, rpc.trailer)
	})
	if err == nil || err.Outcome == Applied {
		c.seen.update(func(seen tokens) tokens { return seen.record(first(rpc.trailer, "quorate-session"), included) })
	}
	return err
}

// noteServer records whether the trailer of a response shows that the server is Quorate.
func (l *link) noteServer(trailer metadata.MD) {
	if first(trailer, "quorate-session") != "" {
		l.isQuorate.Store(true)
	}
}

// requireQuorate fails unless the server is Quorate.
func (r route) requireQuorate(ctx context.Context) *Error {
	if r.isQuorate.Load() {
		return nil
	}
	// This call needs no permission and changes nothing. Quorate adds a session token to the response.
	var trailer metadata.MD
	ctx = r.context(metadata.NewOutgoingContext(ctx, nil))
	_, err := pb.NewLeaseClient(r.link).LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{}, r.activity.begin(), grpc.Trailer(&trailer))
	if err != nil {
		return classify(withTrailer(err, trailer)).withOutcome(NotApplied)
	}
	if r.noteServer(trailer); !r.isQuorate.Load() {
		return notApplied(ErrUnsupported, "%s is not a Quorate member, and would ignore the fence or replication policy: "+
			"list only Quorate members in Endpoints", r.address)
	}
	return nil
}

func (c *Client) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, c.conn.config.Timeout)
}

func (c channel) Invoke(ctx context.Context, method string, request, reply any, options ...grpc.CallOption) error {
	ctx, cancel := c.withTimeout(ctx)
	defer cancel()
	err := c.dispatch(ctx, &call{method: method, request: request, reply: reply, options: options})
	if err == nil {
		return nil
	}
	if err.Is(ErrRestored) {
		c.ownFences().reportIfRejected(ctx, err)
	}
	return err
}

func (c channel) dispatch(ctx context.Context, rpc *call) *Error {
	switch request := rpc.request.(type) {
	case *pb.RangeRequest:
		return c.read(ctx, rpc, request.Serializable)
	case *pb.TxnRequest:
		if c.fences == nil && c.invalid == nil && !anyOp(request, isWrite) {
			return c.read(ctx, rpc, anyOp(request, isSerializable))
		}
		return c.write(ctx, rpc)
	case *pb.PutRequest, *pb.DeleteRangeRequest:
		return c.write(ctx, rpc)
	case *quoratepb.ExecuteRequest:
		all := c.fencesFor(ctx, executeWrites(request))
		if request.ClientId != "" {
			return c.executeFenced(ctx, repeatable, rpc, all)
		}
		return c.executeFenced(ctx, unrepeatable, rpc, all)
	case *quoratepb.WriteRegisterRequest:
		if replication, _ := ctx.Value(replicationKey{}).(Replication); replication != (Replication{}) {
			return notApplied(ErrInvalidArgument, "a register cannot apply a replication policy: use a context without WithReplication")
		}
		if all := c.fencesFor(ctx, true); len(all) > 0 {
			return notApplied(ErrInvalidArgument, "the lock %s cannot fence a register: write a key instead, or "+
				"pass the context quorate.WithoutFence(ctx) to a client without $QUORATE_FENCE", all.lockNames())
		}
	case *pb.LeaseGrantRequest:
		if request.ID == 0 { // A retry is safe, because an extra lease has no keys and expires.
			return c.send(ctx, repeatable, rpc, requireLeader...)
		}
	case *pb.LeaseRevokeRequest:
		if err := c.send(ctx, repeatable, rpc, requireLeader...); err == nil || !err.Is(ErrLeaseNotFound) || err.Outcome != Unknown {
			return err
		}
		return nil // An earlier attempt revoked the lease.
	case *quoratepb.ReadRegisterRequest, *quoratepb.GetTransactionRequest,
		*pb.LeaseTimeToLiveRequest, *pb.LeaseLeasesRequest, *pb.MemberListRequest:
		rpc.isLocal = true
		return c.send(ctx, readOnly, rpc)
	}
	return c.send(ctx, unrepeatable, rpc)
}

// readHeaders returns the headers of a read without its session token, and whether the read needs that token.
func readHeaders(ctx context.Context, isWeak bool) (headers []string, needsToken bool) {
	if level, ok := ctx.Value(consistencyKey{}).(Consistency); ok {
		headers, isWeak = []string{"quorate-consistency", string(level)}, level != Linearizable
	}
	if !isWeak {
		headers = append(headers, requireLeader...)
	}
	return headers, isWeak
}

func withToken(headers []string, carried tokens) []string {
	if len(carried) == 0 {
		return headers
	}
	return append(slices.Clip(headers), "quorate-session", carried[0].text)
}

func (c channel) read(ctx context.Context, rpc *call, isWeak bool) *Error {
	headers, needsToken := readHeaders(ctx, isWeak)
	var remaining tokens
	if rpc.isLocal = needsToken; needsToken {
		remaining = c.seen.load()
	}
	// A request carries one token. With tokens of several clusters, repeat the read until one token includes all the
	// others.
	for {
		count := min(1, len(remaining))
		rpc.carried, remaining = remaining[:count], remaining[count:]
		err := c.send(ctx, readOnly, rpc, withToken(headers, rpc.carried)...)
		if err != nil && err.Is(ErrRestored) {
			isRefused := func(kept sessionToken) bool { return slices.Contains(rpc.carried, kept) }
			c.seen.update(func(seen tokens) tokens { return seen.without(isRefused) })
		}
		token := first(rpc.trailer, "quorate-session")
		noteHistory(ctx, token)
		if err != nil || len(remaining) == 0 {
			return err
		}
		remaining = remaining.record(token, nil)
	}
}

func writeHeaders(ctx context.Context, all fences) []string {
	headers := requireLeader
	if replication, ok := ctx.Value(replicationKey{}).(Replication); ok {
		headers = slices.Concat(headers, replication.headers())
	}
	return slices.Concat(headers, all.header())
}

func (c channel) write(ctx context.Context, rpc *call) *Error {
	if c.invalid != nil {
		return c.invalid
	}
	txn, isTxn := rpc.request.(*pb.TxnRequest)
	hasWrites := !isTxn || anyOp(txn, isWrite)
	if c.marker != nil && hasWrites {
		return c.writeWithMarker(ctx, rpc)
	}
	err := c.writeFenced(ctx, rpc, c.fencesFor(ctx, hasWrites))
	if receipt, ok := ctx.Value(receiptKey{}).(*Receipt); ok {
		*receipt = Receipt{first(rpc.trailer, "quorate-acked"), first(rpc.trailer, "quorate-degraded")}
	}
	return err
}

func (c channel) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption) (grpc.ClientStream, error) {
	var headers []string
	if method == pb.KV_RangeStream_FullMethodName {
		var needsToken bool
		headers, needsToken = readHeaders(ctx, false)
		if seen := c.seen.load(); needsToken && len(seen) > 1 {
			// A stream cannot be repeated for each token, but a linearizable read includes all of them.
			headers, _ = readHeaders(linearizable(ctx), false)
		} else if needsToken {
			headers = withToken(headers, seen)
		}
	}
	opening, cancel := c.withTimeout(ctx)
	defer cancel()
	result := &reportingStream{ctx: ctx, conn: c.conn}
	if err := c.conn.retry(opening, method, readOnly, func(r route) (err error) {
		result.route = r
		result.ClientStream, err = r.NewStream(r.context(ctx, headers...), desc, method, options...)
		return err
	}); err != nil {
		return nil, err
	}
	return result, nil
}

// reportingStream reports its failure to the connection, so that the next stream uses another member or a new login.
type reportingStream struct {
	grpc.ClientStream
	ctx   context.Context
	conn  *connection
	route route
}

func (s *reportingStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	if err == nil || err == io.EOF || hasEnded(s.ctx) {
		return err
	}
	s.conn.report(s.route, classify(streamError(s.ClientStream, err)))
	return err
}

func isWrite(op *pb.RequestOp) bool { return op.GetRequestRange() == nil }

func executeWrites(request *quoratepb.ExecuteRequest) bool {
	return slices.ContainsFunc(request.Shares, func(share *quoratepb.Share) bool {
		return slices.ContainsFunc(share.GetOperations(), isWrite)
	})
}

func isSerializable(op *pb.RequestOp) bool { return op.GetRequestRange().GetSerializable() }

func anyOp(txn *pb.TxnRequest, matches func(*pb.RequestOp) bool) bool {
	return slices.ContainsFunc(slices.Concat(txn.Success, txn.Failure), func(op *pb.RequestOp) bool {
		if nested := op.GetRequestTxn(); nested != nil {
			return anyOp(nested, matches)
		}
		return matches(op)
	})
}

func first(md metadata.MD, name string) string {
	if values := md[name]; len(values) > 0 {
		return values[0]
	}
	return ""
}
