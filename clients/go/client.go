// Package quorate is the Go client for Quorate.
//
// A [Client] implements etcd's KV, Lease, Auth and Cluster interfaces. It fails over between members, retries writes so
// that they take effect at most once, and adds fenced locks, elections, registers and cross-cluster transactions.
package quorate

import (
	"cmp"
	"context"
	"os"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

const (
	defaultTimeout = 30 * time.Second
	closeTimeout   = 2 * time.Second
)

// Client is a connection to a cluster. It is safe for concurrent use; share one within a process.
type Client struct {
	KV
	clientv3.Lease
	clientv3.Auth
	clientv3.Cluster

	conn    *connection
	cancel  context.CancelFunc
	seen    tokenTracker
	pool    sessionPool
	leases  sync.Map // The keys are the live *keptLease.
	closing atomic.Bool
}

// Connect connects and logs in. If no endpoint works, it fails at once with the cause for each.
// ctx limits only this call.
func Connect(ctx context.Context, config Config) (*Client, error) {
	if len(config.Endpoints) == 0 && config.SecretDir == "" {
		config.Endpoints, config.SecretDir = []string{os.Getenv("QUORATE_ENDPOINTS")}, os.Getenv("QUORATE_SECRET_DIR")
	}
	if config.Timeout = cmp.Or(config.Timeout, defaultTimeout); config.Timeout < 0 {
		return nil, notApplied(ErrConfiguration, "Timeout is %v: set a positive duration", config.Timeout)
	}
	loaded, err := config.load(nil)
	if err != nil {
		return nil, notApplied(ErrConfiguration, "%v", err)
	}
	c := &Client{conn: &connection{config: config}, pool: sessionPool{granting: make(chan struct{}, 1)}}
	c.conn.ctx, c.cancel = context.WithCancel(context.Background())
	c.conn.settings.Store(loaded)

	ctx, cancel := c.withTimeout(ctx)
	defer cancel()
	_, failure := c.conn.route(ctx)
	if failure != nil && failure.isTransient() && c.conn.hasConnected.Load() {
		// The login may have to wait for an election.
		failure = c.conn.retry(ctx, readOnly, func(route) error { return nil })
	}
	if failure != nil {
		c.cancel()
		return nil, failure
	}
	etcd := clientv3.NewCtxClient(c.conn.ctx)
	c.KV = newKV(c.Conn())
	c.Lease = clientv3.NewLeaseFromLeaseClient(pb.NewLeaseClient(c.Conn()), etcd, config.Timeout)
	c.Auth = clientv3.NewAuthFromAuthClient(pb.NewAuthClient(c.Conn()), etcd)
	c.Cluster = clientv3.NewClusterFromClusterClient(pb.NewClusterClient(c.Conn()), etcd)
	return c, nil
}

// Conn returns a connection for other gRPC stubs. It logs in and fails over like the client.
func (c *Client) Conn() grpc.ClientConnInterface { return channel{Client: c} }

// Close releases the client's locks and ends its calls and watches.
func (c *Client) Close() error {
	ctx, cancel := context.WithTimeout(c.conn.ctx, closeTimeout)
	defer cancel()
	var revoking sync.WaitGroup
	c.closing.Store(true)
	for lease := range c.leases.Range {
		revoking.Go(func() { _ = c.revoke(ctx, lease.(*keptLease)) }) // Otherwise it expires.
	}
	revoking.Wait()
	c.cancel()
	return c.Lease.Close()
}
