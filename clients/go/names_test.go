package quorate

import (
	"context"
	"net"
	"testing"
)

func TestASlowLookupDoesNotDelayTheLastKnownAddresses(t *testing.T) {
	original, answers := lookupHost, make(chan []string, 1)
	t.Cleanup(func() { lookupHost = original; close(answers) })
	lookupHost = func(context.Context, string) ([]string, error) { return <-answers, nil }
	answers <- []string{"127.0.0.1"}
	for range 2 { // The second lookup gets no answer.
		addresses, err := resolve(t.Context(), "slow.test")
		equal(t, err, nil)
		equal(t, addresses[0], "127.0.0.1")
	}
}

func TestOnlyAnAnswerOfANameServerEndsTheUseOfTheLastKnownAddresses(t *testing.T) {
	original := lookupHost
	t.Cleanup(func() { lookupHost = original })
	lastKnown.Store("failing.test", []string{"127.0.0.1"})
	for _, isGone := range []bool{false, true} {
		lookupHost = func(context.Context, string) ([]string, error) { return nil, &net.DNSError{IsNotFound: isGone} }
		_, err := resolve(t.Context(), "failing.test")
		equal(t, err != nil, isGone)
	}
}
