package quorate

import (
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestQuotaRefusalsAreReportedWithoutRetries(t *testing.T) {
	t.Parallel()
	ctx, m := t.Context(), startMember(t)
	client := connect(t, m.url)
	run(t, program("quoratectl"), "--endpoints", m.url, "quota", "set", "size", "--prefix=a/", "--bytes=1")
	run(t, program("quoratectl"), "--endpoints", m.url, "quota", "set", "rate", "--prefix=b/", "--write-bytes-per-second=1")
	fails(t, errorOf(client.Put(ctx, "a/1", "v")), ErrQuotaExceeded, NotApplied)
	must(client.Put(ctx, "b/1", strings.Repeat("v", 10_000)))
	fails(t, errorOf(client.Put(ctx, "b/1", "v")), ErrRateLimited, NotApplied)
	equal(t, must(client.Delete(ctx, "b/1")).Deleted, 1)
}

func TestAWatchBeyondAQuotaIsNotRetried(t *testing.T) {
	reason := "rpc error: code = ResourceExhausted desc = etcdserver: quota exceeded: quota \"q\" limits watchers to 0"
	err := cancellation(&pb.WatchResponse{Canceled: true, CancelReason: reason})
	fails(t, err, ErrQuotaExceeded, NotApplied)
	equal(t, err.isTransient(), false)
}
