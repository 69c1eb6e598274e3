package argocd

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

const (
	generation = 2
	cause      = "the cause"
	// stalled stands for Ready=False together with Stalled=True.
	stalled = "Stalled"
)

// states gives the expected health by kind, phase, and the status and reasons of the condition Ready.
var states = map[string][]struct{ phase, ready, reasons, health string }{
	"ConsistentCluster": {
		{"", "True", "Reconciled Following ScaledToZero", "Healthy"},
		{"", "False", "OperationInProgress NoEndpoints NodeCordoned PodRejected PodStuck MemberUnhealthy", "Progressing"},
		{"", "Unknown", "Unreachable AlarmsUnknown", "Progressing"},
		{"", "False", "Paused MemberFenced WaitingForApproval", "Suspended"},
		{"", "False", "Unavailable WritesRefused ReconcileFailed NotFollowing NodeNotReady DNSFailure", "Degraded"},
		{"", stalled, "InvalidSpec UnsafeEdit CanaryFailed RestoreFailed QuorumLost RoleConflict RecoveryUnapproved", "Degraded"},
	},
	"ConsistentUser": {
		{"", "True", "Reconciled AuthenticationDisabled", "Healthy"},
		{"", "False", "ClusterNotFound ClusterUnavailable NotGranted", "Progressing"},
		{"", "False", "SecretConflict ReconcileFailed RevocationPending", "Degraded"},
		{"", stalled, "InvalidSpec GrantExceeded", "Degraded"},
	},
	"ConsistentRecovery": {
		{"Inspecting", "False", "Inspecting", "Progressing"},
		{"AwaitingApproval", "False", "AwaitingApproval", "Suspended"},
		{"Restoring", "False", "Restoring", "Progressing"},
		{"Completed", "True", "Completed", "Healthy"},
		{"Blocked", stalled, "Blocked", "Degraded"},
		{"Failed", stalled, "Failed", "Degraded"},
		// Earlier releases wrote no conditions.
		{"Completed", "", "Completed", "Healthy"},
		{"Failed", "", "Failed", "Degraded"},
	},
	"ConsistentBackup": {
		{"Pending", "False", "ClusterNotFound ClusterUnavailable", "Progressing"},
		{"Pending", "False", "ClusterStopped", "Suspended"},
		{"Pending", "False", "SecretNotFound CreateFailed", "Degraded"},
		{"Running", "False", "InProgress", "Progressing"},
		{"Running", "False", "PodNotStarted AccessDenied", "Degraded"},
		{"Completed", "True", "Verified", "Healthy"},
		{"Completed", "False", "Expired", "Healthy"},
		{"Completed", "False", "BackupMissing BackupDamaged", "Degraded"},
		{"Completed", "Unknown", "StorageUnreachable", "Progressing"},
		{"Failed", stalled, "DeadlineExceeded InvalidSpec", "Degraded"},
	},
	"ConsistentScheduledBackup": {
		{"", "True", "Verified Suspended", "Healthy"},
		{"", "False", "InProgress ClusterNotFound ClusterUnavailable", "Progressing"},
		{"", "False", "ClusterStopped", "Suspended"},
		{"", "False", "BucketNotFound BackupMissing SecretNotFound", "Degraded"},
		{"", "Unknown", "StorageUnreachable", "Progressing"},
		{"", stalled, "InvalidSpec", "Degraded"},
	},
}

type schema struct {
	Properties map[string]schema
	Enum       []string
}

type kind struct {
	name, script string
	statusFields map[string]schema
}

func read(t *testing.T, path string) []byte {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func forEachKind(t *testing.T, test func(*testing.T, kind)) {
	var patch struct{ Data map[string]string }
	if err := yaml.Unmarshal(read(t, "../../examples/argocd-health.yaml"), &patch); err != nil {
		t.Fatal(err)
	}
	paths, _ := filepath.Glob("../../crds/quorate.dev_*.yaml")
	if len(paths) != len(states) {
		t.Fatalf("there are %d CRDs, but states has %d kinds", len(paths), len(states))
	}
	for _, path := range paths {
		var crd struct {
			Spec struct {
				Names    struct{ Kind string }
				Versions []struct{ Schema map[string]schema }
			}
		}
		if err := yaml.Unmarshal(read(t, path), &crd); err != nil {
			t.Fatal(err)
		}
		name, status := crd.Spec.Names.Kind, crd.Spec.Versions[0].Schema["openAPIV3Schema"].Properties["status"]
		script := patch.Data["resource.customizations.health.quorate.dev_"+name]
		t.Run(name, func(t *testing.T) { test(t, kind{name, script, status.Properties}) })
	}
}

// status builds a status with only the fields that the kind's CRD declares.
func (k kind) status(observed int, phase, ready, reason string) object {
	condition := func(name, status string) object {
		return object{"type": name, "status": status, "reason": reason, "message": cause, "observedGeneration": observed}
	}
	status := object{"observedGeneration": observed, "phase": phase, "message": cause}
	if ready == stalled {
		status["conditions"] = []object{condition("Ready", "False"), condition(stalled, "True")}
	} else if ready != "" {
		status["conditions"] = []object{condition("Ready", ready)}
	}
	maps.DeleteFunc(status, func(field string, _ any) bool {
		_, isDeclared := k.statusFields[field]
		return !isDeclared
	})
	return status
}

// expect checks that the health is one of those allowed, and returns the message.
func (k kind) expect(t *testing.T, status object, allowed ...string) string {
	t.Helper()
	resource := object{"kind": k.name, "metadata": object{"generation": generation}}
	if status != nil {
		resource["status"] = status
	}
	health, message, err := evaluate(k.script, resource)
	if err != nil || !slices.Contains(allowed, health) {
		t.Fatalf("%v: got %q, error %v; want %v", status, health, err, allowed)
	}
	return message
}

func TestEachStateHasItsHealthAndMessage(t *testing.T) {
	forEachKind(t, func(t *testing.T, k kind) {
		for _, state := range states[k.name] {
			for reason := range strings.FieldsSeq(state.reasons) {
				status := k.status(generation, state.phase, state.ready, reason)
				if message := k.expect(t, status, state.health); message != cause {
					t.Errorf("%s has the message %q", reason, message)
				}
			}
		}
	})
}

func TestAPodThatCostsTheQuorumIsDegraded(t *testing.T) {
	forEachKind(t, func(t *testing.T, k kind) {
		for _, reason := range []string{"PodStuck", "NodeCordoned"} {
			status := k.status(generation, "", "False", reason)
			status["conditions"] = append(status["conditions"].([]object), object{"type": "Available", "status": "False"})
			k.expect(t, status, "Degraded")
		}
	})
}

func TestAnUnobservedSpecIsProgressing(t *testing.T) {
	forEachKind(t, func(t *testing.T, k kind) {
		k.expect(t, nil, "Progressing")
		k.expect(t, object{}, "Progressing")
		k.expect(t, k.status(generation-1, "", "True", "Reconciled"), "Progressing")
		k.expect(t, k.status(generation-1, "", stalled, "InvalidSpec"), "Progressing")
	})
}

// An error in a health check blocks every sync of the application, so even unexpected states must have a result.
func TestNoStateRaisesAnError(t *testing.T) {
	_, section, _ := strings.Cut(string(read(t, "../../docs/reference/conditions.md")), "\n## Ready\n")
	section, _, _ = strings.Cut(section, "\n## ")
	reasons := regexp.MustCompile("(?m)^\\| `(\\w+)`").FindAllStringSubmatch(section, -1)
	if len(reasons) == 0 {
		t.Fatal("the reference lists no reason of Ready")
	}
	forEachKind(t, func(t *testing.T, k kind) {
		for _, phase := range append(k.statusFields["phase"].Enum, "") {
			for _, ready := range []string{"", "True", "False", "Unknown", stalled} {
				for _, reason := range reasons {
					status := k.status(generation, phase, ready, reason[1])
					k.expect(t, status, "Healthy", "Progressing", "Suspended", "Degraded")
				}
			}
		}
	})
}
