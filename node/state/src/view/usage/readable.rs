//! The keys that a caller may read, as a sequence that can be measured and indexed in O(log n).

use std::ops::Bound;

use bytes::Bytes;

use crate::model::kv::{FROM_KEY, KeyRange};
use crate::storage::catalog::key_intervals::{IntervalEnd, KeyIntervals};
use crate::storage::store::KeyUsage;
use crate::storage::tree::KeyTree;

pub(super) type Measure = fn(KeyUsage) -> u64;

/// A span of consecutive readable keys. `start` and `end` each represent a position as the total usage of the readable
/// keys before that position.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeySpan {
    pub start: KeyUsage,
    pub end: KeyUsage,
}

impl KeySpan {
    pub fn usage(self) -> KeyUsage {
        self.end - self.start
    }
}

#[derive(Debug)]
struct ReadableInterval {
    start: Bytes,
    /// The usage of the unreadable keys before the interval.
    hidden: KeyUsage,
    /// The usage of the readable keys up to the end of the interval.
    through: KeyUsage,
}

/// The keys that a caller may read. The results of all methods are independent of the keys that the caller may not
/// read.
#[derive(Debug)]
pub(super) struct ReadableKeys<'a> {
    tree: &'a KeyTree,
    intervals: Vec<ReadableInterval>,
    total: KeyUsage,
}

impl<'a> ReadableKeys<'a> {
    pub fn new(tree: &'a KeyTree, readable: &KeyIntervals) -> ReadableKeys<'a> {
        let (mut intervals, mut total) = (Vec::new(), KeyUsage::default());
        for (start, end) in readable.iter() {
            let hidden = tree.usage_before(Bound::Excluded(start)) - total;
            let end = match end {
                IntervalEnd::Before(end) => Bound::Excluded(&end[..]),
                IntervalEnd::Unbounded => Bound::Unbounded,
            };
            total = tree.usage_before(end) - hidden;
            intervals.push(ReadableInterval { start: start.clone(), hidden, through: total });
        }
        ReadableKeys { tree, intervals, total }
    }

    /// Returns the total usage of the readable keys that sort before `key`.
    pub fn before(&self, key: &[u8]) -> KeyUsage {
        let started = self.intervals.partition_point(|interval| &interval.start[..] <= key);
        let Some(interval) = self.intervals[..started].last() else { return KeyUsage::default() };
        let before = self.tree.usage_before(Bound::Excluded(key)) - interval.hidden;
        std::cmp::min_by_key(before, interval.through, |usage| usage.total_bytes())
    }

    pub fn span_of_prefix(&self, prefix: &Bytes) -> KeySpan {
        let end = KeyRange::prefix(prefix.clone()).range_end;
        KeySpan { start: self.before(prefix), end: if end == FROM_KEY { self.total } else { self.before(&end) } }
    }

    /// Returns the span that contains only `key`, which must be readable.
    pub fn span_of_key(&self, key: &[u8]) -> KeySpan {
        let start = self.before(key);
        KeySpan { start, end: start + self.tree.usage_of(key) }
    }

    /// Returns the first readable key at which the running sum of `measure` exceeds `offset`. `offset` must be less
    /// than the sum over all readable keys.
    pub fn key_at(&self, measure: Measure, offset: u64) -> &'a [u8] {
        let interval = &self.intervals[self.intervals.partition_point(|interval| measure(interval.through) <= offset)];
        self.tree.key_at_offset(measure, offset + measure(interval.hidden)).expect("the offset is below the total")
    }

    /// The first key of a span, including deleted keys that still have history.
    pub fn first_key(&self, span: KeySpan) -> Option<&'a [u8]> {
        let start = span.start.total_bytes();
        (start < span.end.total_bytes()).then(|| self.key_at(KeyUsage::total_bytes, start))
    }

    /// The longest prefix that all keys of a span share, and whether the span has more than one key.
    pub fn common_prefix(&self, span: KeySpan) -> (Bytes, bool) {
        let Some(first) = self.first_key(span) else { return (Bytes::new(), false) };
        let last = self.key_at(KeyUsage::total_bytes, span.end.total_bytes() - 1);
        let shared = first.iter().zip(last.iter()).take_while(|(a, b)| a == b).count();
        (Bytes::copy_from_slice(&first[..shared]), first != last)
    }
}
