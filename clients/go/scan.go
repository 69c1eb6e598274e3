package quorate

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Scanner reads a range in pages, all at one revision. It is not safe for concurrent use.
type Scanner struct {
	ctx      context.Context
	kv       clientv3.KV
	key      string
	pageSize int
	options  []clientv3.OpOption
	revision int64
	history  history
}

// Scan returns a scanner for the keys that Get would return. It requests pageSize keys at a time, as they are consumed.
// It takes etcd's options for the range, the revision, filters and keys without values, but not for sorting, limits
// or counts.
func (kv KV) Scan(ctx context.Context, key string, pageSize int, options ...clientv3.OpOption) *Scanner {
	return &Scanner{ctx: ctx, kv: kv.KV, key: key, pageSize: pageSize, options: slices.Clip(options)}
}

// Revision returns the revision of the scan, or 0 before the first page is read. A watch from the next revision reports
// every later change.
func (s *Scanner) Revision() int64 { return s.revision }

// All yields the keys in order. An error is the last element: ErrCompacted or ErrRestored if the revision became
// unavailable during the scan. A second loop reads the range again at the same revision.
func (s *Scanner) All() iter.Seq2[*mvccpb.KeyValue, error] {
	return func(yield func(*mvccpb.KeyValue, error) bool) {
		for from := []byte(nil); ; {
			page, err := s.page(from)
			if err != nil {
				yield(nil, err)
				return
			}
			if page.More && len(page.Kvs) > 0 {
				from = slices.Concat(page.Kvs[len(page.Kvs)-1].Key, []byte{0})
			}
			for _, kv := range page.Kvs {
				if !yield(kv, nil) {
					return
				}
			}
			if !page.More || len(page.Kvs) == 0 {
				return
			}
		}
	}
}

// page reads the page that begins at from, or the first page if from is nil.
func (s *Scanner) page(from []byte) (*clientv3.GetResponse, error) {
	requested := clientv3.OpGet(s.key, s.options...)
	if s.pageSize < 1 {
		return nil, notApplied(ErrInvalidArgument, "the page size is %d: set one or more", s.pageSize)
	}
	if requested.IsSortSet() || requested.Limit() != 0 || requested.IsCountOnly() {
		return nil, notApplied(ErrInvalidArgument, "a scan returns all keys in key order: remove the sort, limit or count option")
	}
	revision := cmp.Or(s.revision, max(requested.Rev(), 0))
	op := clientv3.OpGet(s.key, append(s.options, clientv3.WithLimit(int64(s.pageSize)), clientv3.WithRev(revision))...)
	if from != nil {
		op.WithKeyBytes(from)
	}
	var served history
	response, err := s.kv.Do(recordHistory(s.ctx, &served), op)
	if err != nil {
		return nil, err
	}
	if s.revision != 0 && served != s.history {
		return nil, notApplied(ErrRestored, "the cluster was restored or replaced during the scan: scan again")
	}
	// The header of a later page has the newest revision, not the revision that was read.
	s.revision, s.history = cmp.Or(revision, response.Get().Header.Revision), served
	return response.Get(), nil
}
