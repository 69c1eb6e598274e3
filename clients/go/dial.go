package quorate

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

const (
	dialTimeout = 5 * time.Second
	// dialStagger is how long to wait for an endpoint or address before the next is tried in parallel.
	dialStagger = 250 * time.Millisecond
)

// link is a connection to one member.
type link struct {
	*grpc.ClientConn
	settings *settings
	index    int
	address  string
	opened   time.Time
	activity activity
	// hasReceived is set whenever bytes arrive.
	hasReceived *atomic.Bool
	// isQuorate is set once a response has had a session token, which etcd does not send.
	isQuorate atomic.Bool
}

// linkCheck is a further test of a member that has responded. It may be nil.
type linkCheck func(*link, context.Context) error

// ping succeeds on any response, because a member without a leader still serves registers and weak reads.
func (l *link) ping(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := grpc_health_v1.NewHealthClient(l).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
	if status.Code(err) == codes.DeadlineExceeded {
		return fmt.Errorf("no response within %v", timeout)
	}
	if l.GetState() == connectivity.Ready {
		return nil
	}
	return err
}

// dialEndpoint tries every address, because a headless Service resolves to all members, including frozen members.
func dialEndpoint(ctx context.Context, s *settings, index int, passes linkCheck) (*link, error) {
	host, port, _ := net.SplitHostPort(s.members[index].address) // parseEndpoint has joined them.
	addresses, err := resolve(ctx, host)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.members[index].address, err)
	}
	return firstToRespond(ctx, len(addresses), rand.N(max(len(addresses), 1)), func(ctx context.Context, i int) (*link, error) {
		l, err := dialAddress(ctx, s, index, net.JoinHostPort(addresses[i], port))
		if err == nil && passes != nil {
			if err = passes(l, ctx); err != nil {
				l.Close()
			}
		}
		return l, err
	})
}

func dialAddress(ctx context.Context, s *settings, index int, address string) (*link, error) {
	member := s.members[index]
	security, hint := insecure.NewCredentials(), "if the member requires TLS, use https://"
	if member.secure {
		security, hint = credentials.NewTLS(s.tls), "check the scheme, the CA and the client certificate"
	}
	var wasAccepted, hasReceived atomic.Bool
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(security),
		grpc.WithNoProxy(),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			socket, err := new(net.Dialer).DialContext(ctx, "tcp", address)
			wasAccepted.Store(err == nil)
			if err != nil {
				return nil, err
			}
			return observedSocket{socket, &hasReceived}, nil
		}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
	}
	conn, err := grpc.NewClient("passthrough:///"+member.address, append(options, s.config.DialOptions...)...)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", member.address, err)
	}
	result := &link{ClientConn: conn, settings: s, index: index, address: address, opened: time.Now(), hasReceived: &hasReceived}
	if err := result.ping(ctx, dialTimeout); err != nil {
		conn.Close()
		cause := status.Convert(err).Message()
		if status.Code(err) == codes.Unavailable && wasAccepted.Load() {
			cause += " (" + hint + ")"
		}
		return nil, fmt.Errorf("%s: %s", member.address, cause)
	}
	return result, nil
}

// dialAny connects to the first member that responds, beginning with the member at index first.
func dialAny(ctx context.Context, s *settings, first int, passes linkCheck) (*link, *Error) {
	result, err := firstToRespond(ctx, len(s.members), first, func(ctx context.Context, index int) (*link, error) {
		return dialEndpoint(ctx, s, index, passes)
	})
	if err != nil {
		return nil, notApplied(ErrUnavailable, "cannot connect: %v", err)
	}
	return result, nil
}

// firstToRespond starts count attempts in turn. Each starts when the previous attempt fails or does not respond in
// time.
func firstToRespond(ctx context.Context, count, first int, dial func(context.Context, int) (*link, error)) (*link, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	links, failures := make(chan *link), make(chan error, count)
	try := func(index int) {
		candidate, err := dial(ctx, index)
		if err != nil {
			failures <- err
			return
		}
		select {
		case links <- candidate:
		case <-ctx.Done():
			candidate.Close()
			failures <- ctx.Err()
		}
	}
	var causes []string
	for started := 0; len(causes) < count; started++ {
		if started < count {
			go try((first + started) % count)
		}
		select {
		case winner := <-links:
			return winner, nil
		case err := <-failures:
			causes = append(causes, err.Error())
		case <-time.After(dialStagger):
		}
	}
	return nil, errors.New(strings.Join(slices.Compact(causes), "; "))
}
