package quorate

import (
	"cmp"
	"strings"
)

// Scope is a view of a client whose writes carry a fence, an idempotency key, or both. It shares the client's
// connection and needs no closing.
type Scope struct {
	KV
	scoped
}

// scoped has the methods that [Client], [Lock] and [Scope] share.
type scoped struct{ channel channel }

func newScope(c channel) *Scope { return &Scope{newKV(c), scoped{c}} }

// WithFence returns a view whose writes are applied only while a lock is held, typically by another process. fence is
// the result of [Lock.Fence], or several of them separated by commas, outermost first. The view's other fences and
// those of the caller's scope still apply. If it is empty or malformed, writes fail with ErrInvalidArgument.
func (s scoped) WithFence(fence string) *Scope {
	c := s.channel
	c.fences = new(c.ownFences().plus(splitFences(fence)...))
	if strings.TrimSpace(fence) == "" {
		c.invalid = cmp.Or(c.invalid, notApplied(ErrInvalidArgument, "the fence is empty: pass the result of Lock.Fence"))
	}
	return newScope(c)
}

// WithoutFence returns a view whose writes are not fenced, either by $QUORATE_FENCE or by the scope of a lock.
func (s scoped) WithoutFence() *Scope {
	c := s.channel
	c.fences = nil
	c.ignoresScope = true
	return newScope(c)
}
