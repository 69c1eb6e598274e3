//! Sets of keys as sorted, disjoint intervals.

use bytes::Bytes;

use crate::model::kv::{FROM_KEY, KeyRange};

/// The exclusive end of an interval.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum IntervalEnd {
    Before(Bytes),
    Unbounded,
}

#[derive(Clone, Debug)]
pub(crate) struct KeyIntervals(Vec<(Bytes, IntervalEnd)>);

impl KeyIntervals {
    pub fn union<'a>(ranges: impl Iterator<Item = &'a KeyRange>) -> KeyIntervals {
        let end = |range: &KeyRange| match &range.range_end[..] {
            [] => IntervalEnd::Before([&range.key[..], &[0]].concat().into()),
            FROM_KEY => IntervalEnd::Unbounded,
            _ => IntervalEnd::Before(range.range_end.clone()),
        };
        let mut intervals: Vec<_> =
            ranges.filter(|range| !range.is_empty()).map(|range| (range.key.clone(), end(range))).collect();
        intervals.sort_unstable();
        intervals.dedup_by(|(start, end), (_, previous_end)| {
            let touches = IntervalEnd::Before(start.clone()) <= *previous_end;
            if touches && end > previous_end {
                previous_end.clone_from(end);
            }
            touches
        });
        KeyIntervals(intervals)
    }

    pub fn everything() -> KeyIntervals {
        KeyIntervals(vec![(Bytes::new(), IntervalEnd::Unbounded)])
    }

    /// The keys that are in both sets.
    pub fn intersection(&self, other: &KeyIntervals) -> KeyIntervals {
        // Each common interval begins where an interval of one of the sets begins.
        let common = |(start, _): &(Bytes, IntervalEnd)| {
            Some((start.clone(), self.end_after(start)?.min(other.end_after(start)?).clone()))
        };
        let mut intervals: Vec<_> = self.iter().chain(other.iter()).filter_map(common).collect();
        intervals.sort_unstable();
        intervals.dedup();
        KeyIntervals(intervals)
    }

    /// The start and end of each interval, ascending.
    pub fn iter(&self) -> impl Iterator<Item = &(Bytes, IntervalEnd)> {
        self.0.iter()
    }

    /// Returns the end of the interval that contains `key`, or `None` if no interval contains it.
    pub fn end_after(&self, key: &[u8]) -> Option<&IntervalEnd> {
        let (_, end) = &self.0[self.0.partition_point(|(start, _)| &start[..] <= key).checked_sub(1)?];
        match end {
            IntervalEnd::Before(bound) if &bound[..] <= key => None,
            _ => Some(end),
        }
    }
}
