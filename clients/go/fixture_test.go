package quorate_test

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"quorate.dev/client/quoratetest"
)

// reportRecorder records what a fixture reports, without failing the test.
type reportRecorder struct {
	testing.TB
	report strings.Builder
}

func (r *reportRecorder) Failed() bool                    { return r.report.Len() > 0 }
func (r *reportRecorder) Logf(format string, args ...any) { fmt.Fprintf(&r.report, format, args...) }

func (r *reportRecorder) Fatalf(format string, args ...any) {
	r.Logf(format, args...)
	runtime.Goexit()
}

// startFailure returns the report of a failed start, including that of its cleanup.
func startFailure(t *testing.T, flags ...string) string {
	recorder := &reportRecorder{}
	t.Run("start", func(t *testing.T) {
		recorder.TB = t
		done := make(chan struct{})
		go func() {
			defer close(done)
			quoratetest.Start(recorder, flags...)
		}()
		<-done
	})
	return recorder.report.String()
}

func TestFixtureExplainsAFailedStart(t *testing.T) {
	if report := startFailure(t, "--no-such-flag"); !strings.Contains(report, "--no-such-flag") {
		t.Errorf("the report lacks the member's error: %s", report)
	}
	t.Setenv("QUORATE_NODE", t.TempDir()+"/missing")
	if report := startFailure(t); !strings.Contains(report, "set QUORATE_NODE") {
		t.Errorf("the report lacks the remedy: %s", report)
	}
}

func TestFixtureIgnoresMemberVariablesAndKeepsDataAcrossARestart(t *testing.T) {
	t.Setenv("ETCD_MAX_TXN_OPS", "1")
	member := quoratetest.Start(t)
	client := member.Client()
	if err := client.PutAll(t.Context(), map[string]string{"a": "1", "b": "2"}); err != nil {
		t.Fatal(err)
	}
	member.Restart()
	var value int
	if err := client.GetJSON(t.Context(), "b", &value); err != nil || value != 2 {
		t.Fatalf("got %d and the error %v, want 2", value, err)
	}
}
