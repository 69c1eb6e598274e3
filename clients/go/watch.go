package quorate

import (
	"context"
	"iter"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Watch returns once the watch exists, so it reports every later change. It takes etcd's options for the key range,
// the start revision, previous values and filters.
//
// The sequence continues across failovers and new logins without gaps or repeats. It can be used once, and its last
// element is an error: ErrCompacted or ErrRestored if events were lost. To stop, leave the loop or end ctx.
func (c *Client) Watch(ctx context.Context, key string, options ...clientv3.OpOption) (iter.Seq2[*clientv3.Event, error], error) {
	op := clientv3.OpWatch(key, options...)
	request := &pb.WatchCreateRequest{
		Key: op.KeyBytes(), RangeEnd: op.RangeBytes(), StartRevision: op.Rev(), PrevKv: op.IsPrevKV(),
		ProgressNotify: true, // Keeps the resume point of a quiet watch ahead of compaction.
	}
	if op.IsFilterPut() {
		request.Filters = append(request.Filters, pb.WatchCreateRequest_NOPUT)
	}
	if op.IsFilterDelete() {
		request.Filters = append(request.Filters, pb.WatchCreateRequest_NODELETE)
	}
	w := &watch{ctx: ctx, conn: c.conn, request: request}
	opening, cancel := c.withTimeout(ctx)
	defer cancel()
	if err := c.conn.retry(opening, readOnly, w.open); err != nil {
		return nil, err
	}
	return w.events, nil
}

type watch struct {
	ctx     context.Context
	conn    *connection
	request *pb.WatchCreateRequest // StartRevision is where to resume.
	cluster uint64
	route   route
	stream  pb.Watch_WatchClient
	cancel  context.CancelFunc
}

func (w *watch) open(r route) (err error) {
	ctx, cancel := context.WithCancel(r.context(w.ctx, requireLeader...))
	w.route, w.cancel = r, cancel
	if w.stream, err = pb.NewWatchClient(r).Watch(ctx); err == nil {
		create := &pb.WatchRequest_CreateRequest{CreateRequest: w.request}
		_ = w.stream.Send(&pb.WatchRequest{RequestUnion: create}) // Recv reports the failure.
		_, err = w.receive()
	}
	if err != nil {
		cancel()
	}
	return err
}

func (w *watch) receive() ([]*clientv3.Event, error) {
	response, err := w.stream.Recv()
	switch {
	case err != nil:
		return nil, streamError(w.stream, err)
	case response.Canceled:
		return nil, cancellation(response)
	case response.Created && w.cluster != 0 && w.cluster != response.Header.GetClusterId():
		return nil, notApplied(ErrRestored, "the cluster was replaced: read the keys and watch again")
	case len(response.Events) > 0:
		w.request.StartRevision = response.Events[len(response.Events)-1].Kv.ModRevision + 1
	case !response.Created || w.request.StartRevision == 0:
		w.request.StartRevision = max(w.request.StartRevision, response.Header.GetRevision()+1)
	}
	w.cluster = response.Header.GetClusterId()
	return response.Events, nil
}

func (w *watch) events(yield func(*clientv3.Event, error) bool) {
	defer func() { w.cancel() }()
	for {
		events, err := w.receive()
		if err != nil {
			if failure := w.resume(classify(err)); failure != nil {
				yield(nil, failure.withOutcome(NotApplied))
				return
			}
		}
		for _, event := range events {
			if !yield(event, nil) {
				return
			}
		}
	}
}

func (w *watch) resume(err *Error) *Error {
	w.cancel()
	if !sleep(w.ctx, minBackoff) {
		return interrupted(w.ctx, nil)
	}
	if !w.conn.report(w.route, err) && !err.isTransient() {
		return err
	}
	return w.conn.retry(w.ctx, readOnly, w.open)
}

func cancellation(response *pb.WatchResponse) *Error {
	if response.CompactRevision != 0 {
		err := classify(rpctypes.ErrGRPCCompacted)
		err.Details = map[string]string{"revision": strconv.FormatInt(response.CompactRevision, 10)}
		return err
	}
	for _, known := range []error{rpctypes.ErrGRPCInvalidAuthToken, rpctypes.ErrGRPCUserEmpty, rpctypes.ErrGRPCPermissionDenied} {
		if strings.Contains(response.CancelReason, rpctypes.ErrorDesc(known)) {
			return classify(known)
		}
	}
	if strings.Contains(response.CancelReason, "ResourceExhausted") {
		return notApplied(ErrOverloaded, "%s", response.CancelReason)
	}
	return notApplied(ErrOther, "the watch was cancelled: %s", response.CancelReason)
}
