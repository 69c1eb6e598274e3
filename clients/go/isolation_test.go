package quorate

import (
	"context"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// startIsolatable starts three members. After cut, the first member receives nothing from its peers, and needs 50
// seconds to detect that. The peers still execute the writes that it forwards.
func startIsolatable(t *testing.T) (urls []string, cut func()) {
	listener, target := must(net.Listen("tcp", "127.0.0.1:0")), freeAddress()
	t.Cleanup(func() { listener.Close() })
	var isCut atomic.Bool
	passes := func([]byte) bool { return !isCut.Load() }
	go func() {
		for near, err := listener.Accept(); err == nil; near, err = listener.Accept() {
			if far, err := net.Dial("tcp", target); err != nil {
				near.Close()
			} else {
				go pump(near, far, passes)
				go pump(far, near, passes)
			}
		}
	}()
	members := defineCluster(t, []string{listener.Addr().String(), freeAddress(), freeAddress()}, "http")
	for i, flag := range members[0].flags {
		if flag == "--listen-peer-urls" {
			members[0].flags[i+1] = "http://" + target
		} else if strings.HasPrefix(flag, "--election-timeout") {
			members[0].flags[i] = "--election-timeout=50000"
		}
	}
	for _, m := range launch(members) {
		urls = append(urls, m.url)
	}
	return urls, func() { isCut.Store(true) }
}

func TestCallsLeaveAnIsolatedMember(t *testing.T) {
	t.Parallel()
	urls, cut := startIsolatable(t)
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second)
	defer cancel()
	healthy := connect(t, urls[1:]...)
	writer, reader, renewer, waiter := connect(t, urls...), connect(t, urls...), connect(t, urls...), connect(t, urls...)
	must(writer.Put(ctx, "warm-up", ""))
	lease, held := must(healthy.Grant(ctx, 600)), must(healthy.Lock(ctx, "lock", time.Minute))
	next := pull(t, must(connect(t, urls...).Watch(ctx, "k")))
	var running sync.WaitGroup
	start := func(name string, call func() error) {
		running.Go(func() {
			if err := call(); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
	start("lock", func() error { return errorOf(waiter.Lock(ctx, "lock", 10*time.Minute)) })
	waitFor(t, func() bool { return must(healthy.Get(ctx, "lock/", clientv3.WithPrefix())).Count == 2 })

	cut()
	check(held.Release())
	start("put", func() error { return errorOf(writer.Put(ctx, "k", "")) })
	start("get", func() error { return errorOf(reader.Get(ctx, "k")) })
	start("renewal", func() error { return errorOf(renewer.KeepAliveOnce(ctx, lease.ID)) })
	start("watch", func() error { return errorOf(next()) })
	running.Wait()
	equal(t, stored(t, healthy, "k").Version, 1)
	waitFor(t, func() bool { return reader.conn.link.Load().activity.open.Load() == 0 })
}
