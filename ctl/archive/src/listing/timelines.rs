//! The extent of each timeline, and which timelines were written at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{ArchiveListing, is_base};
use crate::name::ArchiveName;
use crate::segment::CLOCK_TOLERANCE_US;
use crate::target::timestamp;

/// The first and the last base or segment of a timeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimelineSpan {
    pub first: ArchiveName,
    pub last: ArchiveName,
    pub has_base: bool,
}

impl TimelineSpan {
    pub fn number(&self) -> u64 {
        self.first.timeline
    }

    /// Whether the earlier of the two timelines was still being written after the later one began. That is normal for
    /// two archivers of one cluster, but it also happens if a copy of the cluster's volumes runs beside the original.
    pub fn is_concurrent_with(&self, other: &TimelineSpan) -> bool {
        let (earlier, later) = if self.number() < other.number() { (self, other) } else { (other, self) };
        let continues_into = |one: &TimelineSpan, other: &TimelineSpan| {
            one.last.time_us > other.first.time_us.saturating_add(CLOCK_TOLERANCE_US)
        };
        self.number() != other.number() && continues_into(earlier, later) && continues_into(later, earlier)
    }
}

impl fmt::Display for TimelineSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TimelineSpan { first, last, .. } = self;
        let (from, to) = (timestamp(first.time_us), timestamp(last.time_us));
        write!(
            f,
            "timeline {} (revisions {} to {}, {from:.0} to {to:.0})",
            first.timeline, first.revision, last.revision
        )
    }
}

impl ArchiveListing {
    /// All timelines that have a base or a segment, in the order in which they began.
    pub fn timelines(&self) -> Vec<TimelineSpan> {
        let mut spans = BTreeMap::new();
        for name in self.links() {
            let span =
                spans.entry(name.timeline).or_insert(TimelineSpan { first: *name, last: *name, has_base: false });
            span.last = *name;
            span.has_base |= is_base(name);
        }
        spans.into_values().collect()
    }

    /// Whether the names alone suggest that two timelines belong to one cluster, which only one of them still archives.
    /// Their revisions must fit one log, and one of them must have stored a base after the other ended.
    pub fn has_outlived_twin(&self, [one, other]: [TimelineSpan; 2]) -> bool {
        let names = self.links().filter(|name| [one.number(), other.number()].contains(&name.timeline));
        let (mut positions, mut has_later_base) = (BTreeSet::new(), false);
        for name in names {
            positions.insert((name.index, name.revision));
            has_later_base |= is_base(name) && name.time_us > one.last.time_us.min(other.last.time_us);
        }
        let fits = |a: &(u64, i64), b: &(u64, i64)| a.0 < b.0 && a.1 <= b.1;
        has_later_base && positions.into_iter().is_sorted_by(fits)
    }

    /// The pairs of timelines that were written at the same time, with the earlier one first. A later timeline without
    /// a base is left out, because nothing can be restored from it.
    pub fn concurrent_timelines(&self) -> Vec<[TimelineSpan; 2]> {
        let (spans, mut pairs) = (self.timelines(), Vec::new());
        for (position, later) in spans.iter().enumerate().filter(|(_, span)| span.has_base) {
            let concurrent = spans[..position].iter().filter(|earlier| earlier.is_concurrent_with(later));
            pairs.extend(concurrent.map(|earlier| [*earlier, *later]));
        }
        pairs
    }
}
