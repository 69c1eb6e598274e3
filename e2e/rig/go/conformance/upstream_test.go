package conformance

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
)

// The time between a kill and the restart of a member, and between that restart and the next kill.
const killPause = 8 * time.Second

// Some cases need a ready node, although they run nothing on it. It has no kubelet, so no controller may watch its
// health.
const readyNode = `{
	"metadata": {"name": "idle"},
	"status": {"allocatable": {"pods": "110"}, "conditions": [{"type": "Ready", "status": "True"}]}
}`

// caseGroups selects the conformance cases that start no container. The groups run concurrently.
var caseGroups = [][]string{
	{"ResourceQuota should", "LimitRange should"},
	{"Garbage collector should", "Servers with support for", "Watchers should"},
	{
		"API priority and fairness", " (Aggregated)?Discovery should", "CustomResourceDefinition ",
		"FieldValidation should",
		"AdmissionPolicy .* should (support|allow|type check)", "server version", "StorageVersionMigration CRUD",
		"Namespaces should (apply|patch|ensure that all services)",
	},
	{
		"CronJob should support CronJob API", "should create a PodDisruptionBudget", "Listing PodDisruptionBudgets",
		"ReplicationController should (release|surface)", "Certificates API", "PodCertificateRequest API",
		"ServiceAccounts should (allow opting|create a service|guarantee|run through|update)", "SubjectReview",
		"CRUD Tests", "Events( API)? should", "EndpointSlice should (create and delete|support creating)",
		"EndpointSliceMirroring", "Endpoints should test", "EndpointsController should create and delete",
		"Ingress(Class)? API", "ServiceCIDR and IPAddress API", "Services should (complete|delete a coll|find)",
		"(ConfigMap|Secrets) should (fail to create|run through|patch|be immutable)", "Lease lease API", "PodTemplates",
		"Node Lifecycle", "Pods Set QOS Class", "RuntimeClasses API", "PriorityClass endpoints", "CSIInlineVolumes",
		"CSI Conformance", "CSIStorageCapacity", "VolumeAttachment Conformance", "VolumeAttributesClass",
	},
}

// specReport is the part of Ginkgo's report that describes one case.
type specReport struct {
	ContainerHierarchyTexts []string
	LeafNodeType            string
	LeafNodeText            string
	State                   string
	NumAttempts             int
	Failure                 struct{ Message string }
}

func writeKubeconfig(t *testing.T, server *apiServer) string {
	path := filepath.Join(t.TempDir(), "kubeconfig")
	text := fmt.Sprintf(`{
		"apiVersion": "v1", "kind": "Config", "current-context": "test",
		"clusters": [{"name": "test", "cluster": {"server": "https://localhost:6443", "certificate-authority": %q}}],
		"users": [{"name": "test", "user": {"token": %q}}],
		"contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]
	}`, e2e.CaPath, server.token)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func startControllerManager(t *testing.T, kubeconfig string) {
	process := exec.CommandContext(t.Context(), program("kube-controller-manager"),
		"--kubeconfig="+kubeconfig, "--leader-elect=false", "--secure-port=0", "--kube-api-qps=200",
		"--controllers=*,-node-lifecycle-controller",
		"--root-ca-file="+e2e.CaPath, "--service-account-private-key-file="+e2e.PrivateKeyPath)
	process.Stderr = os.Stderr
	require.NoError(t, process.Start())
	t.Cleanup(func() { _ = process.Wait() })
}

// runGroup runs cases of the unmodified suite. A case is tried up to three times, because a request that is in flight
// at a kill fails with every store.
func runGroup(ctx context.Context, kubeconfig, report string, patterns []string) ([]specReport, error) {
	process := exec.CommandContext(ctx, program("e2e.test"),
		"--kubeconfig="+kubeconfig, "--provider=skeleton", "--allowed-not-ready-nodes=-1", "--num-nodes=1",
		"--minStartupPods=-1", "--disable-log-dump", "--dump-logs-on-failure=false", "--ginkgo.no-color",
		"--ginkgo.label-filter=Conformance", "--ginkgo.focus="+strings.Join(patterns, "|"),
		"--ginkgo.flake-attempts=3", "--ginkgo.timeout=15m", "--ginkgo.json-report="+report)
	process.Stdout, process.Stderr = os.Stderr, os.Stderr
	// The report has the outcome of each case, so the exit status adds nothing.
	_ = process.Run()
	text, err := os.ReadFile(report)
	if err != nil {
		return nil, err
	}
	var suites []struct{ SpecReports []specReport }
	if err = json.Unmarshal(text, &suites); err != nil {
		return nil, err
	}
	return suites[0].SpecReports, nil
}

func usesRangeStream(t *testing.T, cluster *e2e.EtcdProcessCluster) bool {
	started := regexp.MustCompile(`grpc_server_started_total\{grpc_method="RangeStream".*\} [1-9]`)
	for _, endpoint := range cluster.EndpointsHTTP() {
		response, err := http.Get(endpoint + "/metrics")
		require.NoError(t, err)
		page, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		if started.Match(page) {
			return true
		}
	}
	return false
}

func TestUpstreamConformance(t *testing.T) {
	cluster := startCluster(t)
	server := startAPIServer(t, cluster, "--authorization-mode=RBAC", "--disable-admission-plugins=TaintNodesByCondition")
	require.NoError(t, server.call(t.Context(), http.MethodPost, "/api/v1/nodes", json.RawMessage(readyNode), nil))
	kubeconfig := writeKubeconfig(t, server)
	startControllerManager(t, kubeconfig)
	t.Run("ListsUseRangeStream", func(t *testing.T) { require.True(t, usesRangeStream(t, cluster)) })

	reports, failures := make([][]specReport, len(caseGroups)), make([]error, len(caseGroups))
	var groups sync.WaitGroup
	for at, patterns := range caseGroups {
		report := filepath.Join(t.TempDir(), "report.json")
		groups.Go(func() {
			reports[at], failures[at] = runGroup(t.Context(), kubeconfig, report, patterns)
			// Some cases assert in a goroutine, so a request that fails at a kill ends the program without a report.
			if os.IsNotExist(failures[at]) {
				t.Logf("group %d ended without a report and runs again", at)
				reports[at], failures[at] = runGroup(t.Context(), kubeconfig, report, patterns)
			}
		})
	}
	running, finish := context.WithCancel(t.Context())
	go func() { groups.Wait(); finish() }()
	kills := 0
	for ; running.Err() == nil; kills += len(cluster.Procs) {
		require.NoError(t, killInTurn(t.Context(), cluster, func() { time.Sleep(killPause) }))
	}

	retried := 0
	for at, group := range reports {
		require.NoError(t, failures[at])
		ran := 0
		for _, spec := range group {
			if spec.State == "skipped" || spec.LeafNodeType != "It" && spec.State == "passed" {
				continue
			}
			ran++
			if spec.NumAttempts > 1 {
				retried++
			}
			name := strings.Join(append(spec.ContainerHierarchyTexts, spec.LeafNodeText), " ")
			t.Run(strings.ReplaceAll(name, "/", "-"), func(t *testing.T) {
				require.Equal(t, "passed", spec.State, spec.Failure.Message)
			})
		}
		require.NotZero(t, ran, "group %d selects no case", at)
	}
	t.Logf("%d kills; %d cases needed another attempt", kills, retried)
}
