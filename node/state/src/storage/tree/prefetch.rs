//! Loads the tree nodes of many keys into the processor's cache at once.
//!
//! In a large tree, a lookup spends most of its time on cache misses, each of which waits for the previous one. Here,
//! each loop makes one load for every key. These loads do not depend on each other, so the processor overlaps them.

use std::hint::black_box;

use super::{Heads, KeyTree, TreeNode, head};

/// The nodes of more keys than this would evict each other from the cache.
const KEYS_MAX: usize = 256;
const HEADS_PER_CACHE_LINE: usize = 8;

impl TreeNode {
    /// Returns the array that a search in this node reads first. For each key, it has the eight bytes that follow the
    /// common prefix of the node's keys.
    fn search_index(&self) -> &Heads {
        match self {
            TreeNode::Leaf(leaf) => &leaf.heads,
            TreeNode::Branch(branch) => &branch.lowest.heads,
        }
    }
}

impl KeyTree {
    /// Loads the nodes and latest versions of the first `KEYS_MAX` of `keys` into the processor's cache, one level of
    /// the tree at a time. It changes nothing.
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let mut paths: Vec<(&[u8], &TreeNode)> = keys.take(KEYS_MAX).map(|key| (key, &*self.root)).collect();
        while let Some((_, TreeNode::Branch(_))) = paths.first() {
            for (key, node) in &mut paths {
                if let TreeNode::Branch(branch) = node {
                    *node = &branch.children[branch.child_of(key)];
                }
            }
            black_box(paths.iter().fold(0, |bits, (_, node)| bits ^ node.search_index().shared));
            let lines =
                paths.iter().flat_map(|(_, node)| node.search_index().heads.iter().step_by(HEADS_PER_CACHE_LINE));
            black_box(lines.fold(0, |bits, line| bits ^ line));
        }
        let nearest = paths.iter().filter_map(|(key, node)| {
            let TreeNode::Leaf(leaf) = node else { return None };
            let wanted = head(key.get(leaf.heads.shared..)?);
            let at = leaf.heads.heads.partition_point(|head| *head < wanted);
            (at < leaf.newest.len()).then_some((leaf, at))
        });
        let positions: Vec<_> = nearest.collect();
        let entries: Vec<_> = positions.iter().map(|(leaf, at)| leaf.entry(*at)).collect();
        black_box(entries.iter().fold(0, |bits, entry| bits ^ entry.newest.mod_revision()));
        // A put appends the version that it replaces to the key's older versions.
        let last_replaced: Vec<_> = entries.iter().filter_map(|entry| entry.older?.recent.last()).collect();
        black_box(last_replaced.iter().filter(|version| version.is_large()).count());
    }
}
