package quorate

import (
	"cmp"
	"context"
	"iter"
	"strconv"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
)

// maxFruitlessStreams is how many resumed streams in a row may break before they deliver a response.
const maxFruitlessStreams = 5

// Watch returns once the watch exists, so it reports every later change. It takes etcd's options for the key range,
// the start revision, previous values and filters.
//
// The sequence continues across failovers and new logins without gaps or repeats. It can be used once, and its last
// element is an error: ErrCompacted or ErrRestored if events were lost. To stop, leave the loop or end ctx.
//
// The watch waits for an unreachable cluster for as long as necessary. It fails if members keep accepting it for the
// client's timeout, but every stream breaks before it delivers anything.
func (c *Client) Watch(ctx context.Context, key string, options ...clientv3.OpOption) (iter.Seq2[*clientv3.Event, error], error) {
	w := c.newWatch(ctx, clientv3.OpWatch(key, options...))
	opening, cancel := c.withTimeout(ctx)
	defer cancel()
	if err := w.connect(opening); err != nil {
		return nil, err
	}
	return w.events, nil
}

// watch is one watcher on a stream of its own, which it replaces after a failure. Only requestProgress may be called
// concurrently with the other methods.
type watch struct {
	ctx     context.Context
	conn    *connection
	request *pb.WatchCreateRequest // StartRevision is where to resume.
	// outageLimit ends the watch if it cannot connect for that long. Zero means no limit.
	outageLimit time.Duration
	// afterConnect, if not nil, runs before the first response of each stream is used. An error ends the watch.
	afterConnect func() *Error
	created      *pb.ResponseHeader // The header with which the current stream confirmed the watcher.
	origin       uint64             // The ID of the cluster in which the watched history began.
	founding     string             // With this ID, a member refuses to resume the watch if the cluster was re-created.
	route        route
	closeStream  context.CancelFunc

	// outlastsStalls makes the watch log a lack of progress instead of failing.
	outlastsStalls   bool
	interruptedAt    time.Time // When the first stream after the last progress broke, or zero.
	fruitlessStreams int       // How many more streams have broken since then.

	sending sync.Mutex // Serializes sends on stream, and its replacement.
	stream  pb.Watch_WatchClient
}

func (c *Client) newWatch(ctx context.Context, op clientv3.Op) *watch {
	request := &pb.WatchCreateRequest{
		Key: op.KeyBytes(), RangeEnd: op.RangeBytes(), StartRevision: op.Rev(), PrevKv: op.IsPrevKV(), ProgressNotify: true,
	}
	if op.IsFilterPut() {
		request.Filters = append(request.Filters, pb.WatchCreateRequest_NOPUT)
	}
	if op.IsFilterDelete() {
		request.Filters = append(request.Filters, pb.WatchCreateRequest_NODELETE)
	}
	return &watch{ctx: ctx, conn: c.conn, request: request, closeStream: func() {}}
}

// connect opens a stream. opening limits only this call.
func (w *watch) connect(opening context.Context) *Error {
	if w.outageLimit > 0 {
		var cancel context.CancelFunc
		opening, cancel = context.WithTimeout(opening, w.outageLimit)
		defer cancel()
	}
	err := w.conn.retry(opening, pb.Watch_Watch_FullMethodName, readOnly, func(r route) error {
		ctx, cancel := context.WithCancel(r.context(w.ctx, requireLeader...))
		defer context.AfterFunc(opening, cancel)()
		w.route, w.closeStream = r, cancel
		if err := w.create(ctx); err != nil {
			cancel()
			return err
		}
		// Request progress notifications, which keep the resume point of an idle watch ahead of compaction. Without a
		// request, etcd sends them only every ten minutes.
		go func() {
			for sleep(ctx, max(w.conn.config.Timeout/3, 100*time.Millisecond)) {
				w.requestProgress()
			}
		}()
		return nil
	})
	if err != nil || w.afterConnect == nil {
		return err
	}
	return w.afterConnect()
}

func (w *watch) create(ctx context.Context) error {
	if w.founding != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "resume-founding", w.founding)
	}
	stream, err := pb.NewWatchClient(w.route).Watch(ctx)
	if err != nil {
		return err
	}
	create := &pb.WatchRequest_CreateRequest{CreateRequest: w.request}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: create}) // Recv reports the failure.
	w.sending.Lock()
	w.stream = stream
	w.sending.Unlock()
	response, err := w.receive()
	if err != nil {
		return err
	}
	// A replica, and a cluster that a switchover has promoted, continue the history of the cluster that this header names.
	headers, _ := stream.Header() // The headers precede the response, so this cannot fail.
	origin, err := strconv.ParseUint(first(headers, "quorate-origin"), 16, 64)
	if err != nil {
		origin = response.Header.GetClusterId()
	}
	if w.created != nil && w.origin != origin {
		return notApplied(ErrRestored, "the cluster was replaced: read the keys and watch again")
	}
	// A member owes a response only to a watch that is behind. etcd, which has no founding ID, may never send one.
	if w.founding != "" && response.Header.GetRevision() >= w.request.StartRevision {
		w.requestProgress() // The response shows that the watch works, even if its keys have not changed.
	} else {
		w.interruptedAt = time.Time{}
	}
	w.created, w.origin, w.founding = response.Header, origin, cmp.Or(first(headers, "quorate-founding"), w.founding)
	if w.request.StartRevision == 0 {
		w.request.StartRevision = response.Header.GetRevision() + 1
	}
	return nil
}

// requestProgress asks for a response without events, whose revision shows how far all events have been delivered.
// The request is lost if the stream has failed.
func (w *watch) requestProgress() {
	w.sending.Lock()
	defer w.sending.Unlock()
	if w.stream != nil {
		progress := &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}
		_ = w.stream.Send(&pb.WatchRequest{RequestUnion: progress}) // Recv reports the failure.
	}
}

func (w *watch) receive() (*pb.WatchResponse, error) {
	response, err := w.stream.Recv()
	switch {
	case err != nil:
		return nil, streamError(w.stream, err)
	case response.Canceled:
		return nil, cancellation(response)
	}
	return response, nil
}

// next returns the next response, which holds whole revisions or reports progress. An error ends the watch.
func (w *watch) next() (*pb.WatchResponse, *Error) {
	for {
		response, err := w.receive()
		if err == nil {
			w.request.StartRevision = max(w.request.StartRevision, reachedRevision(response)+1)
			w.interruptedAt = time.Time{}
			return response, nil
		}
		if failure := w.resume(classify(err)); failure != nil {
			return nil, failure.withOutcome(NotApplied)
		}
	}
}

// reachedRevision returns the revision up to which a watcher has received all events.
func reachedRevision(response *pb.WatchResponse) int64 {
	if len(response.Events) > 0 {
		return response.Events[len(response.Events)-1].Kv.ModRevision
	}
	return response.Header.GetRevision()
}

func (w *watch) resume(err *Error) *Error {
	w.closeStream()
	if !sleep(w.ctx, minBackoff) {
		return interrupted(w.ctx, nil)
	}
	if !w.conn.report(w.route, err) && !err.isTransient() {
		return err
	}
	if w.recordBrokenStream() {
		if !w.outlastsStalls {
			return notApplied(err.Reason, "the watch made no progress for %v (%s): watch again from revision %d",
				w.conn.config.Timeout, err.Message, w.request.StartRevision)
		}
		w.warnOfStall(err)
	}
	warning := time.AfterFunc(w.conn.config.Timeout, func() { w.warnOfStall(err) })
	defer warning.Stop()
	w.conn.config.Logger.DebugContext(w.ctx, "resuming a watch", "revision", w.request.StartRevision, "reason", string(err.Reason))
	return w.connect(w.ctx)
}

// recordBrokenStream counts a broken stream, and returns whether the watch has stalled.
func (w *watch) recordBrokenStream() bool {
	if w.interruptedAt.IsZero() {
		w.interruptedAt = time.Now()
		w.fruitlessStreams = 0
	} else {
		w.fruitlessStreams++
	}
	if w.fruitlessStreams < maxFruitlessStreams || time.Since(w.interruptedAt) < w.conn.config.Timeout {
		return false
	}
	w.interruptedAt = time.Time{}
	return true
}

func (w *watch) warnOfStall(cause *Error) {
	w.conn.config.Logger.WarnContext(w.ctx, "a watch is making no progress", "cause", cause.Message)
}

func (w *watch) close() { w.closeStream() }

func (w *watch) events(yield func(*clientv3.Event, error) bool) {
	defer w.close()
	for {
		response, err := w.next()
		if err != nil {
			yield(nil, err)
			return
		}
		for _, event := range response.Events {
			if !yield(event, nil) {
				return
			}
		}
	}
}
