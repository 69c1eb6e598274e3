package porcupine_test

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/anishathalye/porcupine"
)

const (
	clusterCount   = 3
	keysPerCluster = 16
	// never is the return time of a call with an unknown outcome. Linearizing it last is the same as dropping it.
	never = math.MaxInt64
)

// slot identifies a key of a cluster.
type slot struct{ cluster, key int }

func (s slot) String() string { return fmt.Sprintf("%d/%d", s.cluster, s.key) }

// store is the state of all clusters. Every written value is unique, and zero means that the key does not exist.
type store [clusterCount][keysPerCluster]int64

type values map[slot]int64

func (s *store) has(expected values) bool {
	for at, value := range expected {
		if s[at.cluster][at.key] != value {
			return false
		}
	}
	return true
}

// request describes every kind of call as one atomic step: if all compares hold, the writes are applied.
type request struct {
	kind             string
	compares, writes values
}

type response struct {
	// reads see the state before the writes.
	reads         values
	compareFailed bool
	isUnknown     bool
}

var model = porcupine.Model{
	Init: func() any { return store{} },
	Step: func(state, input, output any) (bool, any) {
		next, in, out := state.(store), input.(request), output.(response)
		holds := next.has(in.compares)
		if !out.isUnknown && (holds == out.compareFailed || !next.has(out.reads)) {
			return false, state
		}
		if holds {
			for at, value := range in.writes {
				next[at.cluster][at.key] = value
			}
		}
		return true, next
	},
	DescribeOperation: func(input, output any) string {
		in := input.(request)
		return strings.ReplaceAll(fmt.Sprintf("%s if %v put %v: %+v", in.kind, in.compares, in.writes, output), "map", "")
	},
}

func TestModelAcceptsOnlyLinearizableHistories(t *testing.T) {
	a, c, y := slot{0, 0}, slot{0, 2}, slot{1, 0}
	call := func(from, to int64, in request, out response) porcupine.Operation {
		return porcupine.Operation{Call: from, Return: to, Input: in, Output: out}
	}
	// A transaction writes a and y. A client reads the new y and then puts c.
	before := []porcupine.Operation{
		call(0, 10, request{writes: values{a: 1, y: 1}}, response{}),
		call(2, 3, request{}, response{reads: values{y: 1}}),
		call(4, 5, request{writes: values{c: 2}}, response{}),
	}
	swap := func(expected int64) request { return request{compares: values{c: expected}, writes: values{c: 3}} }
	for name, test := range map[string]struct {
		last           porcupine.Operation
		isLinearizable bool
	}{
		"range before both writes":    {call(1, 6, request{}, response{reads: values{a: 0, c: 0}}), true},
		"range after both writes":     {call(1, 6, request{}, response{reads: values{a: 1, c: 2}}), true},
		"range with only the later":   {call(1, 6, request{}, response{reads: values{a: 0, c: 2}}), false},
		"false compare that fails":    {call(6, 7, swap(0), response{compareFailed: true}), true},
		"false compare that succeeds": {call(6, 7, swap(0), response{}), false},
		"true compare that fails":     {call(6, 7, swap(2), response{compareFailed: true}), false},
		"unknown outcome":             {call(6, never, swap(0), response{isUnknown: true}), true},
	} {
		if got := porcupine.CheckOperations(model, append(before, test.last)); got != test.isLinearizable {
			t.Errorf("%s: linearizable is %v", name, got)
		}
	}
}
