package quorate

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

// etcdWatcher implements clientv3.Watcher with this package's watches. etcd's own implementation ends its watches if
// their token has expired when it reconnects, and does not notice that the cluster was replaced.
type etcdWatcher struct {
	client  *Client
	ctx     context.Context
	cancel  context.CancelFunc
	watches sync.Map // The keys are the open *etcdWatch.
}

type etcdWatch struct {
	*watch
	op clientv3.Op
	// wantsProgress distinguishes the caller's progress requests from those that the watch makes itself.
	wantsProgress atomic.Bool
}

func newEtcdWatcher(ctx context.Context, client *Client) *etcdWatcher {
	ctx, cancel := context.WithCancel(ctx)
	return &etcdWatcher{client: client, ctx: ctx, cancel: cancel}
}

// Watch returns once the watch exists or has failed. With clientv3.WithRequireLeader, the watch fails if it reaches no
// member with a leader within the client's timeout.
func (e *etcdWatcher) Watch(ctx context.Context, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(e.ctx, cancel)
	op := clientv3.OpWatch(key, options...)
	w := &etcdWatch{watch: e.client.newWatch(ctx, op), op: op}
	w.outlastsStalls = true // Programs written for etcd do not expect a watch to end because of its connection.
	if headers, _ := metadata.FromOutgoingContext(ctx); slices.Contains(headers[requireLeader[0]], requireLeader[1]) {
		w.outageLimit = e.client.conn.config.Timeout
	}
	err := w.connect(ctx)
	e.watches.Store(w, nil)
	responses := make(chan clientv3.WatchResponse, 1)
	go func() {
		defer close(responses)
		defer e.watches.Delete(w)
		defer stop()
		defer cancel()
		send := func(response clientv3.WatchResponse) {
			if ctx.Err() == nil && e.ctx.Err() == nil {
				select {
				case responses <- response:
				case <-ctx.Done():
				}
			}
		}
		if err == nil {
			err = w.forward(send)
		}
		send(w.finalResponse(err))
	}()
	return responses
}

// forward sends the responses that the caller asked for, until the watch fails.
func (w *etcdWatch) forward(send func(clientv3.WatchResponse)) *Error {
	if w.op.IsCreatedNotify() {
		send(clientv3.WatchResponse{Header: proto.CloneOf(w.created), Created: true})
	}
	for {
		response, err := w.next()
		if err != nil {
			return err
		}
		isWanted := len(response.Events) > 0
		if !isWanted && response.WatchId == clientv3.InvalidWatchID { // The answer to a progress request.
			isWanted = w.wantsProgress.Swap(false)
		} else if !isWanted {
			isWanted = w.op.IsProgressNotify()
		}
		if isWanted {
			send(clientv3.WatchResponse{Header: response.Header, Events: response.Events})
		}
	}
}

// finalResponse encodes err so that WatchResponse.Err returns etcd's error, if there is one.
func (w *etcdWatch) finalResponse(err *Error) clientv3.WatchResponse {
	response := clientv3.WatchResponse{Header: &pb.ResponseHeader{}, Canceled: true}
	etcd, isEtcd := err.cause.(rpctypes.EtcdError)
	switch {
	case err.Is(ErrCompacted) || err.Is(ErrRestored): // Programs written for etcd handle lost events only as a compaction error.
		response.CompactRevision = cmp.Or(err.Revision(), w.request.StartRevision, 1)
	case err.Is(ErrNoLeader):
		response.CancelReason = rpctypes.ErrNoLeader.Error()
	case isEtcd:
		response.CancelReason = etcd.Error()
	default:
		response.CancelReason = err.Error()
	}
	return response
}

// RequestProgress makes every open watch report its progress.
func (e *etcdWatcher) RequestProgress(ctx context.Context) error {
	for key := range e.watches.Range {
		w := key.(*etcdWatch)
		w.wantsProgress.Store(true)
		w.requestProgress()
	}
	return cmp.Or(ctx.Err(), e.ctx.Err())
}

func (e *etcdWatcher) Close() error {
	e.cancel()
	return nil
}
