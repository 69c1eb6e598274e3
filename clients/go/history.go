package quorate

import "context"

// history identifies a sequence of revisions. Revisions of different histories cannot be compared: a restore raises the
// incarnation, and the tokens of a re-created cluster name another cluster.
type history struct{ cluster, incarnation uint64 }

type historyKey struct{}

// recordHistory makes a read that uses the returned context store the history that served it.
func recordHistory(ctx context.Context, into *history) context.Context {
	return context.WithValue(ctx, historyKey{}, into)
}

func noteHistory(ctx context.Context, token string) {
	if into, ok := ctx.Value(historyKey{}).(*history); ok {
		parsed, _ := parseToken(token) // etcd sends no token, which leaves the zero value.
		*into = parsed.history
	}
}
