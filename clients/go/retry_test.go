package quorate

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"quorate.dev/client/quoratepb"
)

// retryCases is ../retry-cases.json, which every client library runs.
type retryCases struct {
	Retries []struct {
		Name, Call string
		Errors     []scriptedError
		Want       callResult
	}
	SessionTokens []struct {
		Text string
		Want *string
	} `json:"session_tokens"`
}

// scriptedError has either a reason and an outcome, or a code and a text.
type scriptedError struct {
	Reason, Outcome, Text string
	Code                  codes.Code
}

type callResult struct {
	Reason   Reason
	Outcome  Outcome
	Attempts int
}

func readJSON[T any](name string) (contents T) {
	check(json.Unmarshal(must(os.ReadFile(name)), &contents))
	return contents
}

// scriptedServer fails the attempts of a call with its errors, and then succeeds.
type scriptedServer struct {
	errors   []scriptedError
	attempts atomic.Int64
}

func (s *scriptedServer) handle(_ any, stream grpc.ServerStream) error {
	if err := stream.RecvMsg(&emptypb.Empty{}); err != nil {
		return err
	}
	method, _ := grpc.MethodFromServerStream(stream)
	var response any = &emptypb.Empty{}
	switch path.Base(method) {
	case "LeaseGrant", "LeaseKeepAlive":
		response = &pb.LeaseGrantResponse{ID: 1, TTL: 3600}
	case "Execute":
		response = &quoratepb.Transaction{State: quoratepb.TransactionState_COMMITTED}
		fallthrough
	case "Range", "Put", "Txn", "Write":
		if attempt := int(s.attempts.Add(1)); attempt <= len(s.errors) {
			return s.errors[attempt-1].send(stream)
		}
	}
	stream.SetTrailer(metadata.Pairs("quorate-session", "1.1.1"))
	return stream.SendMsg(response)
}

func (e scriptedError) send(stream grpc.ServerStream) error {
	if e.Reason == "" {
		return status.Error(e.Code, e.Text)
	}
	stream.SetTrailer(metadata.Pairs("quorate-reason", e.Reason, "quorate-outcome", e.Outcome))
	return status.Error(codes.Unavailable, "refused")
}

// connect starts the server and returns a client of it.
func (s *scriptedServer) connect(t *testing.T) *Client {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	server := grpc.NewServer(grpc.UnknownServiceHandler(s.handle))
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	return connect(t, listener.Addr().String())
}

func makeCall(ctx context.Context, client *Client, kind string) error {
	shares := []Share{On("a").Then(clientv3.OpPut("k", "1"))}
	switch kind {
	case "read":
		return errorOf(client.Get(ctx, "k"))
	case "write":
		return errorOf(client.Put(ctx, "k", "1"))
	case "keyed_write":
		return errorOf(client.WithIdempotencyKey("order").Put(ctx, "k", "1"))
	case "register_write":
		return client.WriteRegister(ctx, "k", "1")
	case "transaction":
		return errorOf(client.Execute(ctx, Transaction{Shares: shares}))
	case "repeated_transaction":
		return errorOf(client.Execute(ctx, Transaction{Shares: shares, ClientID: "earlier"}))
	}
	panic("unknown call " + kind)
}

func TestSharedRetryCases(t *testing.T) {
	t.Parallel()
	for _, c := range readJSON[retryCases]("../retry-cases.json").Retries {
		t.Run(c.Name, func(t *testing.T) {
			server := &scriptedServer{errors: c.Errors}
			err := makeCall(t.Context(), server.connect(t), c.Call)
			got := callResult{Attempts: int(server.attempts.Load())}
			if err != nil {
				got.Reason = err.(*Error).Reason
				got.Outcome = OutcomeOf(err)
			}
			equal(t, got, c.Want)
		})
	}
}

func TestSharedSessionTokenCases(t *testing.T) {
	t.Parallel()
	for _, c := range readJSON[retryCases]("../retry-cases.json").SessionTokens {
		t.Run(c.Text, func(t *testing.T) {
			client := new(scriptedServer).connect(t)
			equal(t, errors.Is(client.AdvanceSession(c.Text), ErrInvalidArgument), c.Want == nil)
			if c.Want != nil {
				equal(t, client.SessionToken(), *c.Want)
			}
		})
	}
}
