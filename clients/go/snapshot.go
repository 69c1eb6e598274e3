package quorate

import (
	"hash/maphash"
	"iter"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Snapshot is the contents of a [Cache] at one revision. It never changes, and is safe for concurrent use.
// Callers must not modify the key-value pairs, which later snapshots share.
type Snapshot struct {
	root     *treeNode
	size     int
	revision int64
	history  history
	origin   *cacheLoad
	// edition increases with each change of the contents and each reload, but not with the revision alone.
	edition uint64
}

// Revision returns the revision at which the cluster had exactly these contents.
func (s *Snapshot) Revision() int64 { return s.revision }

// Len returns the number of keys.
func (s *Snapshot) Len() int { return s.size }

// Get returns nil if the key does not exist. key includes the cache's prefix.
func (s *Snapshot) Get(key string) *mvccpb.KeyValue {
	for n := s.root; n != nil; {
		switch {
		case key < string(n.kv.Key):
			n = n.left
		case key > string(n.kv.Key):
			n = n.right
		default:
			return n.kv
		}
	}
	return nil
}

// All yields the keys in order.
func (s *Snapshot) All() iter.Seq[*mvccpb.KeyValue] {
	return func(yield func(*mvccpb.KeyValue) bool) { s.root.walk(yield) }
}

// precedes reports whether a cluster can have reached the given history and revision from this snapshot.
func (s *Snapshot) precedes(h history, revision int64) bool {
	return s.history == h && s.revision <= revision
}

// apply changes a snapshot that is not published yet.
func (s *Snapshot) apply(event *clientv3.Event) {
	key := string(event.Kv.Key)
	if s.Get(key) != nil {
		s.size--
	}
	before, after := s.root.split(key)
	if event.Type == clientv3.EventTypePut {
		before = joinTrees(before, &treeNode{kv: event.Kv, priority: maphash.Bytes(prioritySeed, event.Kv.Key)})
		s.size++
	}
	s.root = joinTrees(before, after)
}

var prioritySeed = maphash.MakeSeed()

// treeNode is a node of an immutable treap: a search tree by key, balanced by being a heap by a random priority.
// A change copies only the nodes on one path, so a new snapshot costs logarithmic time.
type treeNode struct {
	kv          *mvccpb.KeyValue
	priority    uint64
	left, right *treeNode
}

// split returns the trees of the keys before and after key. Neither contains key itself.
func (n *treeNode) split(key string) (before, after *treeNode) {
	switch {
	case n == nil:
		return nil, nil
	case key < string(n.kv.Key):
		before, after = n.left.split(key)
		return before, &treeNode{n.kv, n.priority, after, n.right}
	case key > string(n.kv.Key):
		before, after = n.right.split(key)
		return &treeNode{n.kv, n.priority, n.left, before}, after
	default:
		return n.left, n.right
	}
}

// joinTrees requires all keys of before to precede those of after.
func joinTrees(before, after *treeNode) *treeNode {
	switch {
	case before == nil:
		return after
	case after == nil:
		return before
	case before.priority > after.priority:
		return &treeNode{before.kv, before.priority, before.left, joinTrees(before.right, after)}
	default:
		return &treeNode{after.kv, after.priority, joinTrees(before, after.left), after.right}
	}
}

func (n *treeNode) walk(yield func(*mvccpb.KeyValue) bool) bool {
	return n == nil || (n.left.walk(yield) && yield(n.kv) && n.right.walk(yield))
}
