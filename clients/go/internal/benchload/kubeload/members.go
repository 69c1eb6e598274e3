package kubeload

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

type clusterStatus struct {
	// Leader is an index into the endpoints.
	Leader int    `json:"leader"`
	Term   uint64 `json:"term"`
	Bytes  int64  `json:"bytes"`
	// Throttled has the seconds of each member that exports the counter.
	Throttled []float64 `json:"throttled,omitempty"`
}

func status(ctx context.Context, client *clientv3.Client, config clientv3.Config) (found clusterStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	transport := &http.Transport{TLSClientConfig: config.TLS, DisableKeepAlives: true}
	web := http.Client{Transport: transport, Timeout: time.Minute}
	for at, url := range config.Endpoints {
		member, err := client.Status(ctx, url)
		if err != nil {
			return found, err
		}
		if member.Leader == member.Header.MemberId {
			found.Leader = at
		}
		found.Term, found.Bytes = max(found.Term, member.RaftTerm), max(found.Bytes, member.DbSize)
		page, err := web.Get(url + "/metrics")
		if err != nil {
			return found, err
		}
		for lines := bufio.NewScanner(page.Body); lines.Scan(); {
			if text, ok := strings.CutPrefix(lines.Text(), "quorate_checkpoint_throttled_seconds_total "); ok {
				if seconds, err := strconv.ParseFloat(text, 64); err == nil {
					found.Throttled = append(found.Throttled, seconds)
				}
			}
		}
		page.Body.Close()
	}
	return found, nil
}

// serves uses a new connection, so that no reconnection delay is attributed to the member.
func serves(ctx context.Context, config clientv3.Config, url string) (bool, error) {
	config.Endpoints = []string{url}
	client, err := clientv3.New(config)
	if err != nil {
		return false, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err = pb.NewKVClient(client.ActiveConnection()).Range(ctx, &pb.RangeRequest{Key: []byte("health")})
	return err == nil, nil
}

func backup(ctx context.Context, config clientv3.Config, url string) (bytes int, err error) {
	config.Endpoints = []string{url}
	client, err := clientv3.New(config)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	stream, err := pb.NewMaintenanceClient(client.ActiveConnection()).Snapshot(ctx, &pb.SnapshotRequest{})
	for err == nil {
		var piece *pb.SnapshotResponse
		piece, err = stream.Recv()
		bytes += len(piece.GetBlob())
	}
	if err == io.EOF {
		return bytes, nil
	}
	return bytes, err
}
