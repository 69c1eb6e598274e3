package quorate

import (
	"os/exec"
	"testing"
	"time"
)

func TestWatchAndLockContinueAcrossASwitchover(t *testing.T) {
	t.Parallel()
	ctx, a, b := t.Context(), startMember(t), startMember(t)
	local := connect(t, b.url)
	must(connect(t, a.url).Put(ctx, "copied", "yes"))

	follower := exec.Command(program("quoratectl"), "--endpoints", b.url, "replica", "follow", "--source-endpoints", a.url)
	check(follower.Start())
	t.Cleanup(func() { _, _ = follower.Process.Kill(), follower.Wait() })
	waitFor(t, func() bool {
		response, err := local.Get(WithConsistency(ctx, Eventual), "copied")
		return err == nil && response.Count == 1
	})
	fails(t, errorOf(local.Get(within(t, 2*time.Second), "key")), ErrReplica, NotApplied)

	// Until b follows a, it is a separate primary, which these clients would choose if a answered slowly.
	writer, reader := connect(t, a.url, b.url), connect(t, a.url, b.url)
	lock, next := must(writer.Lock(ctx, "held", time.Minute)), pull(t, must(reader.Watch(ctx, "key")))
	must(lock.Put(ctx, "key", "before"))
	equal(t, must(next()).Kv.Version, 1)

	run(t, program("quoratectl"), "--endpoints", b.url, "replica", "switchover", "--source-endpoints", a.url)
	must(lock.Put(ctx, "key", "after"))
	equal(t, must(next()).Kv.Version, 2)
}
