//! Compares backups with the timelines that were being written when the backups were taken.
//!
//! A backup has every write that was acknowledged before it began, so it continues what its cluster had archived by
//! then. If it does not, two copies of the cluster were alive at once, although only one of them may have an archiver.

use quorate_proto::quorate::v1::LogMark;

use super::ArchiveListing;
use crate::name::ArchiveName;
use crate::segment::CLOCK_TOLERANCE_US;

/// The clocks of a backup and an archiver can put their times out of order by this much.
const ORDER_TOLERANCE_US: u64 = 300_000_000;

/// A backup as a state of its cluster's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoggedBackup {
    pub name: String,
    pub began_us: u64,
    pub mark: LogMark,
}

/// What the names of one timeline say about a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupComparison {
    /// The timeline with this number has a state that the backup cannot continue.
    Foreign(u64),
    /// The backup is foreign if this object [excludes](crate::LogSegment::excludes) it.
    DependsOn(ArchiveName),
}

impl ArchiveListing {
    /// Returns a result for each timeline that was being written when `backup` began.
    pub fn compare_backup(&self, LoggedBackup { began_us, mark, .. }: &LoggedBackup) -> Vec<BackupComparison> {
        let mut timelines = self.timelines();
        // A backup that follows the end of a timeline may be of its successor, as after a rollback of the volumes.
        let all = timelines.clone();
        timelines.retain(|span| {
            let has_successor =
                all.iter().any(|later| later.number() > span.number() && !later.is_concurrent_with(span));
            let tolerance_us = if has_successor { 0 } else { ORDER_TOLERANCE_US };
            span.last.time_us.saturating_add(tolerance_us) >= *began_us
        });
        let compare = |timeline: u64| {
            let is_earlier = |name: &&ArchiveName, by_us| name.time_us.saturating_add(by_us) < *began_us;
            let earlier = self.links().filter(|name| name.timeline == timeline && is_earlier(name, CLOCK_TOLERANCE_US));
            let is_missing = |name: &ArchiveName| {
                (name.index > mark.index && (name.revision < mark.revision || is_earlier(&name, ORDER_TOLERANCE_US)))
                    || (name.index <= mark.index && name.revision > mark.revision)
            };
            if earlier.clone().any(is_missing) {
                return Some(BackupComparison::Foreign(timeline));
            }
            let mut stored = earlier.filter(|name| !name.is_run() && name.first_index() <= Some(mark.index));
            stored.next_back().copied().map(BackupComparison::DependsOn)
        };
        timelines.into_iter().filter_map(|span| compare(span.number())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::BackupComparison::{DependsOn, Foreign};
    use super::*;
    use crate::name::ArchiveObjectKind::{Base, Segment};

    #[test]
    fn a_backup_is_compared_with_what_a_live_timeline_had_archived_before_it() {
        let minute = |count: u64| count * 60_000_000;
        let name = |index: u64, at, kind| ArchiveName { timeline: 7, index, time_us: minute(at), revision: 5, kind };
        let names = [name(10, 10, Base), name(20, 20, Segment { after: 10 }), name(30, 40, Segment { after: 20 })];
        let listing = ArchiveListing { names: names.into() };
        for (case, index, revision, at, expected) in [
            ("before the timeline", 50, 9, 9, None),
            ("long after its end", 5, 2, 46, None),
            ("beyond what was archived", 25, 5, 30, Some(DependsOn(names[1]))),
            ("slightly behind, as with a clock that is ahead", 15, 5, 21, Some(DependsOn(names[1]))),
            ("far behind", 15, 5, 26, Some(Foreign(7))),
            ("a lower revision at a higher index", 25, 4, 21, Some(Foreign(7))),
            ("a higher revision at a lower index", 15, 6, 21, Some(Foreign(7))),
        ] {
            let mark = LogMark { index, revision, ..LogMark::default() };
            let backup = LoggedBackup { name: String::new(), began_us: minute(at), mark };
            assert_eq!(listing.compare_backup(&backup), Vec::from_iter(expected), "{case}");
        }
        let successor = ArchiveName { timeline: 8, ..name(12, 43, Base) };
        let rolled_back = ArchiveListing { names: names.into_iter().chain([successor]).collect() };
        let mark = LogMark { index: 12, revision: 5, ..LogMark::default() };
        assert_eq!(rolled_back.compare_backup(&LoggedBackup { name: String::new(), began_us: minute(42), mark }), []);
    }
}
