//! An index that finds the watchers whose range may contain a key, without scanning all watchers.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use quorate_state::KeyRange;
use quorate_state::command::FROM_KEY;

use super::WatcherKey;

/// Longer prefixes are truncated, which bounds the lookups per key.
const PREFIX_BYTES_MAX: usize = 256;

type WatcherGroups = HashMap<Bytes, BTreeSet<WatcherKey>>;

/// Groups watchers by their key, or by the prefix that all keys of their range share. Empty groups and empty maps are
/// removed.
#[derive(Debug, Default)]
pub(super) struct WatcherIndex {
    /// The watcher groups by prefix length. The entry `None` holds the watchers of single keys.
    groups: BTreeMap<Option<usize>, WatcherGroups>,
}

impl WatcherIndex {
    pub(super) fn insert(&mut self, range: &KeyRange, watcher: WatcherKey) {
        let (length, name) = group_of(range);
        self.groups.entry(length).or_default().entry(name).or_default().insert(watcher);
    }

    pub(super) fn remove(&mut self, range: &KeyRange, watcher: WatcherKey) {
        let (length, name) = group_of(range);
        let Some(groups) = self.groups.get_mut(&length) else { return };
        if groups.get_mut(&name).is_some_and(|group| group.remove(&watcher) && group.is_empty()) {
            groups.remove(&name);
        }
        if groups.is_empty() {
            self.groups.remove(&length);
        } else if groups.len() < groups.capacity() / 8 {
            groups.shrink_to_fit();
        }
    }

    /// Returns disjoint groups of watchers. Together they include every watcher whose range contains `key`, and
    /// possibly other watchers.
    pub(super) fn candidates<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = &'a BTreeSet<WatcherKey>> {
        let possible = self.groups.range(..=Some(key.len()));
        possible.filter_map(move |(length, groups)| groups.get(&key[..length.unwrap_or(key.len())]))
    }
}

fn group_of(range: &KeyRange) -> (Option<usize>, Bytes) {
    if range.is_one() {
        return (None, range.key.clone());
    }
    let (key, end) = (&range.key, if range.range_end == FROM_KEY { &[][..] } else { &range.range_end[..] });
    let common = key.iter().zip(end).take_while(|(a, b)| a == b).count();
    // A prefix range ends at the prefix with its last byte incremented.
    let is_prefix =
        end.len() == common + 1 && key.get(common).and_then(|byte| byte.checked_add(1)) == Some(end[common]);
    let length = (common + usize::from(is_prefix)).min(PREFIX_BYTES_MAX);
    (Some(length), key.slice(..length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watcher_index_returns_every_matching_watcher_as_a_candidate() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut key = |min| (0..rng.usize(min..4)).map(|_| rng.choice([0, 1, 2, 255]).unwrap()).collect::<Vec<u8>>();
        let ranges: Vec<_> = (0..1_000).map(|watcher| (KeyRange::new(key(1), key(0)), watcher)).collect();
        let mut index = WatcherIndex::default();
        ranges.iter().for_each(|(range, watcher)| index.insert(range, *watcher));
        for key in (0..200).map(|_| key(1)) {
            let found: BTreeSet<_> = index.candidates(&key).flatten().collect();
            assert!(ranges.iter().all(|(range, watcher)| !range.contains(&key) || found.contains(watcher)), "{key:?}");
        }
        ranges.iter().for_each(|(range, watcher)| index.remove(range, *watcher));
        assert!(index.groups.is_empty());
    }

    #[test]
    fn the_watcher_index_does_not_return_watchers_of_other_prefixes() {
        let mut index = WatcherIndex::default();
        (0..10_000).for_each(|n| index.insert(&KeyRange::prefix(format!("/pods/{n}/")), n));
        assert_eq!(index.candidates(b"/pods/77/a").flatten().collect::<Vec<_>>(), [&77]);
    }
}
