package conformance

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap/zaptest"
	"golang.org/x/sync/errgroup"
)

const (
	// The validator replays the log from its first entry, so no member may truncate it.
	wholeLog = 1_000_000
	// A shorter history proves too little.
	minRevisions = 100
)

func TestRobustnessPut(t *testing.T)            { checkTraffic(t, traffic.EtcdPut) }
func TestRobustnessDelete(t *testing.T)         { checkTraffic(t, traffic.EtcdDelete) }
func TestRobustnessPutDeleteLease(t *testing.T) { checkTraffic(t, traffic.EtcdPutDeleteLease) }
func TestRobustnessKubernetes(t *testing.T)     { checkTraffic(t, traffic.Kubernetes) }
func TestRobustnessCreateDelete(t *testing.T)   { checkTraffic(t, traffic.KubernetesCreateDelete) }

func checkTraffic(t *testing.T, load traffic.Traffic) {
	cluster := startCluster(t, e2e.WithSnapshotCount(200), e2e.WithSnapshotCatchUpEntries(wholeLog))
	history := recordHistory(t, cluster, load)
	require.Greater(t, report.OperationsMaxRevision(history), int64(minRevisions))
	t.Run("EqualHashes", func(t *testing.T) {
		require.NoError(t, client.CheckEndOfTestHashKV(deadline(t), cluster))
	})
	require.NoError(t, cluster.Kill())
	require.NoError(t, cluster.Wait(deadline(t)))

	var logs []string
	for _, member := range cluster.Procs {
		logs = append(logs, asEtcdDataDir(t, member.Config().DataDirPath))
	}
	logger := zaptest.NewLogger(t)
	persisted, err := report.PersistedRequests(logger, logs)
	require.NoError(t, err)
	config := validate.Config{ExpectRevisionUnique: load.ExpectUniqueRevision()}
	verdict := validate.ValidateAndReturnVisualize(logger, config, history, persisted, patience)
	require.NoError(t, verdict.Assumptions.Error())
	for name, result := range map[string]validate.Result{
		"Linearizable": verdict.Linearization.Result,
		"Watch":        verdict.Watch,
		"Serializable": verdict.Serializable,
	} {
		// Result.Error would accept a check that did not run.
		t.Run(name, func(t *testing.T) { require.Equal(t, validate.Success, result.Status, result.Message) })
	}
}

// recordHistory runs the traffic, with watches and compactions, while the members are killed in turn.
func recordHistory(t *testing.T, cluster *e2e.EtcdProcessCluster, load traffic.Traffic) []report.ClientReport {
	logger, began, ids := zaptest.NewLogger(t), time.Now(), identity.NewIDProvider()
	callers, observers := client.NewSet(ids, began), client.NewSet(ids, began)
	defer callers.Close()
	defer observers.Close()

	background, ctx := errgroup.WithContext(deadline(t))
	killed, lastRevision := make(chan report.FailpointInjection, 1), make(chan int64, 1)
	background.Go(func() error {
		const pause = 3 * time.Second
		err := killInTurn(ctx, cluster, func() { time.Sleep(pause) })
		killed <- report.FailpointInjection{Name: "KillInTurn", Start: pause, End: time.Since(began) - pause}
		return err
	})
	background.Go(func() error {
		return client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			ClientSet: observers, Endpoints: cluster.EndpointsGRPC(), MaxRevisionChan: lastRevision, Lg: logger,
		})
	})

	// The run must not depend on the machine's speed: minRevisions replaces the minimum rate.
	rate := traffic.KeyValueMedium
	rate.MinimalQPS = 0
	traffic.RequestTimeout = time.Second
	profile := traffic.Profile{KeyValue: &rate, Watch: &traffic.WatchDefault, Compaction: &traffic.CompactionDefault}
	calls := traffic.SimulateTraffic(ctx, t, logger, cluster, profile, load, killed, callers)
	lastRevision <- report.OperationsMaxRevision(calls)
	require.NoError(t, background.Wait())
	return slices.Concat(callers.Reports(), observers.Reports())
}
