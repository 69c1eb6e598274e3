package porcupine_test

import (
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"time"
)

const maxDelay = 200 * time.Millisecond

// network holds the delay from each cluster to each other one.
type network [clusterCount][clusterCount]atomic.Int64

// shuffle makes half of the links slow. A commit then reaches some participants long before others.
func (n *network) shuffle() {
	for from := range n {
		for to := range n[from] {
			n[from][to].Store(int64(rand.N[time.Duration](2) * (maxDelay/2 + rand.N(maxDelay/2))))
		}
	}
}

// startProxy forwards connections from one cluster to target, a member of another, and returns its own address.
func (n *network) startProxy(t *testing.T, from, to int, target string) string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { listener.Close() })
	go func() {
		for near, err := listener.Accept(); err == nil; near, err = listener.Accept() {
			far, err := net.Dial("tcp", target)
			if err != nil {
				near.Close()
				continue
			}
			go forward(near, far, &n[from][to])
			go forward(far, near, &n[to][from])
		}
	}()
	return listener.Addr().String()
}

func forward(from, to net.Conn, delay *atomic.Int64) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, 1024)
	defer close(chunks)
	go func() {
		defer to.Close()
		for next := range chunks {
			time.Sleep(time.Until(next.due))
			_, _ = to.Write(next.data) // The opposite direction notices a closed connection.
		}
	}()
	for buffer := make([]byte, 1<<16); ; {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		chunks <- chunk{append([]byte(nil), buffer[:n]...), time.Now().Add(time.Duration(delay.Load()))}
	}
}
