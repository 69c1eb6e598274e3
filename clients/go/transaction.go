package quorate

import (
	"cmp"
	"context"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"quorate.dev/client/quoratepb"
)

// Share holds the compares and operations of one participant in a transaction. Its methods return extended copies.
type Share struct {
	participant string
	compares    []clientv3.Cmp
	ops         []clientv3.Op
	err         error
}

// On begins the share of the named cluster or database.
func On(participant string) Share { return Share{participant: participant} }

// If aborts the transaction unless all compares hold.
func (s Share) If(compares ...clientv3.Cmp) Share {
	s.compares = slices.Concat(s.compares, compares)
	return s
}

// Then adds gets, puts and deletes of single keys.
func (s Share) Then(ops ...clientv3.Op) Share {
	s.ops = slices.Concat(s.ops, ops)
	return s
}

// Call runs a named statement of a PostgreSQL participant. Byte slices are sent as bytea, also in slices and behind
// pointers. Other parameters are sent as JSON.
func (s Share) Call(statement string, parameters ...any) Share {
	encoded, err := json.Marshal(withBytea(append([]any{}, parameters...)))
	s.err = cmp.Or(s.err, err)
	return s.Then(clientv3.OpPut(fmt.Sprintf("%s#%d", statement, len(s.ops)), string(encoded)))
}

func (s Share) writes() bool {
	return slices.ContainsFunc(s.ops, func(op clientv3.Op) bool { return !op.IsGet() })
}

// withBytea replaces the byte slices that json.Marshal would encode as Base64. PostgreSQL would store that text.
func withBytea(value any) any {
	switch value.(type) {
	case json.Marshaler, encoding.TextMarshaler:
		return value
	}
	v := reflect.ValueOf(value)
	switch {
	case v.Kind() == reflect.Pointer && !v.IsNil() && v.Elem().Kind() != reflect.Struct:
		return withBytea(v.Elem().Interface())
	case v.Kind() != reflect.Slice || v.IsNil():
		return value
	case v.Type().Elem().Kind() == reflect.Uint8:
		return fmt.Sprintf(`\x%x`, v.Bytes())
	}
	items := make([]any, v.Len())
	for i := range items {
		items[i] = withBytea(v.Index(i).Addr().Interface()) // A pointer has the methods of both receiver kinds.
	}
	return items
}

// shareEncoder captures the request that etcd's client builds, whose encoding of an Op is not exported.
type shareEncoder struct {
	pb.KVClient
	share *quoratepb.Share
}

func (e shareEncoder) Txn(_ context.Context, txn *pb.TxnRequest, _ ...grpc.CallOption) (*pb.TxnResponse, error) {
	e.share.Compare, e.share.Operations = txn.Compare, txn.Success
	return &pb.TxnResponse{}, nil
}

func (s Share) encode(ctx context.Context) (*quoratepb.Share, error) {
	share := &quoratepb.Share{Participant: s.participant}
	_, err := clientv3.NewKVFromKVClient(shareEncoder{share: share}, nil).Do(ctx, clientv3.OpTxn(s.compares, s.ops, nil))
	return share, cmp.Or(s.err, err)
}

func encodeShares(ctx context.Context, shares []Share) (encoded []*quoratepb.Share, failure *Error) {
	for _, share := range shares {
		one, err := share.encode(ctx)
		if err != nil {
			return nil, notApplied(ErrInvalidArgument, "share of %q: %v", share.participant, err)
		}
		encoded = append(encoded, one)
	}
	return encoded, nil
}

// Transaction changes several participants atomically.
type Transaction struct {
	Shares []Share
	// ThreePhase selects three-phase commit, which needs at least three clusters.
	ThreePhase bool
	// LockWait is how long to wait for keys that other transactions have locked.
	LockWait time.Duration
	// ClientID is generated if empty. After an Unknown outcome, run the transaction again with the error's detail
	// "client_id" to learn the outcome without executing it twice.
	ClientID string
}

// Committed is the result of a transaction.
type Committed struct{ *quoratepb.Transaction }

// AllApplied reports whether every participant has applied the commit. Only then does a later write get a higher
// revision in each of them.
func (c *Committed) AllApplied() bool {
	isAbandoned := (*quoratepb.ParticipantResult).GetAbandoned
	return c.State == quoratepb.TransactionState_COMMITTED && !slices.ContainsFunc(c.Participants, isAbandoned)
}

// Participant returns a participant's reads, revision and session token, or nil if it took no part.
func (c *Committed) Participant(name string) *quoratepb.ParticipantResult {
	for _, result := range c.Participants {
		if result.Participant == name {
			return result
		}
	}
	return nil
}

// Rows decodes the rows that all calls of a statement returned into a pointer to a slice, as json.Unmarshal does.
func (c *Committed) Rows(participant, statement string, into any) error {
	var all []json.RawMessage
	found := false
	for _, kv := range c.Participant(participant).GetKvs() {
		if name, _, _ := strings.Cut(string(kv.Key), "#"); name == statement {
			var rows []json.RawMessage
			if err := json.Unmarshal(kv.Value, &rows); err != nil {
				return err
			}
			all, found = append(all, rows...), true
		}
	}
	if !found {
		return fmt.Errorf("quorate: participant %q has no result for statement %q", participant, statement)
	}
	joined, err := json.Marshal(all)
	return cmp.Or(err, json.Unmarshal(joined, into))
}

// Execute runs a transaction with this cluster as coordinator. An aborted transaction returns ErrAborted, and
// [AbortCauseOf] gives the cause. With a fence, the transaction commits only while the lock is held.
//
// It returns when all participants have applied the commit, or else after about 15 seconds or shortly before the
// deadline. See [Committed.AllApplied] and [Client.WaitApplied].
func (s scoped) Execute(ctx context.Context, tx Transaction) (*Committed, error) {
	result, err := s.channel.execute(ctx, tx)
	return result, err.asError()
}

func (c channel) execute(ctx context.Context, tx Transaction) (*Committed, *Error) {
	switch {
	case c.invalid != nil:
		return nil, c.invalid
	case tx.LockWait < 0:
		return nil, notApplied(ErrInvalidArgument, "LockWait is %v: set zero or more", tx.LockWait)
	case c.marker != nil && slices.ContainsFunc(tx.Shares, Share.writes):
		return c.executeWithMarker(ctx, tx)
	}
	shares, err := encodeShares(ctx, tx.Shares)
	if err != nil {
		return nil, err
	}
	id := cmp.Or(tx.ClientID, uuid.Must(uuid.NewV7()).String())
	request := &quoratepb.ExecuteRequest{ClientId: id, Shares: shares, LockWaitMs: uint64(tx.LockWait.Milliseconds())}
	if tx.ThreePhase {
		request.Protocol = quoratepb.Protocol_THREE_PHASE
	}
	var result quoratepb.Transaction
	ctx = metadata.AppendToOutgoingContext(ctx, "allow-committing", "true")
	if err := c.Invoke(ctx, "/quorate.v1.Transactions/Execute", request, &result); err != nil {
		failure := *classify(err)
		if tx.ClientID != "" && failure.Outcome == NotApplied && !failure.Is(ErrInvalidArgument) {
			failure.Outcome = Unknown // An earlier call may have used the ID.
		}
		return nil, failure.withDetail("client_id", id)
	}
	if result.State == quoratepb.TransactionState_ABORTING || result.State == quoratepb.TransactionState_ABORTED {
		failure := aborted(&result)
		if failure.abort.Kind == AbortLockLost {
			c.fencesFor(ctx, executeWrites(request)).reportLost(notApplied(ErrLockLost, "%s", failure.Message))
		}
		return nil, failure
	}
	return &Committed{&result}, nil
}

// WaitApplied waits until all participants have applied a transaction that this cluster coordinates, and returns it
// with their revisions. If ctx ends first, the error is ErrCommitting. The outcome of every error is Applied.
func (c *Client) WaitApplied(ctx context.Context, tx *Committed) (*Committed, error) {
	ctx, cancel := c.withTimeout(ctx)
	defer cancel()
	failed := func(err *Error) (*Committed, error) {
		err = err.withOutcome(Applied)
		err.Details = map[string]string{"transaction": tx.Id}
		return nil, err
	}
	latest := &Committed{proto.CloneOf(tx.Transaction)}
	for backoff := minBackoff; latest.State != quoratepb.TransactionState_COMMITTED; backoff = min(2*backoff, maxBackoff) {
		if !sleep(ctx, backoff) {
			return failed(interrupted(ctx, notApplied(ErrCommitting, "a participant has not applied transaction %s", tx.Id)))
		}
		request, reply := &quoratepb.GetTransactionRequest{Id: tx.Id}, &quoratepb.Transaction{}
		err := c.send(ctx, readOnly, &call{method: "/quorate.v1.Transactions/Get", request: request, reply: reply})
		switch {
		case err == nil:
			latest.Transaction = reply
		case err.Is(ErrTransactionFinished):
			latest.State, latest.Message = quoratepb.TransactionState_COMMITTED, ""
		case !err.isTransient() && ctx.Err() == nil:
			return failed(err)
		}
	}
	for _, result := range latest.Participants {
		if result.Abandoned {
			return failed(notApplied(ErrOther, "transaction %s is committed, but %s was abandoned", tx.Id, result.Participant))
		}
		result.Kvs = tx.Participant(result.Participant).GetKvs() // Get returns read results only to root, so keep the earlier results.
	}
	return latest, nil
}
