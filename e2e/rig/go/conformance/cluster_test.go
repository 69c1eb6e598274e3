package conformance

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
)

// Only a hang reaches this deadline.
const patience = 5 * time.Minute

func TestMain(m *testing.M) {
	e2e.InitFlags()
	os.Exit(m.Run())
}

// program returns the path of a program in -bin-dir.
func program(name string) string {
	return filepath.Join(filepath.Dir(e2e.BinPath.Etcd), name)
}

func deadline(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

func startCluster(t *testing.T, options ...e2e.EPClusterOption) *e2e.EtcdProcessCluster {
	cluster, err := e2e.NewEtcdProcessCluster(deadline(t), t, options...)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close()) })
	return cluster
}

// killInTurn sends SIGKILL to each member and restarts it, so at least one victim is the leader.
// It calls pause before the first kill and after every kill and restart.
func killInTurn(ctx context.Context, cluster *e2e.EtcdProcessCluster, pause func()) error {
	pause()
	for _, member := range cluster.Procs {
		if err := member.Kill(); err != nil {
			return err
		}
		if err := member.Wait(ctx); err != nil {
			return err
		}
		pause()
		if err := member.Start(ctx); err != nil {
			return err
		}
		pause()
	}
	return nil
}
