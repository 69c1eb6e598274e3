package quorate

import (
	"context"
	"fmt"
	"math"
	"strings"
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
	// dialStagger is how long one endpoint may be silent before the next is tried as well.
	dialStagger = 250 * time.Millisecond
)

// link is a connection to one member.
type link struct {
	*grpc.ClientConn
	settings *settings
	index    int
	opened   time.Time
}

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

func dialMember(ctx context.Context, s *settings, index int) (*link, error) {
	member := s.members[index]
	security, hint := insecure.NewCredentials(), "if the member requires TLS, use https://"
	if member.secure {
		security, hint = credentials.NewTLS(s.tls), "check the scheme, the CA and the client certificate"
	}
	conn, err := grpc.NewClient("passthrough:///"+member.address, grpc.WithTransportCredentials(security),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", member.address, err)
	}
	result := &link{conn, s, index, time.Now()}
	if err := result.ping(ctx, dialTimeout); err != nil {
		conn.Close()
		cause := status.Convert(err).Message()
		if status.Code(err) == codes.Unavailable && !strings.Contains(cause, "while dialing") {
			cause += " (" + hint + ")"
		}
		return nil, fmt.Errorf("%s: %s", member.address, cause)
	}
	return result, nil
}

// dialAny connects to the first member that responds, beginning with the one at index first.
func dialAny(ctx context.Context, s *settings, first int) (*link, *Error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	links, failures := make(chan *link), make(chan error, len(s.members))
	try := func(index int) {
		candidate, err := dialMember(ctx, s, index)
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
	for started := 0; len(causes) < len(s.members); started++ {
		if started < len(s.members) {
			go try((first + started) % len(s.members))
		}
		select {
		case winner := <-links:
			return winner, nil
		case err := <-failures:
			causes = append(causes, err.Error())
		case <-time.After(dialStagger):
		}
	}
	return nil, notApplied(ErrUnavailable, "cannot connect: %s", strings.Join(causes, "; "))
}
