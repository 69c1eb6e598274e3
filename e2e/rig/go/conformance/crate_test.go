package conformance

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/framework/config"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
)

// TestCrate runs each test of the etcd-client crate against a new member, including those that the crate ignores
// because they need etcd 3.7.
func TestCrate(t *testing.T) {
	for _, binary := range []string{program("crate-client"), program("crate-namespace")} {
		listing, err := exec.Command(binary, "--list", "--format=terse").Output()
		require.NoError(t, err)
		require.NotEmpty(t, listing)
		for line := range strings.Lines(string(listing)) {
			name := strings.TrimSuffix(line, ": test\n")
			t.Run(name, func(t *testing.T) { runCrateTest(t, binary, name) })
		}
	}
}

func runCrateTest(t *testing.T, binary, name string) {
	if name == "test_cluster" {
		t.Skip("needs the crate's Docker network, with a host named node4")
	}
	// The tests assume this port, token lifetime, chunk size and user.
	settings := map[string]string{"ETCD_AUTH_TOKEN_TTL": "2", "ETCD_MAX_REQUEST_BYTES": "10240"}
	etcdctl := startCluster(t, e2e.WithClusterSize(1), e2e.WithBasePort(2379), e2e.WithEnvVars(settings)).Etcdctl()
	ctx := deadline(t)
	_, err := etcdctl.UserAdd(ctx, "root", "rootpwd", config.UserAddOptions{})
	require.NoError(t, err)
	_, err = etcdctl.UserGrantRole(ctx, "root", "root")
	require.NoError(t, err)

	output, err := exec.CommandContext(ctx, binary, "--include-ignored", "--exact", name).CombinedOutput()
	require.NoError(t, err, "%s", output)
	require.Contains(t, string(output), "1 passed")
}
