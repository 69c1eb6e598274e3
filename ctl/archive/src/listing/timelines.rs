//! The extent of each timeline, and which timelines were written at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{ArchiveListing, is_base};
use crate::name::ArchiveName;
use crate::segment::CLOCK_TOLERANCE_US;
use crate::target::timestamp;

/// A writer counts as silent after this long. A running archiver also stores segments while its cluster is idle.
const SILENCE_US: u64 = 300_000_000;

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

    /// Whether the indexes and revisions in the names of two timelines could come from one log.
    pub fn names_fit_one_log(&self, [earlier, later]: [TimelineSpan; 2]) -> bool {
        let names = self.links().filter(|name| [earlier.number(), later.number()].contains(&name.timeline));
        let positions: BTreeSet<_> = names.map(|name| (name.index, name.revision)).collect();
        Some(later.last.index) >= earlier.first.first_index()
            && positions.into_iter().is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1)
    }

    /// The pairs of timelines that may have been written at the same time, with the earlier one first.
    ///
    /// Nothing can be restored from a timeline without a base. It counts only if it contradicts the timeline that a
    /// restore would use instead, and its writer has not fallen silent before that one's. It may be the original's.
    pub fn concurrent_timelines(&self) -> Vec<[TimelineSpan; 2]> {
        let (spans, mut pairs) = (self.timelines(), Vec::new());
        let restored = spans.iter().filter(|span| span.has_base).max_by_key(|span| span.last.time_us);
        for (position, later) in spans.iter().enumerate() {
            let concurrent = spans[..position].iter().filter(|earlier| {
                if later.has_base {
                    return earlier.is_concurrent_with(later);
                }
                let is_active = earlier.last.time_us < later.last.time_us.saturating_add(SILENCE_US);
                restored == Some(earlier) && is_active && !self.names_fit_one_log([**earlier, *later])
            });
            pairs.extend(concurrent.map(|earlier| [*earlier, *later]));
        }
        pairs
    }
}
