package quorate

import (
	"context"
	"os/exec"
	"testing"
)

func TestGuaranteesThatTheServerWouldIgnoreAreRefused(t *testing.T) {
	t.Parallel()
	ctx, url := t.Context(), "http://"+freeAddress()
	etcd := exec.CommandContext(ctx, "etcd", "--data-dir", t.TempDir(), "--listen-client-urls", url,
		"--advertise-client-urls", url, "--listen-peer-urls", "http://"+freeAddress())
	check(etcd.Start())
	t.Cleanup(func() { _ = etcd.Wait() })
	var client *Client
	waitFor(t, func() bool {
		client, _ = Connect(ctx, Config{Endpoints: []string{url}})
		return client != nil
	})
	defer client.Close()
	replicated := WithReplication(ctx, Replication{Policy: "ALL"})
	must(client.Put(ctx, "k", "plain"))
	fails(t, errorOf(client.WithFence("lock/1@1.1").Put(ctx, "k", "fenced")), ErrUnsupported, NotApplied)
	fails(t, errorOf(client.Delete(replicated, "k")), ErrUnsupported, NotApplied)

	quorate := connect(t, startMember(t).url)
	fails(t, quorate.WriteRegister(replicated, "r", ""), ErrInvalidArgument, NotApplied)
	fails(t, quorate.WithLock(ctx, "lock", 0, func(ctx context.Context, _ *Lock) error {
		return errorOf(client.Put(ctx, "k", "in a scope"))
	}), ErrInvalidArgument, NotApplied)
	equal(t, string(stored(t, client, "k").Value), "plain")
}
