//! A persistent B+ tree that maps keys to their versions, and tracks the key count and size of each subtree.
//!
//! A clone shares every node, and a change copies only the shared nodes on its path. The tree differs from a standard
//! ordered map in two ways:
//!
//! - Each branch stores the number of live keys and the bytes below each child, so measuring a range takes O(log n).
//!   Every page of a paginated list needs the count, and usage reports and prefix quotas need the bytes.
//! - Each node stores, for each key, the eight bytes after the node's common prefix. A search compares these integers
//!   and dereferences only one or two keys, each of which costs a cache miss.
//!
//! A node that is less than a quarter full is merged with a neighbor if their entries fit in one node. Stricter
//! balancing is unnecessary, because only splits increase the depth.

mod prefetch;

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use imbl::Vector;

use super::key_usage::KeyUsage;
use crate::model::version::KeyValue;

/// The maximum number of entries per leaf. Changing a leaf that is shared with a clone of the tree copies all of its
/// entries.
const LEAF_MAX: usize = 32;
/// Maximum children per branch.
const BRANCH_MAX: usize = 64;
/// The number of entries per leaf in a bulk load. The leaves are nearly full, but have enough free space that the first
/// insertion does not cause a split.
const LEAF_BUILT: usize = 28;
/// Children per branch in a bulk load.
const BRANCH_BUILT: usize = 56;

/// The number of items by which the arrays of a node grow. Doubling would leave up to half of the tree's memory unused.
const GROWTH_STEP: usize = 4;

/// The number of a key's most recently replaced versions that are kept in a plain array. At this size, copying the
/// array on each write takes less time and memory than copying one node of a persistent vector.
const RECENT_MAX: usize = 16;

/// A key with all its retained versions.
///
/// # Invariants
/// - `older` ascends by revision, below `newest`; it is `None` rather than empty.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyVersions<'a> {
    pub newest: &'a KeyValue,
    older: Option<&'a OlderVersions>,
}

/// The replaced versions of a key, oldest first.
///
/// # Invariants
/// - `long_ago` is `None` rather than empty, and its versions are older than those in `recent`.
/// - `bytes` is the size of all these versions.
#[derive(Clone, Default, Debug)]
struct OlderVersions {
    long_ago: Option<Arc<Vector<KeyValue>>>,
    recent: Vec<KeyValue>,
    bytes: u64,
}

impl OlderVersions {
    fn of(mut versions: Vec<KeyValue>) -> OlderVersions {
        let bytes = versions.iter().map(|version| version.size_bytes()).sum();
        let recent = versions.split_off(versions.len().saturating_sub(RECENT_MAX));
        OlderVersions { long_ago: (!versions.is_empty()).then(|| Arc::new(versions.into())), recent, bytes }
    }

    fn long_ago_len(&self) -> usize {
        self.long_ago.as_ref().map_or(0, |versions| versions.len())
    }

    fn len(&self) -> usize {
        self.long_ago_len() + self.recent.len()
    }

    fn get(&self, at: usize) -> Option<&KeyValue> {
        match at.checked_sub(self.long_ago_len()) {
            Some(at) => self.recent.get(at),
            None => self.long_ago.as_ref()?.get(at),
        }
    }

    fn iter(&self) -> impl Iterator<Item = &KeyValue> {
        self.long_ago.iter().flat_map(|versions| versions.iter()).chain(&self.recent)
    }

    fn push(&mut self, version: KeyValue) {
        if self.recent.len() == RECENT_MAX {
            Arc::make_mut(self.long_ago.get_or_insert_default()).extend(self.recent.drain(..));
        }
        self.bytes += version.size_bytes();
        self.recent.push(version);
    }

    /// Returns the size of the removed version.
    fn pop_oldest(&mut self) -> u64 {
        let from_long_ago = self.long_ago.as_mut().and_then(|versions| Arc::make_mut(versions).pop_front());
        let freed = from_long_ago.unwrap_or_else(|| self.recent.remove(0)).size_bytes();
        self.long_ago.take_if(|versions| versions.is_empty());
        self.bytes -= freed;
        freed
    }
}

impl<'a> KeyVersions<'a> {
    fn usage(self) -> KeyUsage {
        KeyUsage::of_newest(self.newest) + KeyUsage::of_history(self.older.map_or(0, |older| older.bytes))
    }

    /// The newest version at or before `revision`.
    pub fn at(self, revision: i64) -> Option<&'a KeyValue> {
        if self.newest.mod_revision() <= revision {
            return Some(self.newest);
        }
        let older = self.older?;
        let (mut low, mut high) = (0, older.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            let is_seen = older.get(middle).is_some_and(|version| version.mod_revision() <= revision);
            if is_seen { low = middle + 1 } else { high = middle }
        }
        older.get(low.checked_sub(1)?)
    }

    /// Returns the key's oldest retained version if it has been replaced, or `None` if the key has only one version.
    pub fn oldest_replaced(self) -> Option<&'a KeyValue> {
        self.older?.get(0)
    }

    /// All retained versions of the key, oldest first.
    pub fn versions(self) -> impl Iterator<Item = &'a KeyValue> {
        self.older.into_iter().flat_map(OlderVersions::iter).chain(std::iter::once(self.newest))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct KeyTree {
    root: Arc<TreeNode>,
}

#[derive(Clone, Debug)]
enum TreeNode {
    Leaf(Leaf),
    Branch(Branch),
}

/// # Invariants
/// - `newest` holds the newest version of each key, in key order.
/// - `older[i]` holds the replaced versions of key `i`. The array ends with the last key that has any, so a leaf
///   without history does not allocate it.
#[derive(Clone, Default, Debug)]
struct Leaf {
    heads: Heads,
    newest: Vec<KeyValue>,
    older: Vec<Option<Arc<OlderVersions>>>,
}

/// # Invariants
/// - `lowest[i]` is at or below every key of child `i` and above every key of child `i - 1`.
/// - `sums[i]` is the usage of all keys in child `i`.
#[derive(Clone, Debug)]
struct Branch {
    lowest: Arc<Lowest>,
    children: Vec<Arc<TreeNode>>,
    sums: Vec<KeyUsage>,
}

/// The lower bounds of a branch's children. Copies of the branch share this list, because most changes do not modify
/// the bounds.
#[derive(Clone, Default, Debug)]
struct Lowest {
    heads: Heads,
    keys: Vec<Bytes>,
}

/// Speeds up the binary search in a node. For each key, it stores the eight bytes that follow the common prefix of the
/// node's keys.
///
/// # Invariants
/// - All keys begin with the same `shared` bytes.
/// - `heads[i]` is [`head`] of key `i` without those shared bytes.
#[derive(Clone, Default, Debug)]
struct Heads {
    shared: usize,
    heads: Vec<u64>,
}

/// The first eight bytes of a key as an integer with the same sort order. Shorter keys are padded with zeros, so equal
/// results do not imply equal keys.
fn head(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(bytes) => u64::from_be_bytes(*bytes),
        // Copying a slice of variable length would call a function, and delay the load of the result.
        None => key.iter().zip((1..8).rev()).fold(0, |head, (byte, place)| head | u64::from(*byte) << (8 * place)),
    }
}

/// Inserts an item into an array of a node, which grows by [`GROWTH_STEP`] if it is full.
fn insert_tightly<T>(items: &mut Vec<T>, at: usize, item: T) {
    if items.len() == items.capacity() {
        items.reserve_exact(GROWTH_STEP);
    }
    items.insert(at, item);
}

/// Splits an array of a node at `at`, and releases the capacity that the lower part no longer needs.
fn split_tightly<T>(items: &mut Vec<T>, at: usize) -> Vec<T> {
    let upper = items.split_off(at.min(items.len()));
    items.shrink_to_fit();
    upper
}

fn shared_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

impl Heads {
    fn of<'a>(len: usize, key_at: impl Fn(usize) -> &'a [u8]) -> Heads {
        if len == 0 {
            return Heads::default();
        }
        let shared = shared_len(key_at(0), key_at(len - 1));
        Heads { shared, heads: (0..len).map(|at| head(&key_at(at)[shared..])).collect() }
    }

    /// Returns the position of `key`, or its insertion point as `Err`.
    fn search<'a>(&self, key: &[u8], key_at: impl Fn(usize) -> &'a [u8]) -> Result<usize, usize> {
        if self.heads.is_empty() {
            return Err(0);
        }
        let common = self.shared.min(key.len());
        match key[..common].cmp(&key_at(0)[..common]) {
            std::cmp::Ordering::Less => return Err(0),
            std::cmp::Ordering::Greater => return Err(self.heads.len()),
            std::cmp::Ordering::Equal if common < self.shared => return Err(0),
            std::cmp::Ordering::Equal => {}
        }
        self.search_heads(key, key_at)
    }

    /// Returns the position of `key` if it is present. The function skips the check of the node's common prefix,
    /// because a key without that prefix cannot equal any stored key.
    fn find<'a>(&self, key: &[u8], key_at: impl Fn(usize) -> &'a [u8]) -> Option<usize> {
        if key.len() < self.shared { None } else { self.search_heads(key, key_at).ok() }
    }

    /// Like [`Heads::search`], for a key that is known to begin with the node's common prefix.
    fn search_heads<'a>(&self, key: &[u8], key_at: impl Fn(usize) -> &'a [u8]) -> Result<usize, usize> {
        let wanted = head(&key[self.shared..]);
        let mut low = self.heads.partition_point(|head| *head < wanted);
        let mut high = low + self.heads[low..].iter().take_while(|head| **head == wanted).count();
        while low < high {
            let middle = usize::midpoint(low, high);
            match key_at(middle).cmp(key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
                std::cmp::Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    /// Inserts the head of `key` (the eight bytes after the node's common prefix) at `at`. Returns false and changes
    /// nothing if the key lacks that prefix.
    fn insert(&mut self, at: usize, key: &[u8], other: &[u8]) -> bool {
        let fits = key.len() >= self.shared && key[..self.shared] == other[..self.shared];
        if fits {
            insert_tightly(&mut self.heads, at, head(&key[self.shared..]));
        }
        fits
    }
}

impl Leaf {
    fn of(newest: Vec<KeyValue>, older: Vec<Option<Arc<OlderVersions>>>) -> Leaf {
        let mut leaf = Leaf { heads: Heads::default(), newest, older };
        leaf.rebuild_search_index();
        leaf.trim_older();
        leaf
    }

    /// Recomputes the leaf's search index: the common prefix of its keys, and the next eight bytes of each key.
    fn rebuild_search_index(&mut self) {
        self.heads = Heads::of(self.newest.len(), |at| self.newest[at].key());
    }

    /// Removes the trailing `None` elements from `older`. These belong to keys that have no replaced versions.
    fn trim_older(&mut self) {
        let len = self.older.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
        self.older.truncate(len);
        if len == 0 {
            self.older.shrink_to_fit();
        }
    }

    fn entry(&self, at: usize) -> KeyVersions<'_> {
        KeyVersions { newest: &self.newest[at], older: self.older.get(at).and_then(|older| older.as_deref()) }
    }

    /// The number of live keys and the bytes that the first `count` entries of the leaf contribute.
    fn usage_of_first(&self, count: usize) -> KeyUsage {
        (0..count).map(|at| self.entry(at).usage()).sum()
    }

    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        // Finding a key that exists does not need the first key of the leaf, which is rarely in the processor's cache.
        let key_at = |at: usize| self.newest[at].key();
        self.heads.find(key, key_at).map_or_else(|| self.heads.search(key, key_at), Ok)
    }

    /// Inserts the first version of a key.
    fn insert(&mut self, at: usize, version: KeyValue) {
        let fits = match self.newest.first() {
            Some(other) => self.heads.insert(at, version.key(), other.key()),
            None => false,
        };
        insert_tightly(&mut self.newest, at, version);
        if at < self.older.len() {
            insert_tightly(&mut self.older, at, None);
        }
        if !fits {
            self.rebuild_search_index();
        }
    }

    /// Makes `version` the newest version of key `at`.
    fn replace(&mut self, at: usize, version: KeyValue) {
        let replaced = std::mem::replace(&mut self.newest[at], version);
        if self.older.len() <= at {
            self.older.reserve_exact(self.newest.len() - self.older.len());
            self.older.resize(at + 1, None);
        }
        match &mut self.older[at] {
            Some(older) => Arc::make_mut(older).push(replaced),
            None => self.older[at] = Some(Arc::new(OlderVersions::of(vec![replaced]))),
        }
    }

    /// Removes the oldest version of key `at` and returns its size.
    fn forget_oldest(&mut self, at: usize) -> u64 {
        let older = self.older.get_mut(at).and_then(Option::as_mut).expect("the key has a replaced version");
        let freed = Arc::make_mut(older).pop_oldest();
        if older.len() == 0 {
            self.older[at] = None;
            self.trim_older();
        }
        freed
    }

    /// Removes the key at position `at`, and returns the key count and size that it contributed.
    fn remove(&mut self, at: usize) -> KeyUsage {
        let usage = self.entry(at).usage();
        self.heads.heads.remove(at);
        assert!(self.newest.remove(at).is_tombstone(), "the newest version of a removed key is a tombstone");
        if at < self.older.len() {
            self.older.remove(at);
            self.trim_older();
        }
        usage
    }

    /// Moves the keys from `point` on into a new leaf.
    fn split(&mut self, point: usize) -> Leaf {
        let upper = Leaf::of(split_tightly(&mut self.newest, point), split_tightly(&mut self.older, point));
        self.rebuild_search_index();
        self.trim_older();
        upper
    }

    fn merge(left: &Leaf, right: &Leaf) -> Leaf {
        let mut older = left.older.clone();
        older.resize(left.newest.len(), None);
        Leaf::of([&left.newest[..], &right.newest[..]].concat(), [&older[..], &right.older[..]].concat())
    }
}

impl Branch {
    fn of(keys: Vec<Bytes>, children: Vec<Arc<TreeNode>>, sums: Vec<KeyUsage>) -> Branch {
        Branch { lowest: Arc::new(Lowest::of(keys)), children, sums }
    }

    /// The index of the child that has `key` or would receive it.
    fn child_of(&self, key: &[u8]) -> usize {
        match self.lowest.heads.search(key, |at| &self.lowest.keys[at]) {
            Ok(at) => at,
            Err(at) => at.saturating_sub(1),
        }
    }

    /// Changes the lower key bounds of the children. The children themselves stay unchanged.
    fn edit_lowest(&mut self, edit: impl FnOnce(&mut Vec<Bytes>)) {
        let mut keys = self.lowest.keys.clone();
        edit(&mut keys);
        self.lowest = Arc::new(Lowest::of(keys));
    }

    fn drop_child(&mut self, at: usize) {
        self.children.remove(at);
        self.sums.remove(at);
        self.edit_lowest(|keys| drop(keys.remove(at)));
    }

    /// Merges child `at` with a neighbor if the child is small and their entries fit in one node. It is called after
    /// the child has lost an entry.
    fn maybe_merge(&mut self, at: usize) {
        let small = self.children[at].len() * 4 < self.children[at].max();
        if !small || self.children.len() < 2 {
            return;
        }
        let left = if at + 1 < self.children.len() { at } else { at - 1 };
        let (a, b) = (&self.children[left], &self.children[left + 1]);
        if (a.len() + b.len()) * 4 > a.max() * 3 {
            return;
        }
        let merged = TreeNode::merge(a, b);
        self.sums[left] = self.sums[left] + self.sums[left + 1];
        self.children[left] = Arc::new(merged);
        self.drop_child(left + 1);
    }
}

impl Lowest {
    fn of(mut keys: Vec<Bytes>) -> Lowest {
        keys.shrink_to_fit();
        Lowest { heads: Heads::of(keys.len(), |at| &keys[at]), keys }
    }
}

/// The effect of an insertion on a subtree.
struct Inserted {
    /// `before` and `after` are the key count and size that the key contributed before and after the insertion.
    before: KeyUsage,
    after: KeyUsage,
    /// The new right sibling and its lowest key, if the node had to split.
    split: Option<(Bytes, Arc<TreeNode>)>,
}

impl TreeNode {
    fn len(&self) -> usize {
        match self {
            TreeNode::Leaf(leaf) => leaf.newest.len(),
            TreeNode::Branch(branch) => branch.children.len(),
        }
    }

    fn max(&self) -> usize {
        match self {
            TreeNode::Leaf(_) => LEAF_MAX,
            TreeNode::Branch(_) => BRANCH_MAX,
        }
    }

    fn usage(&self) -> KeyUsage {
        match self {
            TreeNode::Leaf(leaf) => leaf.usage_of_first(leaf.newest.len()),
            TreeNode::Branch(branch) => branch.sums.iter().copied().sum(),
        }
    }

    /// Merges two adjacent nodes.
    fn merge(left: &TreeNode, right: &TreeNode) -> TreeNode {
        match (left, right) {
            (TreeNode::Leaf(a), TreeNode::Leaf(b)) => TreeNode::Leaf(Leaf::merge(a, b)),
            (TreeNode::Branch(a), TreeNode::Branch(b)) => {
                let keys = [&a.lowest.keys[..], &b.lowest.keys[..]].concat();
                let children = [&a.children[..], &b.children[..]].concat();
                TreeNode::Branch(Branch::of(keys, children, [&a.sums[..], &b.sums[..]].concat()))
            }
            (TreeNode::Leaf(_), TreeNode::Branch(_)) | (TreeNode::Branch(_), TreeNode::Leaf(_)) => {
                unreachable!("neighbours are equally deep")
            }
        }
    }

    fn insert(self: &mut Arc<TreeNode>, version: KeyValue) -> Inserted {
        match Arc::make_mut(self) {
            TreeNode::Leaf(leaf) => leaf.insert_version(version),
            TreeNode::Branch(branch) => branch.insert_version(version),
        }
    }

    /// Removes `key` from the subtree, and returns the key count and size that it contributed.
    fn remove(self: &mut Arc<TreeNode>, key: &[u8]) -> Option<KeyUsage> {
        match Arc::make_mut(self) {
            TreeNode::Leaf(leaf) => leaf.search(key).ok().map(|at| leaf.remove(at)),
            TreeNode::Branch(branch) => {
                let at = branch.child_of(key);
                let removed = branch.children[at].remove(key)?;
                branch.sums[at] -= removed;
                if branch.children[at].len() == 0 {
                    branch.drop_child(at);
                } else {
                    branch.maybe_merge(at);
                }
                Some(removed)
            }
        }
    }

    /// Returns the size of the removed version.
    fn forget_oldest(self: &mut Arc<TreeNode>, key: &[u8]) -> u64 {
        match Arc::make_mut(self) {
            TreeNode::Leaf(leaf) => {
                let at = leaf.search(key).expect("the key has an entry");
                leaf.forget_oldest(at)
            }
            TreeNode::Branch(branch) => {
                let at = branch.child_of(key);
                let freed = branch.children[at].forget_oldest(key);
                branch.sums[at].history_bytes -= freed;
                freed
            }
        }
    }
}

impl Leaf {
    fn insert_version(&mut self, version: KeyValue) -> Inserted {
        let at = match self.search(version.key()) {
            Ok(at) => {
                let before = self.entry(at).usage();
                self.replace(at, version);
                return Inserted { before, after: self.entry(at).usage(), split: None };
            }
            Err(at) => at,
        };
        let after = KeyUsage::of_newest(&version);
        self.insert(at, version);
        let split = (self.newest.len() > LEAF_MAX).then(|| {
            let upper = self.split(split_point(self.newest.len(), at));
            (upper.newest[0].copy_key(), Arc::new(TreeNode::Leaf(upper)))
        });
        Inserted { before: KeyUsage::default(), after, split }
    }
}

impl Branch {
    fn insert_version(&mut self, version: KeyValue) -> Inserted {
        let at = self.child_of(version.key());
        // Any other child is chosen only for a key at or above its lower bound.
        if at == 0 && version.key() < &self.lowest.keys[at][..] {
            let lowest = version.copy_key();
            self.edit_lowest(|keys| keys[at] = lowest);
        }
        let mut inserted = self.children[at].insert(version);
        self.sums[at] = self.sums[at] + inserted.after - inserted.before;
        if let Some((lowest, upper)) = inserted.split.take() {
            let moved = upper.usage();
            self.sums[at] -= moved;
            insert_tightly(&mut self.sums, at + 1, moved);
            insert_tightly(&mut self.children, at + 1, upper);
            self.edit_lowest(|keys| keys.insert(at + 1, lowest));
            inserted.split = (self.children.len() > BRANCH_MAX).then(|| self.split(at + 1));
        }
        inserted
    }

    fn split(&mut self, grew_at: usize) -> (Bytes, Arc<TreeNode>) {
        let point = split_point(self.children.len(), grew_at);
        let upper = split_tightly(&mut self.children, point);
        let sums = split_tightly(&mut self.sums, point);
        let mut upper_keys = Vec::new();
        self.edit_lowest(|keys| upper_keys = keys.split_off(point));
        (upper_keys[0].clone(), Arc::new(TreeNode::Branch(Branch::of(upper_keys, upper, sums))))
    }
}

/// Returns the position at which to split a node of `len` items after an insertion at `grew_at`. A node is normally
/// split in the middle. After an insertion at the end, only the new item is split off, so that ascending insertions
/// leave full nodes.
fn split_point(len: usize, grew_at: usize) -> usize {
    if grew_at + 1 == len { len - 1 } else { len / 2 }
}

/// Bulk-loads a tree from entries in key order, from the leaves up, without searches or splits.
#[derive(Default, Debug)]
pub(crate) struct Builder {
    /// `newest` and `older` hold the entries of the leaf that is currently being filled.
    newest: Vec<KeyValue>,
    older: Vec<Option<Arc<OlderVersions>>>,
    leaves: TreeLevel,
}

/// The nodes at one depth, each with its lowest key and its usage.
type TreeLevel = Vec<(Bytes, Arc<TreeNode>, KeyUsage)>;

impl Builder {
    /// Adds a key, which must be above all earlier keys. `older` must be in ascending order of revision, and older than
    /// `newest`.
    pub fn push(&mut self, older: Vec<KeyValue>, newest: KeyValue) {
        if self.newest.capacity() == 0 {
            self.newest.reserve_exact(LEAF_BUILT);
        }
        if !older.is_empty() {
            self.older.reserve_exact(LEAF_BUILT - self.older.len());
            self.older.resize(self.newest.len(), None);
            self.older.push(Some(Arc::new(OlderVersions::of(older))));
        }
        self.newest.push(newest);
        if self.newest.len() == LEAF_BUILT {
            self.end_leaf();
        }
    }

    fn end_leaf(&mut self) {
        let leaf = Leaf::of(std::mem::take(&mut self.newest), std::mem::take(&mut self.older));
        let (lowest, usage) = (leaf.newest[0].copy_key(), leaf.usage_of_first(leaf.newest.len()));
        self.leaves.push((lowest, Arc::new(TreeNode::Leaf(leaf)), usage));
    }

    pub fn finish(mut self) -> KeyTree {
        if !self.newest.is_empty() {
            self.end_leaf();
        }
        let mut level = self.leaves;
        while level.len() > 1 {
            let branches = level.len().div_ceil(BRANCH_BUILT);
            let each = level.len().div_ceil(branches);
            let mut nodes = level.into_iter();
            let mut above = TreeLevel::with_capacity(branches);
            while nodes.len() > 0 {
                let (mut keys, mut children, mut sums) = (Vec::new(), Vec::new(), Vec::new());
                for (key, node, usage) in nodes.by_ref().take(each) {
                    keys.push(key);
                    children.push(node);
                    sums.push(usage);
                }
                let (lowest, usage) = (keys[0].clone(), sums.iter().copied().sum());
                above.push((lowest, Arc::new(TreeNode::Branch(Branch::of(keys, children, sums))), usage));
            }
            level = above;
        }
        level.pop().map_or_else(KeyTree::default, |(_, root, _)| KeyTree { root })
    }
}

impl Default for KeyTree {
    fn default() -> KeyTree {
        KeyTree { root: Arc::new(TreeNode::Leaf(Leaf::default())) }
    }
}

impl KeyTree {
    pub fn get(&self, key: &[u8]) -> Option<KeyVersions<'_>> {
        let mut node = &self.root;
        loop {
            match &**node {
                TreeNode::Leaf(leaf) => {
                    let found = leaf.heads.find(key, |at| leaf.newest[at].key());
                    return found.map(|at| leaf.entry(at));
                }
                TreeNode::Branch(branch) => node = &branch.children[branch.child_of(key)],
            }
        }
    }

    /// Adds `version` as the newest version of its key. Returns whether the key existed.
    pub fn insert(&mut self, version: KeyValue) -> bool {
        let inserted = self.root.insert(version);
        if let Some((lowest, upper)) = inserted.split {
            let keys = vec![Bytes::new(), lowest];
            let sums = vec![self.root.usage(), upper.usage()];
            self.root = Arc::new(TreeNode::Branch(Branch::of(keys, vec![self.root.clone(), upper], sums)));
        }
        inserted.before.keys > 0
    }

    /// Removes a key whose newest version is a tombstone.
    pub fn remove(&mut self, key: &[u8]) {
        self.root.remove(key);
        while let TreeNode::Branch(branch) = &*self.root {
            match &branch.children[..] {
                [] => self.root = Arc::new(TreeNode::Leaf(Leaf::default())),
                [only] => self.root = only.clone(),
                [_, _, ..] => return,
            }
        }
    }

    /// Removes the oldest version of a key that has more than one.
    pub fn forget_oldest(&mut self, key: &[u8]) {
        self.root.forget_oldest(key);
    }

    /// The number of live keys from `from` (inclusive) to `end`.
    pub fn count_living(&self, from: &[u8], end: Bound<&[u8]>) -> usize {
        let before_end = match end {
            Bound::Unbounded => self.root.usage().keys,
            Bound::Excluded(end) => self.living_below(end),
            Bound::Included(end) => {
                self.living_below(end) + self.get(end).map_or(0, |entry| u64::from(!entry.newest.is_tombstone()))
            }
        };
        usize::try_from(before_end.saturating_sub(self.living_below(from)))
            .expect("an in-memory key count fits in usize")
    }

    /// Counts the live keys below `key`. Unlike [`KeyTree::usage_before`], this function does not access the replaced
    /// versions of the keys in the leaf.
    fn living_below(&self, key: &[u8]) -> u64 {
        let (leaves, leaf, at) = self.split_before(key);
        leaves.keys + leaf.newest[..at].iter().filter(|newest| !newest.is_tombstone()).count() as u64
    }

    /// The usage of all keys up to `end`.
    pub fn usage_before(&self, end: Bound<&[u8]>) -> KeyUsage {
        match end {
            Bound::Unbounded => self.root.usage(),
            Bound::Excluded(key) => {
                let (leaves, leaf, at) = self.split_before(key);
                leaves + leaf.usage_of_first(at)
            }
            Bound::Included(key) => self.usage_before(Bound::Excluded(key)) + self.usage_of(key),
        }
    }

    pub fn usage_of(&self, key: &[u8]) -> KeyUsage {
        self.get(key).map(KeyVersions::usage).unwrap_or_default()
    }

    /// Returns the first key at which the running sum of `measure`, taken in key order, exceeds `offset`. `measure`
    /// must be additive.
    pub fn key_at_offset(&self, measure: fn(KeyUsage) -> u64, mut offset: u64) -> Option<&[u8]> {
        let mut contains_offset = |usage: KeyUsage| match offset.checked_sub(measure(usage)) {
            Some(rest) => {
                offset = rest;
                false
            }
            None => true,
        };
        let mut node = &self.root;
        loop {
            match &**node {
                TreeNode::Leaf(leaf) => {
                    let found = (0..leaf.newest.len()).find(|at| contains_offset(leaf.entry(*at).usage()));
                    return found.map(|at| leaf.newest[at].key());
                }
                TreeNode::Branch(branch) => {
                    node = &branch.children[branch.sums.iter().position(|sum| contains_offset(*sum))?];
                }
            }
        }
    }

    /// Finds the leaf that has or would receive `key`. Returns three values: the total usage of all earlier leaves, the
    /// leaf itself, and the number of keys in the leaf that are below `key`.
    fn split_before(&self, key: &[u8]) -> (KeyUsage, &Leaf, usize) {
        let (mut node, mut below) = (&self.root, KeyUsage::default());
        loop {
            match &**node {
                TreeNode::Leaf(leaf) => {
                    let at = leaf.search(key).unwrap_or_else(|at| at);
                    return (below, leaf, at);
                }
                TreeNode::Branch(branch) => {
                    let at = branch.child_of(key);
                    below += branch.sums[..at].iter().copied().sum::<KeyUsage>();
                    node = &branch.children[at];
                }
            }
        }
    }

    /// The entries between two bounds, ascending.
    pub fn range<'a>(&'a self, from: Bound<&[u8]>, end: Bound<&[u8]>) -> Entries<'a> {
        self.entries(from, end, false)
    }

    /// Like [`KeyTree::range`], but skips the subtrees in which every key is deleted.
    pub fn living_range<'a>(&'a self, from: Bound<&[u8]>, end: Bound<&[u8]>) -> Entries<'a> {
        self.entries(from, end, true)
    }

    fn entries<'a>(&'a self, from: Bound<&[u8]>, end: Bound<&[u8]>, skips_deleted: bool) -> Entries<'a> {
        let mut branches = Vec::new();
        let mut node = &self.root;
        loop {
            match &**node {
                TreeNode::Leaf(leaf) => {
                    let start = match from {
                        Bound::Unbounded => 0,
                        Bound::Included(key) => leaf.search(key).unwrap_or_else(|at| at),
                        Bound::Excluded(key) => leaf.search(key).map_or_else(|at| at, |at| at + 1),
                    };
                    let end = end.map(Bytes::copy_from_slice);
                    let mut entries = Entries { branches, leaf, positions: 0..0, end, skips_deleted };
                    entries.enter(leaf, start);
                    return entries;
                }
                TreeNode::Branch(branch) => {
                    let at = match from {
                        Bound::Unbounded => 0,
                        Bound::Included(key) | Bound::Excluded(key) => branch.child_of(key),
                    };
                    branches.push((branch, at + 1..branch.children.len()));
                    node = &branch.children[at];
                }
            }
        }
    }
}

/// An ascending iterator over the tree's entries. It holds the unvisited part of the current leaf and of each ancestor.
#[derive(Debug)]
pub(crate) struct Entries<'a> {
    branches: Vec<(&'a Branch, std::ops::Range<usize>)>,
    leaf: &'a Leaf,
    positions: std::ops::Range<usize>,
    end: Bound<Bytes>,
    skips_deleted: bool,
}

impl<'a> Entries<'a> {
    /// Starts iterating over a leaf. The upper bound is checked once per leaf instead of once per key, because each key
    /// comparison causes a cache miss.
    fn enter(&mut self, leaf: &'a Leaf, start: usize) {
        let is_inside = |newest: &KeyValue| match &self.end {
            Bound::Unbounded => true,
            Bound::Included(end) => newest.key() <= &end[..],
            Bound::Excluded(end) => newest.key() < &end[..],
        };
        let (rest, mut end) = (&leaf.newest[start..], leaf.newest.len());
        if !rest.last().is_none_or(is_inside) {
            end = start + rest.partition_point(is_inside);
            self.branches.clear();
        }
        (self.leaf, self.positions) = (leaf, start..end);
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = KeyVersions<'a>;

    fn next(&mut self) -> Option<KeyVersions<'a>> {
        loop {
            if let Some(at) = self.positions.next() {
                return Some(self.leaf.entry(at));
            }
            let (branch, unvisited) = self.branches.last_mut()?;
            let branch = *branch;
            match unvisited.find(|at| !self.skips_deleted || branch.sums[*at].keys > 0).map(|at| &*branch.children[at])
            {
                Some(TreeNode::Branch(child)) => self.branches.push((child, 0..child.children.len())),
                Some(TreeNode::Leaf(leaf)) => self.enter(leaf, 0),
                None => drop(self.branches.pop()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::version::KeyValueFields;

    /// Checks the invariants of a subtree and returns its usage.
    fn check(node: &TreeNode, from: &[u8], end: Option<&[u8]>) -> KeyUsage {
        match node {
            TreeNode::Leaf(leaf) => {
                let keys: Vec<&[u8]> = leaf.newest.iter().map(KeyValue::key).collect();
                assert!(leaf.older.len() <= keys.len() && leaf.older.last().is_none_or(Option::is_some));
                for (older, key) in leaf.older.iter().zip(&keys) {
                    assert!(older.iter().flat_map(|older| older.iter()).all(|version| version.key() == *key));
                }
                assert!(keys.is_sorted() && keys.iter().all(|k| *k >= from && end.is_none_or(|end| *k < end)));
                assert!(keys.iter().zip(&leaf.heads.heads).all(|(k, h)| head(&k[leaf.heads.shared..]) == *h));
            }
            TreeNode::Branch(branch) => {
                let keys = &branch.lowest.keys;
                assert!(keys.is_sorted(), "lower bounds ascend: {keys:?}");
                assert_eq!((keys.len(), branch.sums.len()), (branch.children.len(), branch.children.len()));
                for (at, child) in branch.children.iter().enumerate() {
                    let from = if at == 0 { from } else { &keys[at] };
                    let end = keys.get(at + 1).map_or(end, |key| Some(&key[..]));
                    assert_eq!(check(child, from, end), branch.sums[at]);
                }
            }
        }
        node.usage()
    }

    fn version(n: u64, main: i64, version: i64) -> KeyValue {
        let key = format!("{n:08}");
        KeyValue::new(KeyValueFields { key: key.as_bytes(), mod_revision: main, version, ..KeyValueFields::default() })
    }

    /// The bytes that the nodes of a subtree allocate, without the versions.
    fn node_bytes(node: &TreeNode) -> usize {
        let own = 2 * size_of::<usize>() + size_of::<TreeNode>();
        match node {
            TreeNode::Leaf(leaf) => {
                own + 8 * (leaf.heads.heads.capacity() + leaf.older.capacity())
                    + size_of::<KeyValue>() * leaf.newest.capacity()
            }
            TreeNode::Branch(branch) => {
                let Lowest { heads, keys } = &*branch.lowest;
                let arrays = 8 * (heads.heads.capacity() + branch.children.capacity())
                    + size_of::<Bytes>() * keys.capacity()
                    + size_of::<KeyUsage>() * branch.sums.capacity();
                own + arrays + branch.children.iter().map(|child| node_bytes(child)).sum::<usize>()
            }
        }
    }

    #[test]
    fn the_tree_takes_at_most_40_bytes_per_key_in_any_insertion_order() {
        const KEYS: u64 = 10_007;
        for step in [1, KEYS - 1, 6_180] {
            let mut tree = KeyTree::default();
            for n in 0..KEYS {
                tree.insert(version(n * step % KEYS, 1, 1));
            }
            let per_key = node_bytes(&tree.root) as u64 / KEYS;
            assert!(per_key <= 40, "{per_key} bytes per key when consecutive keys are {step} apart");
        }
    }

    #[test]
    fn replaced_versions_stay_with_their_keys_through_splits_and_merges() {
        let mut tree = KeyTree::default();
        let numbers = || (0..2_003_u64).map(|n| n * 1_237 % 2_003);
        for n in numbers() {
            tree.insert(version(n, 1, 1));
            if n.is_multiple_of(35) {
                tree.insert(version(n, 2, 2));
            }
        }
        check(&tree.root, b"", None);
        for tombstone in numbers().filter(|n| !n.is_multiple_of(7)).map(|n| version(n, 3, 0)) {
            tree.insert(tombstone.clone());
            tree.forget_oldest(tombstone.key());
            tree.remove(tombstone.key());
        }
        check(&tree.root, b"", None);
        let counts = tree.range(Bound::Unbounded, Bound::Unbounded).map(|entry| entry.versions().count());
        assert!(counts.eq((0..2_003_u64).step_by(7).map(|n| 1 + usize::from(n.is_multiple_of(35)))));
    }

    #[test]
    fn invariants_hold_when_ranges_are_removed_and_reinserted_with_lower_keys() {
        let mut tree = KeyTree::default();
        for n in 0..6_000 {
            tree.insert(version(n * 1_000, 1, 1));
        }
        for round in 1..40_u64 {
            let (start, len) = (round * 1_103 % 5_700, 40 + round * 7);
            let stretch: Vec<u64> = (start..start + len).collect();
            for n in &stretch {
                for old in std::iter::once(0).chain(1..round) {
                    let key = version(n * 1_000 + old, 0, 0).copy_key();
                    if tree.get(&key).is_some() {
                        tree.insert(version(n * 1_000 + old, 2, 0));
                        tree.remove(&key);
                    }
                }
            }
            check(&tree.root, b"", None);
            for n in stretch.iter().rev() {
                tree.insert(version(n * 1_000 + 1_000 - round, 3, 1));
            }
            check(&tree.root, b"", None);
        }
    }
}
