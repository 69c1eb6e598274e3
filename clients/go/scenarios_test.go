package quorate_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	quorate "quorate.dev/client"
	"quorate.dev/client/quoratetest"
)

// step is one row of ../scenarios.json, the table that every client library runs.
type step struct {
	Do         string
	Want       result
	Eventually bool

	Key, Value, Prefix, Name, Method string
	As, Handle, Via, On              string
	IdempotencyKey                   string `json:"idempotency_key"`

	If             map[string]*string
	Put, Interfere map[string]string
	Delete, Keys   []string
	Shares         []struct {
		Participant string
		If          map[string]*string
		Put         map[string]string
	}
	Add json.RawMessage

	Mode                            string
	Permits, Workers, Count, Rounds int
	PageSize                        int  `json:"page_size"`
	WaitMs                          *int `json:"wait_ms"`
	Background, Refuse              bool
}

type result map[string]any

// writer is implemented by clients, locks and scopes.
type writer interface {
	clientv3.KV
	Execute(context.Context, quorate.Transaction) (*quorate.Committed, error)
	Update(context.Context, func(*quorate.Tx) error) error
	UpdateAcross(context.Context, func(*quorate.AcrossTx) error) (*quorate.Committed, error)
	WithIdempotencyKey(string, ...quorate.IdempotencyOption) *quorate.Scope
}

type (
	pendingLock func() (*quorate.Lock, error)
	openScan    func() (*mvccpb.KeyValue, error, bool)
)

// runner holds the state of one scenario.
type runner struct {
	t       *testing.T
	a, b    *quoratetest.Member
	backup  string
	client  *quorate.Client
	handles map[string]any
	methods sync.Map
}

func TestScenarios(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../scenarios.json")
	if err != nil {
		t.Fatal(err)
	}
	var table struct {
		Scenarios []struct {
			Name  string
			Steps []step
		}
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&table); err != nil || len(table.Scenarios) == 0 {
		t.Fatalf("read %d scenarios: %v", len(table.Scenarios), err)
	}
	a, b := quoratetest.Start(t), quoratetest.Start(t)
	for _, m := range []*quoratetest.Member{a, b} {
		if err := command("quoratectl", "--endpoints", m.AdminEndpoint, "settings", "set", "participant/a="+a.Endpoint, "participant/b="+b.Endpoint); err != nil {
			t.Fatal(err)
		}
	}
	for _, scenario := range table.Scenarios {
		t.Run(scenario.Name, func(t *testing.T) {
			r := &runner{t: t, a: a, b: b, backup: filepath.Join(t.TempDir(), "backup.db"), handles: map[string]any{}}
			r.client = r.connect(a)
			for i, s := range scenario.Steps {
				got := r.observe(s)
				for start := time.Now(); s.Eventually && !matches(got, s.Want) && time.Since(start) < time.Minute; got = r.observe(s) {
					time.Sleep(20 * time.Millisecond)
				}
				if !matches(got, s.Want) {
					t.Fatalf("step %d (%s): got %v, want %v", i+1, s.Do, got, s.Want)
				}
			}
		})
	}
}

func command(name string, args ...string) error {
	if output, err := exec.Command(filepath.Join(os.Getenv("QUORATE_PROGRAMS"), name), args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, output)
	}
	return nil
}

func matches(got, want result) bool {
	for name, wanted := range want {
		value, isPresent := got[name]
		if name == "blocker" && isPresent && strings.HasPrefix(value.(string), wanted.(string)) {
			continue
		}
		if !isPresent || !reflect.DeepEqual(value, wanted) {
			return false
		}
	}
	return got["error"] == want["error"]
}

func (r *runner) connect(m *quoratetest.Member) *quorate.Client {
	config := m.Config()
	config.UnaryInterceptors = append(config.UnaryInterceptors,
		func(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
			r.methods.Store(method, nil)
			return invoke(ctx, method, request, reply, conn, options...)
		})
	config.StreamInterceptors = append(config.StreamInterceptors,
		func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
			r.methods.Store(method, nil)
			return open(ctx, desc, conn, method, options...)
		})
	client, err := quorate.Connect(r.t.Context(), config)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { client.Close() })
	return client
}

// observe runs a step and returns its result with the types that decoding JSON produces.
func (r *runner) observe(s step) (decoded result) {
	got, err := r.perform(r.t.Context(), s)
	if failure, ok := errors.AsType[*quorate.Error](err); ok {
		got = result{"error": failure.Reason, "outcome": failure.Outcome, "message": failure.Message}
		if key := failure.BlockingKey(); key != "" {
			got["blocker"] = key
		}
		if cause, ok := quorate.AbortCauseOf(err); ok {
			got["participant"], got["cause"] = cause.Participant, cause.Kind
		}
	} else if err != nil {
		r.t.Fatalf("%s: %v", s.Do, err)
	}
	encoded, err := json.Marshal(got)
	if err = errors.Join(err, json.Unmarshal(encoded, &decoded)); err != nil {
		r.t.Fatal(err)
	}
	return decoded
}

func (r *runner) writer(s step) (w writer) {
	switch {
	case s.On == "b":
		w = r.connect(r.b)
	case s.Via != "":
		w = r.handles[s.Via].(writer)
	default:
		w = r.client
	}
	if s.IdempotencyKey != "" {
		return w.WithIdempotencyKey(s.IdempotencyKey)
	}
	return w
}

func (r *runner) perform(ctx context.Context, s step) (result, error) {
	handle := r.handles[s.Handle]
	switch s.Do {
	case "put":
		_, err := r.writer(s).Put(ctx, s.Key, s.Value)
		return nil, err
	case "get":
		response, err := r.writer(s).Get(ctx, s.Key)
		if err != nil || len(response.Kvs) == 0 {
			return result{"value": nil, "version": 0}, err
		}
		return result{"value": string(response.Kvs[0].Value), "version": response.Kvs[0].Version}, nil
	case "causal_get":
		response, err := r.client.Get(quorate.WithConsistency(ctx, quorate.Causal), s.Key)
		if err != nil || len(response.Kvs) == 0 {
			return result{"value": nil}, err
		}
		return result{"value": string(response.Kvs[0].Value)}, nil
	case "advance":
		source := r.connect(map[string]*quoratetest.Member{"a": r.a, "b": r.b}[s.On])
		if _, err := source.Get(ctx, "any"); err != nil {
			return nil, err
		}
		return nil, r.client.AdvanceSession(source.SessionToken())
	case "watch":
		events, err := r.client.Watch(ctx, s.Key)
		if err != nil {
			return nil, err
		}
		next, stop := iter.Pull2(events)
		r.t.Cleanup(stop)
		r.handles[s.As] = openScan(func() (*mvccpb.KeyValue, error, bool) {
			event, err, ok := next()
			return event.GetKv(), err, ok
		})
		return nil, nil
	case "event":
		return handle.(openScan).take(1)
	case "count":
		response, err := r.client.Get(ctx, s.Prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			return nil, err
		}
		return result{"count": response.Count}, nil
	case "txn":
		response, err := r.writer(s).Txn(ctx).If(compares(s.If)...).Then(operations(s.Put, s.Delete)...).Commit()
		return result{"succeeded": err == nil && response.Succeeded}, err
	case "execute":
		var tx quorate.Transaction
		for _, share := range s.Shares {
			tx.Shares = append(tx.Shares, quorate.On(share.Participant).If(compares(share.If)...).Then(operations(share.Put, nil)...))
		}
		_, err := r.writer(s).Execute(ctx, tx)
		return nil, err
	case "update", "update_across":
		return r.update(ctx, s)
	case "lock":
		return nil, r.lock(ctx, s)
	case "join":
		lock, err := handle.(pendingLock)()
		r.handles[s.Handle] = lock
		return nil, err
	case "release":
		return nil, handle.(*quorate.Lock).Release()
	case "fence":
		r.handles[s.As] = r.connect(r.a).WithFence(handle.(*quorate.Lock).Fence())
		return nil, nil
	case "scan":
		next, stop := iter.Pull2(r.client.Scan(ctx, s.Prefix, s.PageSize, clientv3.WithPrefix()).All())
		r.t.Cleanup(stop)
		r.handles[s.As] = openScan(next)
		return nil, nil
	case "next":
		return handle.(openScan).take(s.Count)
	case "cache":
		cache, err := r.client.Cache(ctx, s.Prefix)
		r.handles[s.As] = cache
		return nil, err
	case "snapshot":
		return items(handle.(*quorate.Cache).Snapshot().All()), nil
	case "sync":
		snapshot, err := handle.(*quorate.Cache).Sync(ctx)
		if err != nil {
			return nil, err
		}
		return items(snapshot.All()), nil
	case "churn":
		return r.churn(ctx, handle.(*quorate.Cache), s)
	case "calls":
		_, seen := r.methods.Load(s.Method)
		return result{"seen": seen}, nil
	default:
		return nil, r.disrupt(ctx, s.Do)
	}
}

func (r *runner) disrupt(ctx context.Context, verb string) error {
	switch verb {
	case "compact":
		response, err := r.client.Get(ctx, "any")
		if err == nil {
			_, err = r.client.Compact(ctx, response.Header.Revision)
		}
		return err
	case "backup":
		return command("quorate-backup", "--endpoints", r.a.Endpoint, "save", r.backup)
	case "restore", "wipe":
		r.a.Stop()
		if err := os.RemoveAll(r.a.DataDir); err != nil {
			return err
		}
		r.a.Restart(map[string][]string{"restore": {"--restore-from", r.backup}}[verb]...)
	case "stop":
		r.a.Stop()
	case "start":
		r.a.Restart()
	default:
		return errors.New("unknown verb")
	}
	return nil
}

func compares(values map[string]*string) (result []clientv3.Cmp) {
	for key, value := range values {
		if value == nil {
			result = append(result, clientv3.Compare(clientv3.Version(key), "=", 0))
		} else {
			result = append(result, clientv3.Compare(clientv3.Value(key), "=", *value))
		}
	}
	return result
}

func operations(puts map[string]string, deletes []string) (result []clientv3.Op) {
	for key, value := range puts {
		result = append(result, clientv3.OpPut(key, value))
	}
	for _, key := range deletes {
		result = append(result, clientv3.OpDelete(key))
	}
	return result
}

func items(kvs iter.Seq[*mvccpb.KeyValue]) result {
	list := []string{}
	for kv := range kvs {
		list = append(list, fmt.Sprintf("%s=%s", kv.Key, kv.Value))
	}
	return result{"items": list}
}

func (next openScan) take(count int) (result, error) {
	var kvs []*mvccpb.KeyValue
	for range count {
		if kv, err, ok := next(); err != nil {
			return nil, err
		} else if ok {
			kvs = append(kvs, kv)
		}
	}
	return items(slices.Values(kvs)), nil
}

func (r *runner) lock(ctx context.Context, s step) (err error) {
	options, isKnown := map[string][]quorate.LockOption{
		"": nil, "exclusive": nil, "shared": {quorate.Shared()}, "semaphore": {quorate.Permits(s.Permits)},
	}[s.Mode]
	if !isKnown {
		return fmt.Errorf("unknown mode %q", s.Mode)
	}
	acquire := r.client.Acquire
	if s.WaitMs != nil && *s.WaitMs == 0 {
		acquire = r.client.TryLock
	} else if s.WaitMs != nil {
		options = append(options, quorate.WaitAtMost(time.Duration(*s.WaitMs)*time.Millisecond))
	}
	pending := sync.OnceValues(func() (*quorate.Lock, error) { return acquire(ctx, s.Name, time.Minute, options...) })
	if s.Background {
		go pending()
		r.handles[s.As] = pendingLock(pending)
	} else {
		r.handles[s.As], err = pending()
	}
	return err
}

var errRefused = errors.New("the application refused")

func (r *runner) update(ctx context.Context, s step) (result, error) {
	add := s.Add
	if s.Do == "update" {
		add = fmt.Appendf(nil, `{"": %s}`, add)
	}
	var amounts map[string]map[string]int
	if err := json.Unmarshal(add, &amounts); err != nil {
		return nil, err
	}
	var attempts atomic.Int64
	change := func(get func(participant, key string) (string, bool, error), put func(participant, key, value string)) error {
		isFirst := attempts.Add(1) == 1
		for participant, keys := range amounts {
			for _, key := range slices.Sorted(maps.Keys(keys)) {
				value, _, err := get(participant, key)
				if err != nil {
					return err
				}
				number, _ := strconv.Atoi(value) // A missing key counts as 0.
				put(participant, key, strconv.Itoa(number+keys[key]))
			}
		}
		if isFirst && s.Interfere != nil {
			if err := r.client.PutAll(ctx, s.Interfere); err != nil {
				return err
			}
		}
		if s.Refuse {
			return errRefused
		}
		return nil
	}
	w, errs := r.writer(s), make([]error, max(s.Workers, 1))
	var running sync.WaitGroup
	for i := range errs {
		running.Go(func() {
			if s.Do == "update_across" {
				_, errs[i] = w.UpdateAcross(ctx, func(tx *quorate.AcrossTx) error { return change(tx.Get, tx.Put) })
				return
			}
			errs[i] = w.Update(ctx, func(tx *quorate.Tx) error {
				return change(func(_, key string) (string, bool, error) { return tx.Get(key) }, func(_, key, value string) { tx.Put(key, value) })
			})
		})
	}
	running.Wait()
	err := errors.Join(errs...)
	if errors.Is(err, errRefused) {
		return result{"refused": true, "attempts": attempts.Load()}, nil
	}
	return result{"attempts": attempts.Load()}, err
}

func (r *runner) churn(ctx context.Context, cache *quorate.Cache, s step) (result, error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	go func() {
		for round := 1; round <= s.Rounds; round++ {
			values := map[string]string{}
			for _, key := range s.Keys {
				values[key] = strconv.Itoa(round)
			}
			if err := r.client.PutAll(ctx, values); err != nil {
				stop(err)
			}
		}
	}()
	for torn, snapshot := 0, cache.Snapshot(); ; {
		values := map[string]bool{}
		for _, key := range s.Keys {
			values[string(snapshot.Get(key).GetValue())] = true
		}
		if len(values) > 1 {
			torn++
		} else if values[strconv.Itoa(s.Rounds)] {
			return result{"torn": torn}, nil
		}
		var err error
		if snapshot, err = cache.Changed(ctx, snapshot); err != nil {
			return nil, err
		}
	}
}
