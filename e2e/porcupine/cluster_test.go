package porcupine_test

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// must panics on an error. The testing package still runs the cleanups.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// program is in $QUORATE_PROGRAMS, or else in $PATH.
func program(name string) string { return filepath.Join(os.Getenv("QUORATE_PROGRAMS"), name) }

var nextPort = os.Getpid() * 397

// freeAddress is below the ephemeral range, so it stays free while its member restarts.
func freeAddress() string {
	for {
		nextPort++
		address := fmt.Sprint("127.0.0.1:", 10_000+nextPort%10_000)
		if listener, err := net.Listen("tcp", address); err == nil {
			listener.Close()
			return address
		}
	}
}

type member struct {
	client, admin string
	flags         []string
	log           *os.File
	process       *exec.Cmd
}

func (m *member) start() {
	m.process = exec.Command(program("quorate-node"), m.flags...)
	m.process.Stderr = m.log
	must(0, m.process.Start())
}

func (m *member) kill() {
	_ = m.process.Process.Kill()
	_ = m.process.Wait()
}

func (m *member) waitReady(t *testing.T) {
	for start := time.Now(); time.Since(start) < time.Minute; time.Sleep(50 * time.Millisecond) {
		if response, err := http.Get("http://" + m.client + "/readyz"); err == nil {
			if response.Body.Close(); response.StatusCode == http.StatusOK {
				return
			}
		}
	}
	t.Fatalf("the member at %s is not ready:\n%s", m.client, must(os.ReadFile(m.log.Name())))
}

type cluster []*member

// urls returns the client URL of each member, after passing its address through route.
func (c cluster) urls(route func(string) string) (urls []string) {
	for _, m := range c {
		urls = append(urls, "http://"+route(m.client))
	}
	return urls
}

func direct(address string) string { return address }

func participant(index int) string { return fmt.Sprint("c", index) }

func startCluster(t *testing.T, name string, size int) (members cluster) {
	var peers []string
	for i := range size {
		peers = append(peers, fmt.Sprintf("%s-%d=http://%s", name, i, freeAddress()))
	}
	for _, peer := range peers {
		name, url, _ := strings.Cut(peer, "=")
		m := &member{client: freeAddress(), admin: freeAddress()}
		m.log = must(os.Create(filepath.Join(t.ArtifactDir(), name+".log")))
		m.flags = []string{
			"--name", name, "--data-dir", t.TempDir(), "--initial-cluster", strings.Join(peers, ","),
			"--listen-peer-urls", url, "--initial-advertise-peer-urls", url,
			"--listen-client-urls", "http://" + m.client, "--listen-admin-urls", "http://" + m.admin,
			"--election-timeout=500", "--log-segment-bytes=4194304",
		}
		m.start()
		t.Cleanup(func() {
			m.kill()
			m.log.Close()
		})
		members = append(members, m)
	}
	return members
}

// startClusters starts clusters that reach each other through delaying proxies.
func startClusters(t *testing.T, links *network, size int) (clusters []cluster) {
	for i := range clusterCount {
		clusters = append(clusters, startCluster(t, participant(i), size))
	}
	for i, from := range clusters {
		for _, m := range from {
			m.waitReady(t)
		}
		arguments := []string{"--endpoints", from[0].admin, "settings", "set"}
		for j, to := range clusters {
			route := func(address string) string { return links.startProxy(t, i, j, address) }
			if i == j {
				route = direct
			}
			arguments = append(arguments, "participant/"+participant(j)+"="+strings.Join(to.urls(route), ","))
		}
		if output, err := exec.Command(program("quoratectl"), arguments...).CombinedOutput(); err != nil {
			t.Fatalf("quoratectl %v: %v: %s", arguments, err, output)
		}
	}
	return clusters
}
