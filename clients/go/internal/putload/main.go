// Putload measures the put rate of this client or of etcd's, for `cargo xtask bench clients`.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	quorate "quorate.dev/client"
)

type store interface {
	clientv3.KV
	Close() error
}

func connect(ctx context.Context, kind string, endpoints []string) (store, error) {
	switch kind {
	case "quorate":
		return quorate.Connect(ctx, quorate.Config{Endpoints: endpoints})
	case "etcd":
		return clientv3.New(clientv3.Config{Endpoints: endpoints})
	default:
		return nil, fmt.Errorf("-client is %q: use quorate or etcd", kind)
	}
}

func load(ctx context.Context, kv store, writers int, value string, duration time.Duration) (int64, float64) {
	var puts atomic.Int64
	var running sync.WaitGroup
	start := time.Now()
	for writer := range writers {
		running.Go(func() {
			for key := fmt.Sprint("load/", writer); time.Since(start) < duration; puts.Add(1) {
				if _, err := kv.Put(ctx, key, value); err != nil {
					log.Fatal(err)
				}
			}
		})
	}
	running.Wait()
	return puts.Load(), time.Since(start).Seconds()
}

func main() {
	endpoints := flag.String("endpoints", "", "comma-separated client URLs")
	kind := flag.String("client", "quorate", "quorate or etcd")
	writers := flag.Int("writers", 64, "concurrent writers")
	duration := flag.Duration("duration", 3*time.Second, "measured time, after a warm-up of one tenth of it")
	size := flag.Uint("value-bytes", 256, "size of each value")
	flag.Parse()
	if *endpoints == "" {
		log.Fatal("-endpoints is required")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2**duration+30*time.Second)
	defer cancel()
	kv, err := connect(ctx, *kind, strings.Split(*endpoints, ","))
	if err != nil {
		log.Fatal(err)
	}
	defer kv.Close()
	value := strings.Repeat("x", int(*size))
	load(ctx, kv, *writers, value, *duration/10)
	puts, seconds := load(ctx, kv, *writers, value, *duration)
	fmt.Printf("{\"puts\":%d,\"seconds\":%.3f,\"rate\":%.1f}\n", puts, seconds, float64(puts)/seconds)
}
