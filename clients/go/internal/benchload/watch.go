package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const putsPerFanOut = 100

// An eventCounter compares the events that watchers have received with those that the writers have caused.
type eventCounter struct {
	outstanding atomic.Int64
	// caughtUp is signaled whenever outstanding reaches zero.
	caughtUp chan struct{}
	failed   chan error
}

func newEventCounter() *eventCounter {
	return &eventCounter{caughtUp: make(chan struct{}, 1), failed: make(chan error, 1)}
}

// expect must be called before the write that causes the events.
func (c *eventCounter) expect(events int) {
	c.outstanding.Add(int64(events))
}

func (c *eventCounter) receive(events int) {
	if c.outstanding.Add(-int64(events)) == 0 {
		select {
		case c.caughtUp <- struct{}{}:
		default:
		}
	}
}

func (c *eventCounter) fail(err error) {
	select {
	case c.failed <- err:
	default:
	}
}

// wait returns when exactly the expected events have arrived.
func (c *eventCounter) wait(ctx context.Context) error {
	for c.outstanding.Load() != 0 {
		select {
		case <-c.caughtUp:
		case err := <-c.failed:
			return err
		case <-ctx.Done():
			return fmt.Errorf("%d events did not arrive: %w", c.outstanding.Load(), ctx.Err())
		}
	}
	return nil
}

// watch creates a watcher and counts its events in the background. Watchers with the same ctx share one stream.
func (c *eventCounter) watch(ctx context.Context, client *clientv3.Client, key string, options ...clientv3.OpOption) error {
	responses := client.Watch(ctx, key, append(options, clientv3.WithCreatedNotify())...)
	if first := <-responses; !first.Created || first.Err() != nil {
		return errors.Join(fmt.Errorf("cannot watch %s", key), first.Err())
	}
	go func() {
		var err error
		for response := range responses {
			err = response.Err()
			c.receive(len(response.Events))
		}
		c.fail(errors.Join(fmt.Errorf("the watch of %s ended", key), err))
	}()
	return nil
}

// fanOut has one operation: it puts one key 100 times in sequence, and waits until every watcher has received every
// event.
func fanOut(ctx context.Context, client *clientv3.Client, watchers int, value string) (workload, error) {
	const key = "fan-out"
	events := newEventCounter()
	for range watchers {
		if err := events.watch(ctx, client, key); err != nil {
			return workload{}, err
		}
	}
	return workload{workers: []operation{func(ctx context.Context) error {
		events.expect(putsPerFanOut * watchers)
		for range putsPerFanOut {
			if _, err := client.Put(ctx, key, value); err != nil {
				return err
			}
		}
		return events.wait(ctx)
	}}}, nil
}
