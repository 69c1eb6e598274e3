//! The keys that a command selects. This module does no I/O.

use bytes::Bytes;
use quorate_state::KeyRange;

/// # Invariants
/// There is at least one range. The ranges are in key order and do not overlap.
#[derive(Clone, Debug)]
pub struct KeySet(Vec<KeyRange>);

impl KeySet {
    /// Selects the keys in `names`, or all keys that begin with one of them. Returns `None` if there are no names.
    pub fn new(mut names: Vec<Bytes>, are_prefixes: bool) -> Option<KeySet> {
        names.sort_unstable();
        names.dedup_by(|name, kept| if are_prefixes { name.starts_with(kept) } else { name == kept });
        let range = |name: Bytes| if are_prefixes { KeyRange::prefix(name) } else { KeyRange::one(name) };
        (!names.is_empty()).then(|| KeySet(names.into_iter().map(range).collect()))
    }

    pub fn ranges(&self) -> &[KeyRange] {
        &self.0
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.0.iter().any(|range| range.contains(key))
    }

    /// The smallest single range that contains all selected keys.
    pub(crate) fn span(&self) -> KeyRange {
        match &self.0[..] {
            [first, .., last] if last.is_one() => KeyRange::new(first.key.clone(), [&last.key[..], b"\0"].concat()),
            [first, .., last] => KeyRange::new(first.key.clone(), last.range_end.clone()),
            one => one[0].clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_names_are_merged_and_the_span_covers_all_of_them() {
        let names = || ["c/", "a/b/", "a/", "c/"].map(Bytes::from).to_vec();
        let prefixes = KeySet::new(names(), true).unwrap();
        assert_eq!(prefixes.ranges(), [KeyRange::prefix("a/"), KeyRange::prefix("c/")]);
        assert_eq!(prefixes.span(), KeyRange::new("a/", "c0"));
        assert!(prefixes.contains(b"c/1") && !prefixes.contains(b"b/1"));
        let keys = KeySet::new(names(), false).unwrap();
        assert_eq!((keys.ranges().len(), keys.span()), (3, KeyRange::new("a/", "c/\0")));
    }
}
