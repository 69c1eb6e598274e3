// Package embed has the part of etcd's embedding API that Kubernetes's storage tests use. It runs the program that
// -bin-dir provides under the name etcd.
package embed

import (
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

var binDir = flag.String("bin-dir", "", "the directory with the server, under the name etcd")

// Config describes a single member. Only the first URL of each list is used.
type Config struct {
	Name, Dir, InitialCluster             string
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ListenClientUrls, AdvertiseClientUrls []url.URL
	WatchProgressNotifyInterval           time.Duration
	QuotaBackendBytes                     int64

	// These are ignored: the member uses plain text, flushes its writes, and logs to standard error.
	ClientTLSInfo    transport.TLSInfo
	UnsafeNoFsync    bool
	ZapLoggerBuilder any
}

func NewConfig() *Config {
	return &Config{Name: "default", WatchProgressNotifyInterval: 10 * time.Minute, QuotaBackendBytes: 2 << 30}
}

func NewZapLoggerBuilder(any) any { return nil }

func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + c.AdvertisePeerUrls[0].String()
}

type Etcd struct{ Server *Member }

func (e *Etcd) Close() { e.Server.Stop() }

// Err reports an exit that Close did not cause.
func (e *Etcd) Err() <-chan error { return e.Server.failure }

type Member struct {
	url           string
	process       *os.Process
	ready, exited chan struct{}
	stopping      chan struct{}
	failure       chan error
}

func (m *Member) ReadyNotify() <-chan struct{} { return m.ready }
func (m *Member) Cluster() *Member             { return m }
func (m *Member) ClientURLs() []string         { return []string{m.url} }

func (m *Member) Stop() {
	select {
	case m.stopping <- struct{}{}:
		// An error means that the process has already exited.
		_ = m.process.Kill()
	default:
	}
	<-m.exited
}

// StartEtcd returns once the member is healthy.
func StartEtcd(c *Config) (*Etcd, error) {
	if *binDir == "" {
		return nil, errors.New("-bin-dir is missing: run these tests with `cargo xtask conformance`")
	}
	command := exec.Command(filepath.Join(*binDir, "etcd"),
		"--name="+c.Name,
		"--data-dir="+c.Dir,
		"--initial-cluster="+c.InitialCluster,
		"--listen-peer-urls="+c.ListenPeerUrls[0].String(),
		"--initial-advertise-peer-urls="+c.AdvertisePeerUrls[0].String(),
		"--listen-client-urls="+c.ListenClientUrls[0].String(),
		"--advertise-client-urls="+c.AdvertiseClientUrls[0].String(),
		"--watch-progress-notify-interval="+c.WatchProgressNotifyInterval.String(),
		fmt.Sprint("--quota-backend-bytes=", c.QuotaBackendBytes),
		"--log-level=error",
	)
	command.Stderr = os.Stderr
	if err := command.Start(); err != nil {
		return nil, err
	}
	m := &Member{
		url: c.AdvertiseClientUrls[0].String(), process: command.Process,
		ready: make(chan struct{}), exited: make(chan struct{}),
		stopping: make(chan struct{}, 1), failure: make(chan error, 1),
	}
	go func() {
		if err := command.Wait(); len(m.stopping) == 0 {
			m.failure <- fmt.Errorf("the member exited: %v", err)
		}
		close(m.failure)
		close(m.exited)
	}()
	if err := m.awaitHealth(); err != nil {
		m.Stop()
		return nil, err
	}
	close(m.ready)
	return &Etcd{m}, nil
}

func (m *Member) awaitHealth() error {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 5 * time.Second}
	for began := time.Now(); time.Since(began) < time.Minute; {
		select {
		case err := <-m.failure:
			return err
		case <-time.After(10 * time.Millisecond):
		}
		if response, err := client.Get(m.url + "/health"); err == nil {
			response.Body.Close()
			if response.StatusCode == http.StatusOK {
				return nil
			}
		}
	}
	return errors.New("the member is not healthy after a minute")
}
