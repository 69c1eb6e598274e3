package quorate

import (
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	tunnelBytesPerSecond = 62_500
	// largeValueBytes needs ten seconds in the tunnel.
	largeValueBytes = 10 * tunnelBytesPerSecond
	// transferBytes is more than the pings and other small messages of one connection.
	transferBytes = 50_000
)

// tunnel is a slow proxy that accepts any amount of data at once, as SSH and kubectl port-forward do.
type tunnel struct {
	net.Listener
	// transfers counts the connections that have carried more than transferBytes in one direction.
	transfers atomic.Int64
	// breaksTransfers closes those connections, and stallsFirstTransfer silences the first of them.
	breaksTransfers, stallsFirstTransfer atomic.Bool
}

func startTunnel(t *testing.T, m *member) *tunnel {
	result := &tunnel{Listener: must(net.Listen("tcp", "127.0.0.1:0"))}
	t.Cleanup(func() { result.Close() })
	go func() {
		for near, err := result.Accept(); err == nil; near, err = result.Accept() {
			far, err := net.Dial("tcp", strings.TrimPrefix(m.url, "http://"))
			if err != nil {
				near.Close()
				continue
			}
			go result.carry(near, far)
			go result.carry(far, near)
		}
	}()
	return result
}

func (u *tunnel) carry(from, to net.Conn) {
	defer to.Close()
	chunks := make(chan []byte, 10_000)
	go func() {
		defer close(chunks)
		for {
			chunk := make([]byte, 4096)
			count, err := from.Read(chunk)
			if err != nil {
				return
			}
			chunks <- chunk[:count]
		}
	}()
	carried := 0
	for chunk := range chunks {
		if carried <= transferBytes && carried+len(chunk) > transferBytes {
			if u.transfers.Add(1) == 1 && u.stallsFirstTransfer.Load() {
				for range chunks {
				}
				return
			}
			if u.breaksTransfers.Load() {
				return
			}
		}
		carried += len(chunk)
		time.Sleep(time.Duration(len(chunk)) * time.Second / tunnelBytesPerSecond)
		if _, err := to.Write(chunk); err != nil {
			return
		}
	}
}

func TestSlowLinks(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	value := strings.Repeat("x", largeValueBytes)
	revision := must(connect(t, m.url).Put(t.Context(), "large", value)).Header.Revision
	// The cases only wait, so they all run at once, whatever the limit on parallel tests is.
	ended := make(chan bool)
	cases := map[string]func(*testing.T, *tunnel, *Client){
		"an upload needs one connection": func(t *testing.T, slow *tunnel, client *Client) {
			equal(t, errorOf(client.Put(t.Context(), "upload", value)), nil)
			equal(t, slow.transfers.Load(), 1)
		},
		"a download needs one connection": func(t *testing.T, slow *tunnel, client *Client) {
			equal(t, errorOf(client.Get(t.Context(), "large")), nil)
			equal(t, slow.transfers.Load(), 1)
		},
		"an event needs one connection": func(t *testing.T, slow *tunnel, client *Client) {
			next := pull(t, must(client.Watch(within(t, time.Minute), "large", clientv3.WithRev(revision))))
			equal(t, errorOf(next()), nil)
			equal(t, slow.transfers.Load(), 1)
		},
		"an upload continues on a link that was replaced": func(t *testing.T, slow *tunnel, client *Client) {
			put := make(chan error)
			go func() { put <- errorOf(client.Put(t.Context(), "replaced", value)) }()
			waitFor(t, func() bool { return slow.transfers.Load() > 0 })
			client.conn.leave(client.conn.link.Load(), notApplied(ErrUnavailable, "a renewal has timed out"))
			equal(t, <-put, nil)
			equal(t, slow.transfers.Load(), 1)
		},
		"an upload leaves a connection that stalls": func(t *testing.T, slow *tunnel, client *Client) {
			slow.stallsFirstTransfer.Store(true)
			equal(t, errorOf(client.Put(t.Context(), "stalled", value)), nil)
			equal(t, slow.transfers.Load(), 2)
		},
		"a watch fails if its event never arrives": func(t *testing.T, slow *tunnel, _ *Client) {
			slow.breaksTransfers.Store(true)
			client := connectWith(t, Config{Endpoints: []string{slow.Addr().String()}, Timeout: 8 * time.Second})
			_, err := pull(t, must(client.Watch(within(t, time.Minute), "large", clientv3.WithRev(revision))))()
			if err == nil || !strings.Contains(err.Error(), "no progress") {
				t.Errorf("the watch ended with %v", err)
			}
		},
	}
	for name, run := range cases {
		go func() {
			ended <- t.Run(name, func(t *testing.T) {
				slow := startTunnel(t, m)
				run(t, slow, connect(t, slow.Addr().String()))
			})
		}()
	}
	for range cases {
		<-ended
	}
}
