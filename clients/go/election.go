package quorate

import (
	"context"
	"iter"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Leadership is a won election: a lock whose holder publishes a value. Release resigns.
type Leadership struct{ *Lock }

// Campaign waits until this client leads the named election. ttl is as in [Client.Lock].
func (c *Client) Campaign(ctx context.Context, name, value string, ttl time.Duration) (*Leadership, error) {
	lock, err := c.acquire(ctx, lockRequest{name: name, ttl: ttl, candidate: &value})
	if err != nil {
		return nil, err
	}
	return &Leadership{lock}, nil
}

// Proclaim changes the published value.
func (l *Leadership) Proclaim(ctx context.Context, value string) error {
	// Unlike the Proclaim RPC, a put has a request ID, so a delayed retry cannot undo a later value.
	_, err := l.Put(ctx, l.key, value, clientv3.WithIgnoreLease())
	return err
}

// Leader returns the leader's key and value, or nil if there is no leader.
func (c *Client) Leader(ctx context.Context, name string) (*mvccpb.KeyValue, error) {
	leader, _, err := c.leaderAndRevision(ctx, name)
	return leader, err
}

func (c *Client) leaderAndRevision(ctx context.Context, name string) (*mvccpb.KeyValue, int64, error) {
	response, err := c.Get(ctx, name+"/", clientv3.WithFirstCreate()...)
	if err != nil {
		return nil, 0, err
	}
	if len(response.Kvs) == 0 {
		return nil, response.Header.Revision, nil
	}
	return response.Kvs[0], response.Header.Revision, nil
}

// Observe yields the result of Leader, now and after each change. A slow reader skips to the newest leader.
func (c *Client) Observe(ctx context.Context, name string) iter.Seq2[*mvccpb.KeyValue, error] {
	return func(yield func(*mvccpb.KeyValue, error) bool) {
		for reported := int64(-1); ; {
			leader, revision, err := c.leaderAndRevision(ctx, name)
			if err == nil {
				if leader.GetModRevision() != reported && !yield(leader, nil) {
					return
				}
				reported = leader.GetModRevision()
				err = c.awaitChange(ctx, name+"/", revision)
			}
			if err == nil {
				continue
			}
			if failure := classify(err); ctx.Err() != nil || !(failure.isTransient() || failure.Is(ErrCompacted) || failure.Is(ErrRestored)) {
				yield(nil, err)
				return
			}
		}
	}
}

func (c *Client) awaitChange(ctx context.Context, prefix string, after int64) error {
	events, err := c.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(after+1))
	if err == nil {
		for _, err = range events {
			break
		}
	}
	return err
}
