// Package quorate is the Go client for Quorate.
//
// A [Client] implements etcd's KV, Lease, Auth and Cluster interfaces. It fails over between members, retries writes so
// that they take effect at most once, and adds fenced locks, elections, read-modify-write updates, caches, registers
// and cross-cluster transactions. [Client.Etcd] adapts it for packages that need etcd's own client type.
package quorate

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"strings"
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
	scoped

	conn         *connection
	cancel       context.CancelFunc
	seen         tokenTracker
	pool         sessionPool
	markerLeases markerLeases
	leases       sync.Map // The keys are the live *keptLease.
	closing      atomic.Bool
}

// Connect connects and logs in. If no endpoint works, it fails at once with the cause for each.
// ctx limits only this call.
func Connect(ctx context.Context, config Config) (*Client, error) {
	if len(config.Endpoints) == 0 && config.SecretDir == "" {
		if err := config.readEnvironment(os.Getenv); err != nil {
			return nil, notApplied(ErrConfiguration, "%v", err)
		}
	}
	if config.Logger == nil {
		config.Logger = slog.New(slog.DiscardHandler)
	}
	if config.Timeout = cmp.Or(config.Timeout, defaultTimeout); config.Timeout < 0 {
		return nil, notApplied(ErrConfiguration, "Timeout is %v: set a positive duration", config.Timeout)
	}
	loaded, err := config.load(nil)
	if err != nil {
		return nil, notApplied(ErrConfiguration, "%v", err)
	}
	c := &Client{conn: &connection{config: config}, pool: sessionPool{granting: make(chan struct{}, 1)}}
	c.scoped = scoped{channel{Client: c}}
	if inherited := os.Getenv("QUORATE_FENCE"); strings.TrimSpace(inherited) != "" {
		c.channel.fences = new(splitFences(inherited))
	}
	c.markerLeases = markerLeases{mutex: make(chan struct{}, 1), byRetention: map[time.Duration]*markerLease{}}
	c.conn.ctx, c.cancel = context.WithCancel(context.Background())
	c.conn.settings.Store(loaded)

	ctx, cancel := c.withTimeout(ctx)
	defer cancel()
	_, failure := c.conn.route(ctx)
	if failure != nil && failure.isTransient() && c.conn.hasConnected.Load() {
		// The login may have to wait for an election.
		failure = c.conn.retry(ctx, pb.Auth_Authenticate_FullMethodName, readOnly, func(route) error { return nil })
	}
	if failure != nil {
		c.cancel()
		return nil, failure
	}
	etcd := c.newEtcdClient()
	c.KV = newKV(c.Conn())
	c.Lease = clientv3.NewLeaseFromLeaseClient(pb.NewLeaseClient(c.Conn()), etcd, config.Timeout)
	c.Auth = clientv3.NewAuthFromAuthClient(pb.NewAuthClient(c.Conn()), etcd)
	c.Cluster = clientv3.NewClusterFromClusterClient(pb.NewClusterClient(c.Conn()), etcd)
	return c, nil
}

// Conn returns a connection for other gRPC stubs. It logs in and fails over like the client.
func (c *Client) Conn() grpc.ClientConnInterface { return c.scoped.channel }

// unscoped returns a channel without a fence or an idempotency key, for the client's own calls.
func (c *Client) unscoped() channel { return channel{Client: c, ignoresScope: true} }

func (c *Client) log() *slog.Logger { return c.conn.config.Logger }

// Close releases the client's locks and ends its calls and watches.
func (c *Client) Close() error {
	ctx, cancel := context.WithTimeout(c.conn.ctx, closeTimeout)
	defer cancel()
	var revoking sync.WaitGroup
	c.closing.Store(true)
	for lease := range c.leases.Range {
		revoking.Go(func() { _ = c.revoke(ctx, lease.(*keptLease)) }) // If the revocation fails, the lease expires.
	}
	revoking.Wait()
	c.cancel()
	return c.Lease.Close()
}
