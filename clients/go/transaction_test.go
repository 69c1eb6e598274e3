package quorate

import (
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate.dev/client/quoratepb"
)

func TestWaitApplied(t *testing.T) {
	t.Parallel()
	ctx, a, b := t.Context(), startMember(t), startMember(t)
	for _, m := range []*member{a, b} {
		m.configure("participant/a="+a.url, "participant/b="+b.url)
	}
	client := connect(t, a.url)
	write := func(key string) Transaction {
		put := clientv3.OpPut(key, "")
		return Transaction{Shares: []Share{On("a").Then(clientv3.OpGet("old"), put), On("b").Then(put)}}
	}
	equal(t, must(client.Execute(ctx, write("old"))).AllApplied(), true)

	// Cluster a votes, and then gets a policy under which it cannot confirm the commit.
	check(b.Process.Signal(syscall.SIGSTOP))
	must(syscall.Wait4(b.Process.Pid, nil, syscall.WUNTRACED, nil))
	tx := write("new")
	tx.ClientID = errorOf(client.Execute(within(t, time.Second), tx)).(*Error).Details["client_id"]
	waitFor(t, func() bool {
		var listed quoratepb.ListTransactionsResponse
		check(client.Conn().Invoke(ctx, "/quorate.v1.Transactions/List", &quoratepb.ListTransactionsRequest{}, &listed))
		return len(listed.InDoubt) > 0
	})
	a.configure("synchronous=ANY 1 (nowhere)", "synchronous-timeout=100ms")
	check(b.Process.Signal(syscall.SIGCONT))
	var committing *Committed
	waitFor(t, func() bool {
		committing, _ = client.Execute(within(t, time.Second), tx)
		return committing != nil
	})
	equal(t, committing.AllApplied(), false)
	fails(t, errorOf(client.WaitApplied(within(t, 100*time.Millisecond), committing)), ErrCommitting, Applied)

	a.configure("synchronous=MAJORITY")
	applied := must(client.WaitApplied(ctx, committing))
	equal(t, applied.AllApplied(), true)
	equal(t, applied.Participant("a").Revision, stored(t, client, "new").ModRevision)
	equal(t, string(applied.Participant("a").Kvs[0].Key), "old")
}
