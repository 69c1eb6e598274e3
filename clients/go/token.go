package quorate

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// SessionToken covers everything this client has read or written. It is empty before the first call. After
// [Client.AdvanceSession] with a token of another cluster, it is that token until the next read or write has succeeded.
func (c *Client) SessionToken() string {
	if seen := c.seen.load(); len(seen) > 0 {
		return seen[0].text
	}
	return ""
}

// AdvanceSession makes later reads include everything that another client's token covers. It ignores whitespace around
// the token. An empty token covers nothing.
func (c *Client) AdvanceSession(token string) error {
	token = strings.TrimSpace(token)
	if parsed, ok := parseToken(token); ok {
		c.seen.update(func(seen tokens) tokens { return seen.merge(parsed, 0) })
	} else if token != "" {
		return notApplied(ErrInvalidArgument, "invalid session token %q: pass the result of SessionToken", token)
	}
	return nil
}

type sessionToken struct {
	text string
	history
	index uint64
}

func parseToken(text string) (sessionToken, bool) {
	head, rest, _ := strings.Cut(text, ".")
	middle, tail, _ := strings.Cut(rest, ".")
	cluster, err1 := strconv.ParseUint(head, 16, 64)
	incarnation, err2 := strconv.ParseUint(middle, 10, 64)
	index, err3 := strconv.ParseUint(tail, 10, 64)
	return sessionToken{text, history{cluster, incarnation}, index}, cmp.Or(err1, err2, err3) == nil
}

// tokens holds the newest token of each cluster, and is never modified. Tokens of two clusters, such as a primary and
// its replica, cannot be ordered, so each is kept until a response is known to include it.
type tokens []sessionToken

func (t tokens) merge(token sessionToken, positionIfNew int) tokens {
	at := slices.IndexFunc(t, func(kept sessionToken) bool { return kept.cluster == token.cluster })
	if at < 0 {
		return slices.Insert(slices.Clone(t), positionIfNew, token)
	}
	if cmp.Or(cmp.Compare(token.incarnation, t[at].incarnation), cmp.Compare(token.index, t[at].index)) > 0 {
		return slices.Replace(slices.Clone(t), at, at+1, token)
	}
	return t
}

// record adds the token of a response that includes everything in included. It ignores a response without a token.
func (t tokens) record(text string, included tokens) tokens {
	token, ok := parseToken(text)
	if !ok {
		return t
	}
	t = t.without(func(kept sessionToken) bool { return kept.cluster != token.cluster && slices.Contains(included, kept) })
	return t.merge(token, len(t))
}

func (t tokens) without(isDropped func(sessionToken) bool) tokens {
	if !slices.ContainsFunc(t, isDropped) {
		return t
	}
	return slices.DeleteFunc(slices.Clone(t), isDropped)
}

// tokenTracker shares the tokens of a client between its calls.
type tokenTracker struct {
	mu   sync.Mutex
	seen tokens
}

func (t *tokenTracker) load() tokens {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.seen
}

func (t *tokenTracker) update(change func(tokens) tokens) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.seen = change(t.seen)
}
