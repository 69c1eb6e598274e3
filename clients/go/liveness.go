package quorate

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/health/grpc_health_v1"
)

// A link is alive while bytes arrive on it. Pings only make a quiet member send some: on a slow link, the response to a
// ping can wait behind other data for any time.
const (
	// gRPC's own keepalive interval cannot be shorter than ten seconds.
	pingInterval = time.Second
	silenceLimit = 4 * time.Second
	// silenceTick is the unit in which silence is counted. A pause of this process counts as one tick.
	silenceTick = 250 * time.Millisecond
)

// observedSocket sets hasReceived whenever bytes arrive.
type observedSocket struct {
	net.Conn
	hasReceived *atomic.Bool
}

func (s observedSocket) Read(buffer []byte) (int, error) {
	count, err := s.Conn.Read(buffer)
	if count > 0 {
		s.hasReceived.Store(true)
	}
	return count, err
}

// pingUntilSilent waits for the response to a ping, and fails once nothing has arrived for silenceLimit. The caller has
// waited for pingInterval since the previous response.
func (l *link) pingUntilSilent(ctx context.Context) error {
	// The ping has no deadline, because a proxy would answer it at the deadline on behalf of a frozen member.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l.hasReceived.Store(false)
	ended := make(chan error, 1)
	go func() {
		_, err := grpc_health_v1.NewHealthClient(l).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
		ended <- err
	}()
	for silence := pingInterval; silence < silenceLimit; {
		select {
		case err := <-ended:
			if l.GetState() == connectivity.Ready {
				return nil
			}
			return err
		case <-time.After(silenceTick):
			silence += silenceTick
			if l.hasReceived.Swap(false) {
				silence = 0
			}
		}
	}
	return fmt.Errorf("nothing received for %v", silenceLimit)
}

// drain waits until the calls on a replaced link have had time to finish. The wait continues while pings are slow,
// because a transfer is then in progress, which would only start again on the next link.
func (l *link) drain(ctx context.Context) {
	sleep(ctx, drainTime)
	for ctx.Err() == nil && l.activity.open.Load() > 0 {
		sent := time.Now()
		if l.pingUntilSilent(ctx) != nil || time.Since(sent) < pingInterval {
			return
		}
	}
}
