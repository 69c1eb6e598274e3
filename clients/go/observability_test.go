package quorate

import (
	"context"
	"io"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// transcript is a log that several goroutines write.
type transcript struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *transcript) Write(data []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(data)
}

func (l *transcript) contains(text string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Contains(l.text.String(), text)
}

func TestInterceptorsAndLogs(t *testing.T) {
	t.Parallel()
	ctx, m := t.Context(), startMember(t)
	direct := connect(t, m.url)

	t.Run("an interceptor sees each attempt under one request ID", func(t *testing.T) {
		var ids []string
		client := intercepted(t, m.url, pb.KV_Put_FullMethodName, func(ctx context.Context, send func(context.Context) error) error {
			headers, _ := metadata.FromOutgoingContext(ctx)
			ids = append(ids, first(headers, "quorate-request-id"))
			if err := send(ctx); err != nil || len(ids) > 1 {
				return err
			}
			return status.Error(codes.Unavailable, "injected after the write")
		})
		must(client.Put(ctx, "retried", ""))
		equal(t, ids[0] != "" && ids[0] == ids[1], true)
		equal(t, stored(t, direct, "retried").Version, 1)
	})

	t.Run("the outcome of an interceptor's error depends on whether it sent the request", func(t *testing.T) {
		before := intercepted(t, m.url, pb.KV_Put_FullMethodName, func(context.Context, func(context.Context) error) error { return io.EOF })
		fails(t, errorOf(before.Put(ctx, "k", "")), io.EOF, NotApplied)
		after := intercepted(t, m.url, pb.KV_Put_FullMethodName, func(ctx context.Context, send func(context.Context) error) error {
			check(send(ctx))
			return status.Error(codes.InvalidArgument, "injected after the write")
		})
		fails(t, errorOf(after.Put(ctx, "k", "")), ErrInvalidArgument, Unknown)
	})

	t.Run("interceptors run in order, and only dial options see the login", func(t *testing.T) {
		var order, dialed transcript
		noting := func(log *transcript, name string) grpc.UnaryClientInterceptor {
			return func(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
				log.Write([]byte(name + method + " "))
				return invoke(ctx, method, request, reply, conn, options...)
			}
		}
		must(connectWith(t, Config{
			Endpoints: []string{m.url}, Username: "app", Password: "secret",
			UnaryInterceptors: []grpc.UnaryClientInterceptor{noting(&order, "outer"), noting(&order, "inner")},
			DialOptions:       []grpc.DialOption{grpc.WithUnaryInterceptor(noting(&dialed, ""))},
		}).Get(ctx, "k"))
		equal(t, order.contains("outer/etcdserverpb.KV/Range inner/etcdserverpb.KV/Range"), true)
		equal(t, order.contains("Authenticate") || order.contains("Health"), false)
		equal(t, dialed.contains("Authenticate"), true)
	})

	t.Run("a request that cannot be encoded is not retried", func(t *testing.T) {
		fails(t, errorOf(direct.Execute(ctx, Transaction{Shares: []Share{On("\xff")}})), ErrInvalidArgument, NotApplied)
	})

	t.Run("the log has failovers, retries and lost locks, but no values", func(t *testing.T) {
		var log transcript
		logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		client := connectWith(t, Config{Endpoints: []string{m.url}, Username: "app", Password: "secret", Logger: logger})
		lock := must(client.Lock(ctx, "logged", time.Minute))
		must(direct.Delete(ctx, "logged/", clientv3.WithPrefix()))
		fails(t, errorOf(lock.Put(ctx, "k", "secret")), ErrLockLost, NotApplied)
		must(concurrency.NewSession(client.Etcd(), concurrency.WithTTL(-1)))
		m.kill()
		waitFor(t, func() bool {
			_, _ = client.Put(within(t, 50*time.Millisecond), "k", "secret")
			return log.contains(`level=DEBUG msg="retrying a call" method=/etcdserverpb.KV/Put reason=UNAVAILABLE`)
		})
		for _, entry := range []string{`level=INFO msg="connected to a member"`, `level=WARN msg="lost a lease or its lock"`, "current-session-ttl=60"} {
			if !log.contains(entry) {
				t.Errorf("the log lacks %s", entry)
			}
		}
		equal(t, log.contains("secret"), false)
	})
}
