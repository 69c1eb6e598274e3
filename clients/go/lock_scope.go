package quorate

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// minReleaseTime is the time allowed for a release after the check before it has timed out.
const minReleaseTime = time.Second

type lockScopeKey struct{}

// lockScope holds the fences of the calls of [Lock.Run] that enclose the caller.
type lockScope struct {
	fences fences
	// ignoresGoroutine is set by WithoutFence. The fences of the calling goroutine then do not apply.
	ignoresGoroutine bool
}

// goroutineScopes holds the fences of each goroutine that is inside [Lock.Run]. They protect a function that writes with
// another context than the one that it was given.
var goroutineScopes struct {
	count atomic.Int64 // Lets a process without scopes skip the lookup, which formats a stack trace.
	byID  sync.Map
}

// WithoutFence returns a context that is outside the scopes of all enclosing locks. It still ends when ctx does; to
// prevent that, use [context.WithoutCancel]. A [Lock] and a view from [Client.WithFence] keep their own fences, and
// $QUORATE_FENCE still applies.
func WithoutFence(ctx context.Context) context.Context {
	return context.WithValue(ctx, lockScopeKey{}, lockScope{ignoresGoroutine: true})
}

// scopeOf returns the scope of ctx, combined with that of the calling goroutine.
func scopeOf(ctx context.Context) lockScope {
	scope, _ := ctx.Value(lockScopeKey{}).(lockScope)
	if scope.ignoresGoroutine || goroutineScopes.count.Load() == 0 {
		return scope
	}
	if own, ok := goroutineScopes.byID.Load(goroutineID()); ok {
		scope.fences = scope.fences.plus(own.(fences)...)
	}
	return scope
}

// goroutineID returns the start of the stack trace, such as "goroutine 7". Go has no other way to identify a goroutine.
func goroutineID() string {
	var trace [64]byte
	words := strings.SplitN(string(trace[:runtime.Stack(trace[:], false)]), " ", 3)
	return words[0] + " " + words[1]
}

// enterGoroutineScope adds fences to the writes of the calling goroutine, until leave is called.
func enterGoroutineScope(added fences) (leave func()) {
	id := goroutineID()
	stored, isNested := goroutineScopes.byID.Load(id)
	outer, _ := stored.(fences)
	goroutineScopes.byID.Store(id, outer.plus(added...))
	goroutineScopes.count.Add(1)
	return func() {
		goroutineScopes.count.Add(-1)
		if isNested {
			goroutineScopes.byID.Store(id, outer)
		} else {
			goroutineScopes.byID.Delete(id)
		}
	}
}

// Run calls work in the lock's scope, releases the lock, and returns work's error.
//
// In the scope, the writes of every client carry the lock's fence. The scope consists of the goroutine that calls work,
// and of every call that uses the context that work receives. That context ends when the lock may be lost.
//
// If the lock was lost, the error matches both ErrLockLost and work's error. Writes before the loss remain.
func (l *Lock) Run(ctx context.Context, work func(context.Context) error) (err error) {
	scope := scopeOf(ctx)
	l.fence.holder.enclosing.Store(new(scope.fences))
	scope.fences = scope.fences.plus(l.fence)
	ctx, cancel := l.lease.bind(context.WithValue(ctx, lockScopeKey{}, scope))
	defer func() { err = l.endScope(cancel, err) }()
	defer enterGoroutineScope(scope.fences)()
	return work(ctx)
}

// endScope releases the lock, and returns the result of a scope whose function has returned workErr.
func (l *Lock) endScope(cancel context.CancelCauseFunc, workErr error) error {
	wasReleased := l.fence.holder.isReleased.Swap(true)
	cancel(errReleased(l.fence))
	isLost := l.fence.holder.wasLost.Load()
	if !wasReleased {
		isLost = l.checkAndRelease()
	}
	if !isLost || errors.Is(workErr, ErrLockLost) {
		return workErr
	}
	lost := notApplied(ErrLockLost, "the lock %q was lost before its scope ended: acquire it again and reread your data; "+
		"earlier writes of the scope remain", l.fence.lockName()).withOutcome(Unknown)
	if workErr != nil {
		lost.Message += "; the function returned: " + workErr.Error()
		lost.cause = workErr
	}
	return lost
}

// checkAndRelease releases the lock, and reports whether it was lost before that.
func (l *Lock) checkAndRelease() (wasLost bool) {
	client := l.channel.Client
	deadline := time.Now().Add(min(l.lease.ttl, client.conn.config.Timeout))
	wasLost = l.isLost(deadline)
	ctx, cancel := context.WithTimeout(context.Background(), max(time.Until(deadline), minReleaseTime))
	defer cancel()
	if err := client.revoke(ctx, l.lease); err != nil && !client.closing.Load() {
		client.log().Warn("could not release a lock, which expires after its TTL", "lock", l.fence.lockName(), "error", err)
	}
	return wasLost
}

// isLost reports whether the lease may have ended, or a member confirms that the lock's key is gone or was restored.
func (l *Lock) isLost(deadline time.Time) bool {
	if l.lease.mayHaveEnded() {
		return true
	}
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	response, tokenText, err := l.channel.readLockKey(ctx, l.fence)
	if err != nil {
		return false // The lease was valid when the scope ended.
	}
	parts, _ := l.fence.parse() // readLockKey has parsed it.
	token, _ := parseToken(tokenText)
	return token.incarnation != parts.incarnation || len(response.Kvs) == 0 || response.Kvs[0].CreateRevision != parts.token
}
