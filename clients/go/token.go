package quorate

import (
	"cmp"
	"strconv"
	"strings"
	"sync"
)

// SessionToken covers everything this client has read or written. It is empty before the first call.
func (c *Client) SessionToken() string {
	c.seen.mu.Lock()
	defer c.seen.mu.Unlock()
	return c.seen.text
}

// AdvanceSession makes later reads include everything that another client's token covers.
func (c *Client) AdvanceSession(token string) error {
	if token != "" && !c.seen.advance(token) {
		return notApplied(ErrInvalidArgument, "invalid session token %q: pass the result of SessionToken", token)
	}
	return nil
}

// tokenTracker keeps the newest session token.
type tokenTracker struct {
	mu      sync.Mutex
	text    string
	history history
	index   uint64
}

func parseToken(text string) (h history, index uint64, ok bool) {
	head, rest, _ := strings.Cut(text, ".")
	middle, tail, _ := strings.Cut(rest, ".")
	cluster, err1 := strconv.ParseUint(head, 16, 64)
	incarnation, err2 := strconv.ParseUint(middle, 10, 64)
	index, err3 := strconv.ParseUint(tail, 10, 64)
	return history{cluster, incarnation}, index, cmp.Or(err1, err2, err3) == nil
}

// advance returns false if text is not a token.
func (t *tokenTracker) advance(text string) bool {
	h, index, ok := parseToken(text)
	if !ok {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	isNewer := cmp.Or(cmp.Compare(h.incarnation, t.history.incarnation), cmp.Compare(index, t.index)) > 0
	if t.text == "" || h.cluster != t.history.cluster || isNewer {
		t.text, t.history, t.index = text, h, index
	}
	return true
}

func (t *tokenTracker) forget(text string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.text == text {
		t.text = ""
	}
}
