//! A persistent B+ tree that maps keys to their versions, and sums their number and size.
//!
//! A clone shares every node, and a change copies only the shared nodes on its path. It differs from a standard ordered map in
//! two ways:
//!
//! - Each branch stores the number of live keys and the bytes below each child, so measuring a range takes O(log n). Every page
//!   of a paginated list needs the count, and usage reports and prefix quotas need the bytes.
//! - Each node stores, for each key, the eight bytes after the node's common prefix. A search compares these integers and
//!   dereferences only one or two keys, each of which costs a cache miss.
//!
//! A node that is less than a quarter full is merged with a neighbor if both fit. Stricter balancing is unnecessary, because only
//! splits increase the depth.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use imbl::Vector;

use super::key_usage::KeyUsage;
use crate::model::version::KeyValue;

/// Maximum entries per leaf. Changing a shared leaf copies all of them.
const LEAF_MAX: usize = 32;
/// Maximum children per branch.
const BRANCH_MAX: usize = 64;
/// Entries per leaf in a bulk load: nearly full, with enough slack that the first insertion does not cause a split.
const LEAF_BUILT: usize = 28;
/// Children per branch in a bulk load.
const BRANCH_BUILT: usize = 56;

/// Number of a key's recent replaced versions that are kept in a plain array. At this size, copying the array on write takes less
/// time and memory than one node of a persistent vector.
const RECENT_MAX: usize = 16;

/// A key with all its retained versions.
///
/// # Invariants
/// - `older` ascends by revision, below `newest`; it is `None` rather than empty.
#[derive(Clone, Debug)]
pub(crate) struct KeyVersions {
    pub newest: Arc<KeyValue>,
    older: Option<Arc<OlderVersions>>,
}

/// The replaced versions of a key, oldest first.
///
/// # Invariants
/// - `long_ago` is `None` rather than empty, and its versions are older than those in `recent`.
/// - `bytes` is the size of all these versions.
#[derive(Clone, Default, Debug)]
struct OlderVersions {
    long_ago: Option<Arc<Vector<Arc<KeyValue>>>>,
    recent: Vec<Arc<KeyValue>>,
    bytes: u64,
}

impl OlderVersions {
    fn of(mut versions: Vec<Arc<KeyValue>>) -> OlderVersions {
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

    fn get(&self, at: usize) -> Option<&Arc<KeyValue>> {
        match at.checked_sub(self.long_ago_len()) {
            Some(at) => self.recent.get(at),
            None => self.long_ago.as_ref()?.get(at),
        }
    }

    fn iter(&self) -> impl Iterator<Item = &Arc<KeyValue>> {
        self.long_ago.iter().flat_map(|versions| versions.iter()).chain(&self.recent)
    }

    fn push(&mut self, version: Arc<KeyValue>) {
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

impl KeyVersions {
    /// `older` must be in ascending order of revision, and older than `newest`.
    pub fn of(older: Vec<Arc<KeyValue>>, newest: Arc<KeyValue>) -> KeyVersions {
        KeyVersions { newest, older: (!older.is_empty()).then(|| Arc::new(OlderVersions::of(older))) }
    }

    fn usage(&self) -> KeyUsage {
        KeyUsage::of_newest(&self.newest) + KeyUsage::of_history(self.older.as_ref().map_or(0, |older| older.bytes))
    }

    /// The newest version at or before `revision`.
    pub fn at(&self, revision: i64) -> Option<&Arc<KeyValue>> {
        if self.newest.mod_revision <= revision {
            return Some(&self.newest);
        }
        let older = self.older.as_ref()?;
        let (mut low, mut high) = (0, older.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            let is_seen = older.get(middle).is_some_and(|version| version.mod_revision <= revision);
            if is_seen { low = middle + 1 } else { high = middle }
        }
        older.get(low.checked_sub(1)?)
    }

    /// The oldest retained version, or `None` if the key has only one version.
    pub fn oldest_replaced(&self) -> Option<&Arc<KeyValue>> {
        self.older.as_ref()?.get(0)
    }

    /// All retained versions of the key, oldest first.
    pub fn versions(&self) -> impl Iterator<Item = &Arc<KeyValue>> {
        self.older.iter().flat_map(|older| older.iter()).chain(std::iter::once(&self.newest))
    }

    fn push(&mut self, version: Arc<KeyValue>) {
        let replaced = std::mem::replace(&mut self.newest, version);
        match &mut self.older {
            Some(older) => Arc::make_mut(older).push(replaced),
            None => self.older = Some(Arc::new(OlderVersions::of(vec![replaced]))),
        }
    }

    /// Returns the size of the removed version.
    fn forget_oldest(&mut self) -> u64 {
        let older = self.older.as_mut().expect("the key has a replaced version");
        let freed = Arc::make_mut(older).pop_oldest();
        if older.len() == 0 {
            self.older = None;
        }
        freed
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

#[derive(Clone, Default, Debug)]
struct Leaf {
    heads: Heads,
    entries: Vec<KeyVersions>,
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

/// The lower bounds of a branch's children. Copies of the branch share them, because most changes do not move them.
#[derive(Clone, Default, Debug)]
struct Lowest {
    heads: Heads,
    keys: Vec<Bytes>,
}

/// Fixed-size key prefixes that speed up binary search in a node.
///
/// # Invariants
/// - All keys begin with the same `shared` bytes.
/// - `heads[i]` is [`head`] of key `i` without those shared bytes.
#[derive(Clone, Default, Debug)]
struct Heads {
    shared: usize,
    heads: Vec<u64>,
}

/// The first eight bytes of a key as an integer with the same sort order. Shorter keys are padded with zeros, so equal heads do
/// not imply equal keys.
fn head(key: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    let len = key.len().min(8);
    bytes[..len].copy_from_slice(&key[..len]);
    u64::from_be_bytes(bytes)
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

    /// Returns the position of `key` if present. The common prefix need not be checked, since a key without it equals none of the
    /// keys.
    fn find<'a>(&self, key: &[u8], key_at: impl Fn(usize) -> &'a [u8]) -> Option<usize> {
        if key.len() < self.shared { None } else { self.search_heads(key, key_at).ok() }
    }

    /// [`Heads::search`] for a key that has the common prefix.
    fn search_heads<'a>(&self, key: &[u8], key_at: impl Fn(usize) -> &'a [u8]) -> Result<usize, usize> {
        let wanted = head(&key[self.shared..]);
        let mut low = self.heads.partition_point(|head| *head < wanted);
        let mut high = low + self.heads[low..].partition_point(|head| *head == wanted);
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

    /// Inserts the head of `key` at `at`. Returns false and changes nothing if the key lacks the common prefix.
    fn insert(&mut self, at: usize, key: &[u8], other: &[u8]) -> bool {
        let fits = key.len() >= self.shared && key[..self.shared] == other[..self.shared];
        if fits {
            self.heads.insert(at, head(&key[self.shared..]));
        }
        fits
    }
}

impl Leaf {
    fn of(entries: Vec<KeyVersions>) -> Leaf {
        Leaf { heads: Heads::of(entries.len(), |at| &entries[at].newest.key), entries }
    }

    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.heads.search(key, |at| &self.entries[at].newest.key)
    }

    fn insert(&mut self, at: usize, entry: KeyVersions) {
        let fits = match self.entries.first() {
            Some(other) => self.heads.insert(at, &entry.newest.key, &other.newest.key),
            None => false,
        };
        if self.entries.len() >= LEAF_BUILT {
            // Doubling the capacity just before a split would leave half of it unused.
            self.entries.reserve_exact(LEAF_MAX + 1 - self.entries.len());
        }
        self.entries.insert(at, entry);
        if !fits {
            self.heads = Heads::of(self.entries.len(), |at| &self.entries[at].newest.key);
        }
    }

    fn remove(&mut self, at: usize) -> KeyVersions {
        self.heads.heads.remove(at);
        self.entries.remove(at)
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

    /// Changes the lower bounds and nothing else.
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

    /// Merges child `at`, which lost an entry, with a neighbour if it is small and both fit.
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
    fn of(keys: Vec<Bytes>) -> Lowest {
        Lowest { heads: Heads::of(keys.len(), |at| &keys[at]), keys }
    }
}

/// The effect of an insertion on a subtree.
struct Inserted {
    replaced: bool,
    /// The usage of the key before and after the insertion.
    before: KeyUsage,
    after: KeyUsage,
    /// The upper part, if the node had to split.
    split: Option<(Bytes, Arc<TreeNode>)>,
}

impl TreeNode {
    fn len(&self) -> usize {
        match self {
            TreeNode::Leaf(leaf) => leaf.entries.len(),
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
            TreeNode::Leaf(leaf) => leaf.entries.iter().map(KeyVersions::usage).sum(),
            TreeNode::Branch(branch) => branch.sums.iter().copied().sum(),
        }
    }

    /// Merges two adjacent nodes.
    fn merge(left: &TreeNode, right: &TreeNode) -> TreeNode {
        match (left, right) {
            (TreeNode::Leaf(a), TreeNode::Leaf(b)) => {
                TreeNode::Leaf(Leaf::of([&a.entries[..], &b.entries[..]].concat()))
            }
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

    fn insert(self: &mut Arc<TreeNode>, version: Arc<KeyValue>) -> Inserted {
        match Arc::make_mut(self) {
            TreeNode::Leaf(leaf) => leaf.insert_version(version),
            TreeNode::Branch(branch) => branch.insert_version(version),
        }
    }

    fn remove(self: &mut Arc<TreeNode>, key: &[u8]) -> Option<KeyVersions> {
        match Arc::make_mut(self) {
            TreeNode::Leaf(leaf) => leaf.search(key).ok().map(|at| leaf.remove(at)),
            TreeNode::Branch(branch) => {
                let at = branch.child_of(key);
                let removed = branch.children[at].remove(key)?;
                assert!(removed.newest.is_tombstone(), "a removed key ends with a tombstone");
                branch.sums[at] -= removed.usage();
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
                leaf.entries[at].forget_oldest()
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
    fn insert_version(&mut self, version: Arc<KeyValue>) -> Inserted {
        let at = match self.search(&version.key) {
            Ok(at) => {
                let before = self.entries[at].usage();
                self.entries[at].push(version);
                return Inserted { replaced: true, before, after: self.entries[at].usage(), split: None };
            }
            Err(at) => at,
        };
        let after = KeyUsage::of_newest(&version);
        self.insert(at, KeyVersions { newest: version, older: None });
        let split = (self.entries.len() > LEAF_MAX).then(|| {
            let upper = self.entries.split_off(split_point(self.entries.len(), at));
            self.heads = Heads::of(self.entries.len(), |at| &self.entries[at].newest.key);
            (upper[0].newest.key.clone(), Arc::new(TreeNode::Leaf(Leaf::of(upper))))
        });
        Inserted { replaced: false, before: KeyUsage::default(), after, split }
    }
}

impl Branch {
    fn insert_version(&mut self, version: Arc<KeyValue>) -> Inserted {
        let at = self.child_of(&version.key);
        if version.key < self.lowest.keys[at] {
            let lowest = version.key.clone();
            self.edit_lowest(|keys| keys[at] = lowest);
        }
        let mut inserted = self.children[at].insert(version);
        self.sums[at] = self.sums[at] + inserted.after - inserted.before;
        if let Some((lowest, upper)) = inserted.split.take() {
            let moved = upper.usage();
            self.sums[at] -= moved;
            self.sums.insert(at + 1, moved);
            self.children.insert(at + 1, upper);
            self.edit_lowest(|keys| keys.insert(at + 1, lowest));
            inserted.split = (self.children.len() > BRANCH_MAX).then(|| self.split(at + 1));
        }
        inserted
    }

    fn split(&mut self, grew_at: usize) -> (Bytes, Arc<TreeNode>) {
        let point = split_point(self.children.len(), grew_at);
        let upper = self.children.split_off(point);
        let sums = self.sums.split_off(point);
        let mut upper_keys = Vec::new();
        self.edit_lowest(|keys| upper_keys = keys.split_off(point));
        (upper_keys[0].clone(), Arc::new(TreeNode::Branch(Branch::of(upper_keys, upper, sums))))
    }
}

/// The position at which to split a node of `len` items after an insertion at `grew_at`. Normally the middle; after an append,
/// only the new item is split off, so that ascending insertions leave full nodes.
fn split_point(len: usize, grew_at: usize) -> usize {
    if grew_at + 1 == len { len - 1 } else { len / 2 }
}

/// Bulk-loads a tree from entries in key order, from the leaves up, without searches or splits.
#[derive(Default, Debug)]
pub(crate) struct Builder {
    entries: Vec<KeyVersions>,
    leaves: TreeLevel,
}

/// The nodes at one depth, each with its lowest key and its usage.
type TreeLevel = Vec<(Bytes, Arc<TreeNode>, KeyUsage)>;

impl Builder {
    /// Adds an entry. Its key must be above those of all earlier entries.
    pub fn push(&mut self, entry: KeyVersions) {
        if self.entries.capacity() == 0 {
            self.entries.reserve_exact(LEAF_BUILT);
        }
        self.entries.push(entry);
        if self.entries.len() == LEAF_BUILT {
            self.end_leaf();
        }
    }

    fn end_leaf(&mut self) {
        let entries = std::mem::take(&mut self.entries);
        let (lowest, usage) = (entries[0].newest.key.clone(), entries.iter().map(KeyVersions::usage).sum());
        self.leaves.push((lowest, Arc::new(TreeNode::Leaf(Leaf::of(entries))), usage));
    }

    pub fn finish(mut self) -> KeyTree {
        if !self.entries.is_empty() {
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
    pub fn get(&self, key: &[u8]) -> Option<&KeyVersions> {
        let mut node = &self.root;
        loop {
            match &**node {
                TreeNode::Leaf(leaf) => {
                    let found = leaf.heads.find(key, |at| &leaf.entries[at].newest.key);
                    return found.map(|at| &leaf.entries[at]);
                }
                TreeNode::Branch(branch) => node = &branch.children[branch.child_of(key)],
            }
        }
    }

    /// Adds `version` as the newest version of its key. Returns whether the key already had a version.
    pub fn insert(&mut self, version: Arc<KeyValue>) -> bool {
        let inserted = self.root.insert(version);
        if let Some((lowest, upper)) = inserted.split {
            let keys = vec![Bytes::new(), lowest];
            let sums = vec![self.root.usage(), upper.usage()];
            self.root = Arc::new(TreeNode::Branch(Branch::of(keys, vec![self.root.clone(), upper], sums)));
        }
        inserted.replaced
    }

    /// Removes a key whose newest version is a tombstone.
    pub fn remove(&mut self, key: &[u8]) {
        drop(self.root.remove(key));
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
        usize::try_from(before_end.saturating_sub(self.living_below(from))).expect("the keys are in memory")
    }

    /// Unlike [`KeyTree::usage_before`], does not load the history of the keys in the leaf.
    fn living_below(&self, key: &[u8]) -> u64 {
        let (leaves, entries) = self.split_before(key);
        leaves.keys + entries.iter().filter(|entry| !entry.newest.is_tombstone()).count() as u64
    }

    /// The usage of all keys up to `end`.
    pub fn usage_before(&self, end: Bound<&[u8]>) -> KeyUsage {
        match end {
            Bound::Unbounded => self.root.usage(),
            Bound::Excluded(key) => {
                let (leaves, entries) = self.split_before(key);
                leaves + entries.iter().map(KeyVersions::usage).sum::<KeyUsage>()
            }
            Bound::Included(key) => self.usage_before(Bound::Excluded(key)) + self.usage_of(key),
        }
    }

    pub fn usage_of(&self, key: &[u8]) -> KeyUsage {
        self.get(key).map(KeyVersions::usage).unwrap_or_default()
    }

    /// The first key at which the running sum of `measure` exceeds `offset`. `measure` must be additive.
    pub fn key_at_offset(&self, measure: fn(KeyUsage) -> u64, mut offset: u64) -> Option<&Bytes> {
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
                    let found = leaf.entries.iter().find(|entry| contains_offset(entry.usage()));
                    return found.map(|entry| &entry.newest.key);
                }
                TreeNode::Branch(branch) => {
                    node = &branch.children[branch.sums.iter().position(|sum| contains_offset(*sum))?];
                }
            }
        }
    }

    /// The usage of the leaves before the leaf of `key`, and the entries below `key` in that leaf.
    fn split_before(&self, key: &[u8]) -> (KeyUsage, &[KeyVersions]) {
        let (mut node, mut below) = (&self.root, KeyUsage::default());
        loop {
            match &**node {
                TreeNode::Leaf(leaf) => {
                    let at = leaf.search(key).unwrap_or_else(|at| at);
                    return (below, &leaf.entries[..at]);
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
        let mut entries = Entries { branches: Vec::new(), leaf: [].iter(), end: end.map(Bytes::copy_from_slice) };
        let mut node = &self.root;
        loop {
            match &**node {
                TreeNode::Leaf(leaf) => {
                    let start = match from {
                        Bound::Unbounded => 0,
                        Bound::Included(key) => leaf.search(key).unwrap_or_else(|at| at),
                        Bound::Excluded(key) => leaf.search(key).map_or_else(|at| at, |at| at + 1),
                    };
                    entries.enter(&leaf.entries[start..]);
                    return entries;
                }
                TreeNode::Branch(branch) => {
                    let at = match from {
                        Bound::Unbounded => 0,
                        Bound::Included(key) | Bound::Excluded(key) => branch.child_of(key),
                    };
                    entries.branches.push(branch.children[at + 1..].iter());
                    node = &branch.children[at];
                }
            }
        }
    }
}

/// An ascending iterator. It holds the remainder of the current leaf and of each ancestor.
#[derive(Debug)]
pub(crate) struct Entries<'a> {
    branches: Vec<std::slice::Iter<'a, Arc<TreeNode>>>,
    leaf: std::slice::Iter<'a, KeyVersions>,
    end: Bound<Bytes>,
}

impl<'a> Entries<'a> {
    /// Checks the upper bound once per leaf, because each key comparison is a cache miss.
    fn enter(&mut self, mut entries: &'a [KeyVersions]) {
        let is_inside = |entry: &KeyVersions| match &self.end {
            Bound::Unbounded => true,
            Bound::Included(end) => entry.newest.key <= *end,
            Bound::Excluded(end) => entry.newest.key < *end,
        };
        if !entries.last().is_none_or(is_inside) {
            entries = &entries[..entries.partition_point(is_inside)];
            self.branches.clear();
        }
        self.leaf = entries.iter();
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = &'a KeyVersions;

    fn next(&mut self) -> Option<&'a KeyVersions> {
        loop {
            if let Some(entry) = self.leaf.next() {
                return Some(entry);
            }
            let mut node = loop {
                match self.branches.last_mut()?.next() {
                    Some(node) => break node,
                    None => drop(self.branches.pop()),
                }
            };
            while let TreeNode::Branch(branch) = &**node {
                let mut children = branch.children.iter();
                node = children.next().expect("a branch has children");
                self.branches.push(children);
            }
            if let TreeNode::Leaf(leaf) = &**node {
                self.enter(&leaf.entries);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the invariants of a subtree and returns its usage.
    fn check(node: &TreeNode, from: &[u8], end: Option<&[u8]>) -> KeyUsage {
        match node {
            TreeNode::Leaf(leaf) => {
                let keys: Vec<&[u8]> = leaf.entries.iter().map(|entry| &entry.newest.key[..]).collect();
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

    fn version(n: u64, main: i64, version: i64) -> Arc<KeyValue> {
        let key = Bytes::from(format!("{n:08}"));
        Arc::new(KeyValue { key, mod_revision: main, version, ..KeyValue::default() })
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
                    let key = version(n * 1_000 + old, 0, 0).key.clone();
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
