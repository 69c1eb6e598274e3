// Package kubeload sends a store the requests of one kube-apiserver in a large cluster, at fixed arrival times.
//
// The generator remembers the revision of every object, so one process serves all phases of a benchmark. It reads one
// command per line, and answers each with a line of JSON:
//
//	fill MIX      write the objects and history that the JSON describes, and start the watches
//	start SPEED   resume the load, with its clock running SPEED times as fast as real time
//	stop          pause the load, wait for responses and watch events, and return the results since start
//	status        return the leader, the size of the store, and the time for which writes were throttled
//	serves URL    return whether the member answers a linearizable read
//	backup URL    read a snapshot from the member, and return its size
package kubeload

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/mem"
)

// commandLimit only detects hangs.
const commandLimit = 30 * time.Minute

type interpreter struct {
	config clientv3.Config
	load   *generator
	active *measurement
}

// Serve executes commands until the input ends or a command fails.
func Serve(config clientv3.Config, input io.Reader, output io.Writer) error {
	if err := tune(&config); err != nil {
		return err
	}
	state, lines := interpreter{config: config}, bufio.NewScanner(input)
	for lines.Scan() {
		verb, argument, _ := strings.Cut(lines.Text(), " ")
		answer, err := state.execute(verb, argument)
		if err != nil {
			return fmt.Errorf("%s: %w", verb, err)
		}
		if err := json.NewEncoder(output).Encode(answer); err != nil {
			return err
		}
	}
	return lines.Err()
}

// tune reduces the CPU time of this process, which shares its machine with the members.
func tune(config *clientv3.Config) error {
	runtime.GOMAXPROCS(max(1, runtime.NumCPU()/2))
	debug.SetGCPercent(400)
	// The default pool clears a buffer of 1 MiB for every message above 32 KiB.
	pool, err := mem.NewBinaryTieredBufferPool(8, 10, 11, 12, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23)
	if err != nil {
		return err
	}
	experimental.SetDefaultBufferPool(pool)
	reconnect := backoff.DefaultConfig
	reconnect.MaxDelay = time.Second
	config.DialOptions = []grpc.DialOption{
		grpc.WithStaticStreamWindowSize(16 << 20),
		grpc.WithStaticConnWindowSize(64 << 20),
		grpc.WithWriteBufferSize(256 << 10),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: 20 * time.Second}),
	}
	return nil
}

func (i *interpreter) execute(verb, argument string) (answer any, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandLimit)
	defer cancel()
	switch {
	case verb == "fill" && i.load == nil:
		var shape mix
		if err := json.Unmarshal([]byte(argument), &shape); err != nil {
			return nil, err
		}
		i.load = newGenerator(shape)
		return nil, i.load.fill(ctx, i.config)
	case verb == "start" && i.load != nil && i.active == nil:
		speed, err := strconv.ParseFloat(argument, 64)
		if err != nil || speed <= 0 {
			return nil, fmt.Errorf("the speed is %q: use a positive number", argument)
		}
		i.active = i.load.start(speed)
		return nil, nil
	case verb == "stop" && i.active != nil:
		defer func() { i.active = nil }()
		return i.load.stop(ctx, i.active)
	case verb == "status" && i.load != nil:
		return status(ctx, i.load.nodes.client, i.config)
	case verb == "serves":
		return serves(ctx, i.config, argument)
	case verb == "backup":
		return backup(ctx, i.config, argument)
	default:
		return nil, errors.New("unexpected command: send fill once, and then start and stop in turn")
	}
}
