package quorate

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"
)

const (
	// lookupWait is how long a lookup may delay the use of the last known addresses.
	lookupWait = 500 * time.Millisecond
	// lookupTimeout leaves a resolver the time to turn from silent name servers to the next.
	lookupTimeout = 30 * time.Second
)

// lookupHost is replaced in tests.
var lookupHost = net.DefaultResolver.LookupHost

// lastKnown maps each host name that has been looked up to the addresses in the last answer of a name server.
var lastKnown sync.Map

type lookupResult struct {
	addresses []string
	err       error
}

// resolve returns the addresses of host. If the lookup is slow, it returns the last known ones, and the lookup runs to
// its end for the next caller. Only the first lookup is awaited, so that a name that never resolves does not delay
// other endpoints.
func resolve(ctx context.Context, host string) ([]string, error) {
	stored, isRepeated := lastKnown.Load(host)
	known, _ := stored.([]string)
	done, lookup := make(chan lookupResult, 1), lookupHost
	go func() {
		detached, cancel := context.WithTimeout(context.WithoutCancel(ctx), lookupTimeout)
		defer cancel()
		addresses, err := lookup(detached, host)
		// A name server that fails does not show that the name is gone.
		var failure *net.DNSError
		if errors.As(err, &failure) && !failure.IsNotFound && len(known) > 0 {
			addresses, err = known, nil
		} else {
			lastKnown.Store(host, addresses)
		}
		done <- lookupResult{addresses, err}
	}()
	var isLate <-chan time.Time
	if isRepeated {
		isLate = time.After(lookupWait)
	}
	select {
	case result := <-done:
		return result.addresses, result.err
	case <-isLate:
		if len(known) == 0 {
			return nil, errors.New("the name has not been resolved yet")
		}
		return known, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
