package quorate

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
)

const (
	// drainTime is the least time for which calls may continue on a link that was replaced.
	drainTime = 3 * time.Second
	// minLinkAge limits the rate of new connections during an election.
	minLinkAge = 100 * time.Millisecond
)

// connection keeps a link to a responsive member, and a login, with the current credentials.
type connection struct {
	ctx             context.Context // Ends when the client is closed.
	config          Config
	settings        atomic.Pointer[settings]
	link            atomic.Pointer[link]
	login           atomic.Pointer[login]
	hasConnected    atomic.Bool
	hasInvalidFiles atomic.Bool
	next            atomic.Int64 // The member to dial first.

	mu      sync.Mutex
	pending *repair
}

type login struct {
	settings *settings
	token    string
}

// route is the link and the login of one attempt.
type route struct {
	*link
	login *login
}

// repair is one attempt to connect and log in. Concurrent callers share it, and it continues if its callers give up.
type repair struct {
	done  chan struct{}
	route route
	err   *Error
}

func (r route) context(ctx context.Context, headers ...string) context.Context {
	if r.login.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", r.login.token)
	}
	return metadata.AppendToOutgoingContext(ctx, headers...)
}

func (c *connection) isUsable(l *link) bool {
	return l != nil && l.settings == c.settings.Load() && l.GetState() == connectivity.Ready
}

func (c *connection) route(ctx context.Context) (route, *Error) {
	if c.ctx.Err() != nil {
		return route{}, errClosed()
	}
	if r := (route{c.link.Load(), c.login.Load()}); c.isUsable(r.link) && r.login != nil && r.login.settings == r.settings {
		return r, nil
	}
	c.mu.Lock()
	pending := c.pending
	if pending == nil {
		pending = &repair{done: make(chan struct{})}
		c.pending = pending
		go func() {
			pending.route, pending.err = c.establish()
			c.mu.Lock()
			defer c.mu.Unlock()
			c.pending = nil
			close(pending.done)
		}()
	}
	c.mu.Unlock()
	select {
	case <-pending.done:
		return pending.route, pending.err
	case <-ctx.Done():
		return route{}, interrupted(ctx, notApplied(ErrUnavailable, "no member has responded yet"))
	}
}

func (c *connection) establish() (r route, err *Error) {
	c.reload()
	r = route{c.link.Load(), c.login.Load()}
	if !c.isUsable(r.link) {
		if r.link, err = dialAny(c.ctx, c.settings.Load(), int(c.next.Load()), nil); err != nil {
			return route{}, err
		}
		c.link.Store(r.link)
		c.adopt(r.link)
	}
	if r.login == nil || r.login.settings != r.settings {
		if r.login, err = c.authenticate(r.link); err != nil {
			if err.needsAnotherMember() {
				c.leave(r.link, err)
			}
			return route{}, err
		}
		c.login.Store(r.login)
	}
	return r, nil
}

// adopt starts to monitor a link that has become the current link.
func (c *connection) adopt(l *link) {
	c.next.Store(int64(l.index + 1))
	c.hasConnected.Store(true)
	c.config.Logger.Info("connected to a member", "address", l.address)
	go c.monitor(l)
	go c.watchQuorum(l)
}

func (c *connection) authenticate(l *link) (*login, *Error) {
	if l.settings.username == "" {
		return &login{settings: l.settings}, nil
	}
	ctx, cancel := context.WithTimeout(c.ctx, defaultTimeout)
	defer cancel()
	request := &pb.AuthenticateRequest{Name: l.settings.username, Password: l.settings.password}
	response, err := pb.NewAuthClient(l).Authenticate(ctx, request, l.activity.begin())
	if err != nil && !errors.Is(rpctypes.Error(err), rpctypes.ErrAuthNotEnabled) {
		return nil, classify(err).withOutcome(NotApplied)
	}
	return &login{l.settings, response.GetToken()}, nil
}

// reload keeps the previous settings while the files are invalid, as they are halfway through a manual update.
func (c *connection) reload() {
	current := c.settings.Load()
	loaded, err := c.config.load(current)
	if wasInvalid := c.hasInvalidFiles.Swap(err != nil); err != nil && !wasInvalid {
		c.config.Logger.Warn("keeping the previous credentials, because the files are invalid", "error", err)
	}
	if err == nil && loaded != current && c.settings.CompareAndSwap(current, loaded) {
		c.config.Logger.Info("reloaded the endpoints and credentials")
	}
}

// monitor closes a link once it is unresponsive or replaced. That makes its calls and streams move to the next link.
func (c *connection) monitor(l *link) {
	defer l.Close()
	for sleep(c.ctx, pingInterval) {
		c.reload()
		if c.link.Load() != l || !c.isUsable(l) {
			l.drain(c.ctx)
			return
		}
		if err := l.pingUntilSilent(c.ctx); err != nil {
			c.logDeparture(l, err.Error())
			return
		}
	}
}

func (c *connection) leave(l *link, cause *Error) {
	if time.Since(l.opened) >= minLinkAge && c.link.CompareAndSwap(l, nil) {
		c.logDeparture(l, cause.Message)
	}
}

func (c *connection) logDeparture(l *link, cause string) {
	if c.ctx.Err() == nil {
		c.config.Logger.Info("leaving a member", "address", l.address, "cause", cause)
	}
}

// report handles a failed attempt. It returns whether the next attempt will have different credentials.
func (c *connection) report(r route, err *Error) bool {
	if err.needsAnotherMember() {
		c.leave(r.link, err)
	}
	if !err.isAccessDenied() {
		return false
	}
	c.reload()
	// If authentication was enabled after the login, the member takes the certificate's name for the user.
	if r.settings.username != "" && (err.Is(ErrUnauthenticated) || r.login.token == "") {
		c.login.CompareAndSwap(r.login, nil)
		return true
	}
	return c.settings.Load() != r.settings
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(duration):
		return ctx.Err() == nil
	}
}
