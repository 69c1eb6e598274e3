package quorate

import (
	"context"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const optOut = "to write without a fence, use the client's method WithoutFence"

var fencePattern = regexp.MustCompile(`^(.+)@([0-9]{1,19})\.([0-9]{1,18})$`)

// fence is the condition that a lock is still held.
type fence struct {
	text   string  // KEY@INCARNATION.TOKEN
	holder *holder // Nil if the fence was passed as a string.
}

// holder is what this process knows about a lock that it has acquired.
type holder struct {
	client     *Client
	lease      *keptLease
	clusterID  uint64
	isReleased atomic.Bool
	// wasLost is set if the lock may have been lost before the application released it.
	wasLost atomic.Bool
	// enclosing has the fences of the scopes around the lock's own scope.
	enclosing atomic.Pointer[fences]
	// otherClients has a key for each other *Client that is known to use the lock's cluster.
	otherClients sync.Map
}

type fenceParts struct {
	key         string
	incarnation uint64
	token       int64
}

func (f fence) parse() (parts fenceParts, failure *Error) {
	if match := fencePattern.FindStringSubmatch(f.text); match != nil {
		// The pattern limits the digits, so both numbers are in range.
		parts.incarnation, _ = strconv.ParseUint(match[2], 10, 64)
		parts.token, _ = strconv.ParseInt(match[3], 10, 64)
		parts.key, _ = url.PathUnescape(match[1])
	}
	if parts.key == "" {
		return parts, notApplied(ErrInvalidArgument, "the fence is %q: pass the result of Lock.Fence", f.text)
	}
	return parts, nil
}

// lockName is empty if the fence is malformed.
func (f fence) lockName() string {
	parts, _ := f.parse()
	return parts.key[:max(strings.LastIndexByte(parts.key, '/'), 0)]
}

func (f fence) isReleased() bool { return f.holder != nil && f.holder.isReleased.Load() }

// fences lists the outermost lock first.
//
// A member accepts one fence, in a header. A Txn carries the others as compares of their keys' create revisions. That is
// exact because a granted lock is held for as long as its key exists, and the header shows that no restore intervened.
type fences []fence

// plus returns the fences of both lists. It omits repeated fences, and released locks that were acquired again, as by a
// goroutine that outlived a scope.
func (f fences) plus(inner ...fence) fences {
	result := slices.Clone(f)
	for _, added := range inner {
		if slices.ContainsFunc(result, func(kept fence) bool { return kept.text == added.text }) {
			continue
		}
		isReplaced := func(kept fence) bool {
			return kept.isReleased() && !added.isReleased() && kept.lockName() == added.lockName()
		}
		result = append(slices.DeleteFunc(result, isReplaced), added)
	}
	return result
}

func (f fences) lockNames() string {
	var names []string
	for _, one := range f {
		names = append(names, strconv.Quote(one.lockName()))
	}
	return strings.Join(names, ", ")
}

// innermost returns the last fence, if there is one.
func (f fences) innermost() fences { return f[max(len(f)-1, 0):] }

// header returns the header of the last fence.
func (f fences) header() []string {
	if len(f) == 0 {
		return nil
	}
	return []string{"quorate-fence", f[len(f)-1].text}
}

// reportLost ends the lock of the last fence, after a member has rejected its header.
func (f fences) reportLost(cause *Error) {
	for _, last := range f.innermost() {
		if last.holder != nil {
			last.holder.client.lose(last.holder.lease, cause)
		}
	}
}

// reportIfRejected calls reportLost if err is a member's rejection of the header.
func (f fences) reportIfRejected(ctx context.Context, err *Error) {
	// If ctx has ended, the reason may be that of another lock, whose loss ended it.
	if err != nil && ctx.Err() == nil && (err.Is(ErrLockLost) || err.Is(ErrRestored)) {
		f.reportLost(err)
	}
}

func errReleased(f fence) *Error {
	return notApplied(ErrLockLost, "the lock %q was released: finish the write before that, or give its goroutine "+
		"the context quorate.WithoutFence(context.WithoutCancel(ctx))", f.lockName())
}

func (c channel) ownFences() fences {
	if c.fences == nil {
		return nil
	}
	return *c.fences
}

// fencesFor returns the fences that a request must carry. One that only reads is not affected by the caller's scope.
func (c channel) fencesFor(ctx context.Context, hasWrites bool) fences {
	switch {
	case !hasWrites:
		return c.ownFences().innermost()
	case c.ignoresScope:
		return c.ownFences()
	}
	var enclosing fences
	for _, own := range c.ownFences() {
		if own.holder != nil && own.holder.enclosing.Load() != nil {
			enclosing = *own.holder.enclosing.Load()
		}
	}
	return enclosing.plus(scopeOf(ctx).fences...).plus(c.ownFences()...)
}

// requireSameCluster refuses a lock that another client of this process has acquired in another cluster.
func (c *Client) requireSameCluster(ctx context.Context, all fences) *Error {
	for _, f := range all {
		if f.holder == nil || f.holder.client == c {
			continue
		}
		if _, isKnown := f.holder.otherClients.Load(c); isKnown {
			continue
		}
		response, _, err := c.readLockKey(ctx, f)
		if err != nil {
			return err
		}
		if response.Header.ClusterId != f.holder.clusterID {
			return notApplied(ErrInvalidArgument, "the lock %q is in another cluster, and cannot fence this client: "+
				"call Execute on a client of the lock's cluster, or %s", f.lockName(), optOut)
		}
		f.holder.otherClients.Store(c, nil)
	}
	return nil
}

// readLockKey reads the key of a fence, and returns the response with its session token.
func (c *Client) readLockKey(ctx context.Context, f fence) (*pb.RangeResponse, string, *Error) {
	parts, err := f.parse()
	if err != nil {
		return nil, "", err
	}
	var response pb.RangeResponse
	rpc := &call{method: pb.KV_Range_FullMethodName, request: &pb.RangeRequest{Key: []byte(parts.key)}, reply: &response}
	err = c.send(ctx, readOnly, rpc, requireLeader...)
	return &response, first(rpc.trailer, "quorate-session"), err
}

// writeFenced sends a put, delete or Txn that takes effect only if all fences hold.
func (c *Client) writeFenced(ctx context.Context, rpc *call, all fences) *Error {
	if at := slices.IndexFunc(all, fence.isReleased); at >= 0 {
		err := errReleased(all[at])
		err.cause = ctx.Err()
		return err
	}
	if err := c.requireSameCluster(ctx, all); err != nil {
		return err
	}
	rpc.headers = writeHeaders(ctx, all)
	if len(all) <= 1 {
		err := c.writeOnce(ctx, rpc)
		all.reportIfRejected(ctx, err)
		return err
	}
	original := asTxn(rpc.request)
	request, err := all.addCompares(original)
	if err != nil {
		return err
	}
	reply := &pb.TxnResponse{}
	txn := &call{method: pb.KV_Txn_FullMethodName, request: request, reply: reply, headers: rpc.headers, options: rpc.options}
	err = c.writeOnce(ctx, txn)
	rpc.trailer = txn.trailer
	if err != nil {
		all.reportIfRejected(ctx, err)
		return withOutcomeOfBranch(original, err)
	}
	if !reply.Succeeded {
		otherwise := reply.Responses[0].GetResponseTxn()
		if !otherwise.GetSucceeded() {
			return notApplied(ErrLockLost, "an enclosing lock (%s) is no longer held: acquire the locks again and "+
				"reread your data", all[:len(all)-1].lockNames())
		}
		reply.Responses = otherwise.Responses
	}
	copyTxnResponse(rpc.reply, reply)
	return nil
}

// addCompares returns a Txn that runs neither branch of txn unless all fences hold. The last is left to the header.
func (f fences) addCompares(txn *pb.TxnRequest) (*pb.TxnRequest, *Error) {
	last, err := f[len(f)-1].parse()
	if err != nil {
		return nil, err
	}
	var held []*pb.Compare
	for _, outer := range f[:len(f)-1] {
		parts, err := outer.parse()
		if err != nil {
			return nil, err
		}
		// A restore can bring back the key of a lost lock, and members check only the incarnation in the header.
		if parts.incarnation != last.incarnation {
			return nil, notApplied(ErrRestored, "the cluster was restored between the grants of the locks %s: acquire them again", f.lockNames())
		}
		compare := clientv3.Compare(clientv3.CreateRevision(parts.key), "=", parts.token)
		held = append(held, compare.GetCompare())
	}
	otherwise := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Compare: held, Success: txn.Failure}}}
	return &pb.TxnRequest{Compare: slices.Concat(held, txn.Compare), Success: txn.Success, Failure: []*pb.RequestOp{otherwise}}, nil
}

// withOutcomeOfBranch corrects the outcome of a Txn whose compares include fences. If one of those is false, neither
// branch runs.
func withOutcomeOfBranch(txn *pb.TxnRequest, err *Error) *Error {
	if succeeded, known := err.Succeeded(); err.Outcome != Applied || !known || succeeded {
		return err
	}
	if anyOp(&pb.TxnRequest{Failure: txn.Failure}, isWrite) {
		return err.withOutcome(Unknown)
	}
	return err.withOutcome(NotApplied)
}

// executeFenced sends a transaction across clusters. It cannot compare lock keys, which have leases, so it can carry
// only one fence. A released lock is left for the coordinator to refuse, because a repeat must learn the outcome of the
// first call.
func (c *Client) executeFenced(ctx context.Context, s safety, rpc *call, all fences) *Error {
	if len(all) > 1 {
		return notApplied(ErrInvalidArgument, "a transaction across clusters can carry one fence, but is inside the locks %s: "+
			"use one lock, or choose one with client.WithoutFence().WithFence(lock.Fence())", all.lockNames())
	}
	if err := c.requireSameCluster(ctx, all); err != nil {
		return err
	}
	// Members reject a replication policy here, which is better than ignoring it.
	rpc.headers = writeHeaders(ctx, all)
	err := c.send(ctx, s, rpc)
	all.reportIfRejected(ctx, err)
	return err
}
