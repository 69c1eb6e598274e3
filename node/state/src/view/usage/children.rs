//! Finds the children of a key prefix, or the largest children, in a bounded number of tree searches.
//!
//! The ranking of a first level with up to 1,024 children is exact. Otherwise it covers at least
//! every child with more than 0.1% of the total. A report has at most 2,000 rows, and names are cut
//! to 1,024 bytes.

use bytes::Bytes;

use super::readable::{KeySpan, Measure, ReadableKeys};

/// How the keys under a prefix are divided into children. The keys of each child are consecutive.
#[derive(Clone, Copy, Debug)]
pub(super) enum ChildRule<'a> {
    /// A child's prefix ends with the next separator. A separator directly after the parent's prefix is skipped.
    Separator(&'a [u8]),
    NextByte,
    /// A child is a Kubernetes resource.
    Resource,
    /// A child is a Kubernetes resource in one namespace.
    NamespacedResource,
}

impl ChildRule<'_> {
    /// Returns the length of the child's prefix within `rest`, which is the key without the parent's prefix. Returns
    /// `None` if the key itself is the child.
    fn prefix_len(self, rest: &[u8]) -> Option<usize> {
        match self {
            ChildRule::Separator(separator) => {
                segment_end(rest, if rest.starts_with(separator) { separator.len() } else { 0 }, separator)
            }
            ChildRule::NextByte => (!rest.is_empty()).then_some(1),
            ChildRule::Resource => {
                let first = segment_end(rest, 0, b"/")?;
                // The keys of custom resources start with their API group, and the keys of Services and Endpoints start
                // with `services/`. In both cases, the resource also includes the second segment.
                let is_group = rest[..first].contains(&b'.') || &rest[..first] == b"services/";
                if is_group { segment_end(rest, first, b"/") } else { Some(first) }
            }
            ChildRule::NamespacedResource => segment_end(rest, ChildRule::Resource.prefix_len(rest)?, b"/"),
        }
    }
}

/// The position after the first separator at or after `from`.
fn segment_end(key: &[u8], from: usize, separator: &[u8]) -> Option<usize> {
    let position = key[from..].windows(separator.len()).position(|window| window == separator)?;
    Some(from + position + separator.len())
}

/// A group of keys: either all keys with one prefix, or a single key.
#[derive(Clone, Debug)]
pub(super) struct KeyGroup {
    pub name: Bytes,
    pub is_prefix: bool,
    pub span: KeySpan,
}

/// The children that a search has found, in key order.
#[derive(Debug)]
pub(super) struct FoundChildren {
    pub children: Vec<KeyGroup>,
    /// An upper bound on the size of any child that the search missed.
    pub missing_max: u64,
    /// Whether the search found every child, including children of size 0.
    pub is_complete: bool,
}

/// An iterator over the children of one prefix, in key order.
#[derive(Debug)]
pub(super) struct Children<'a> {
    pub keys: &'a ReadableKeys<'a>,
    pub rule: ChildRule<'a>,
    pub parent_len: usize,
    /// The keys that have not been returned yet.
    pub rest: KeySpan,
}

impl Children<'_> {
    fn child_with(&self, key: &[u8]) -> KeyGroup {
        match self.rule.prefix_len(&key[self.parent_len..]) {
            Some(len) => {
                let name = Bytes::copy_from_slice(&key[..self.parent_len + len]);
                KeyGroup { span: self.keys.span_of_prefix(&name), name, is_prefix: true }
            }
            None => KeyGroup { span: self.keys.span_of_key(key), name: Bytes::copy_from_slice(key), is_prefix: false },
        }
    }

    /// Returns the first `steps` children. If there are more, samples the rest at `steps` evenly spaced offsets in the
    /// running sum of `measure`, and also returns the child at each offset. The sampling finds every child that is at
    /// least as large as the distance between two offsets.
    pub fn search(mut self, measure: Measure, steps: usize) -> FoundChildren {
        let mut children: Vec<KeyGroup> = self.by_ref().take(steps).collect();
        let (mut offset, end) = (measure(self.rest.start), measure(self.rest.end));
        let distance = (end - offset).div_ceil(steps as u64);
        let mut found_bytes = 0;
        let rest_bytes = self.rest.usage().total_bytes();
        while offset < end {
            let child = self.child_with(self.keys.key_at(measure, offset));
            found_bytes += child.span.usage().total_bytes();
            offset += (measure(child.span.end) - offset).next_multiple_of(distance);
            children.push(child);
        }
        let is_complete = found_bytes == rest_bytes;
        FoundChildren { children, missing_max: if is_complete { 0 } else { distance.saturating_sub(1) }, is_complete }
    }
}

impl Iterator for Children<'_> {
    type Item = KeyGroup;

    fn next(&mut self) -> Option<KeyGroup> {
        let child = self.child_with(self.keys.first_key(self.rest)?);
        self.rest.start = child.span.end;
        Some(child)
    }
}
