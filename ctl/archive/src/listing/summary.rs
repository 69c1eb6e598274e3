//! Keeps the listing of a long archive small, by replacing each run of consecutive older objects with a single name.
//!
//! A summarized listing has the same restore windows as the full listing. A merged name expires only if all objects
//! that it represents have expired in the full listing. A replay lists the segments of a run when it reaches them.

use std::collections::BTreeSet;

use super::{ArchiveListing, is_base};
use crate::name::ArchiveName;
use crate::name::ArchiveObjectKind::{Base, Part, Registers, Run, Segment};
use crate::segment::CLOCK_TOLERANCE_US;

/// For older copies of the quorum registers, a summarized listing keeps only the last copy in each period of this
/// length.
pub const REGISTERS_PERIOD_US: u64 = 6 * 3600 * 1_000_000;

/// Returns a single name that represents both `run` and `next`, the following name in the listing. Returns `None` if
/// they cannot be merged.
fn merge(run: ArchiveName, next: ArchiveName) -> Option<ArchiveName> {
    let first_end = |name: ArchiveName| if let Run { first_end, .. } = name.kind { first_end } else { name.index };
    match (run.kind, next.kind) {
        _ if run.timeline != next.timeline => None,
        (Segment { after: first } | Run { after: first, .. }, Segment { after } | Run { after, .. }) => {
            let kind = Run { after: first.min(after), first_end: first_end(run).min(first_end(next)) };
            (after <= run.index).then_some(ArchiveName { kind, ..next })
        }
        (Part(_), Part(_)) if run.part(0) == next.part(0) => Some(next),
        (Registers, Registers) if run.time_us / REGISTERS_PERIOD_US == next.time_us / REGISTERS_PERIOD_US => Some(next),
        _ => None,
    }
}

/// Whether the time in the names stops or decreases between two segments, which [`crate::TimeSearch`] must see.
fn shows_clock_step(previous: ArchiveName, next: ArchiveName) -> bool {
    let stops = next.time_us == previous.time_us && next.index > previous.index;
    stops || next.time_us.saturating_add(CLOCK_TOLERANCE_US) < previous.time_us
}

impl ArchiveListing {
    /// Merges each run of consecutive objects into one name, except for the `detailed` most recent names. A few names
    /// remain for each base snapshot, gap, clock step and record of damage. If such a record is added later, it
    /// excludes the whole run from the restore windows.
    pub fn summarize(&mut self, detailed: usize) {
        let mut times: Vec<u64> = self.names.iter().map(|name| name.time_us).collect();
        let Some(position) = times.len().checked_sub(detailed + 1) else { return };
        let last_merged_us = *times.select_nth_unstable(position).1;
        let subjects: BTreeSet<_> = self.names.iter().filter_map(ArchiveName::subject).collect();
        let damaged: BTreeSet<_> = self.names.difference(&self.intact().names).copied().collect();
        let (mut names, mut is_open, mut was_damaged) = (Vec::<ArchiveName>::new(), false, false);
        let (mut follows_base, mut previous) = (false, None);
        for name in std::mem::take(&mut self.names) {
            let mut stays = name.time_us > last_merged_us || subjects.contains(&name);
            follows_base |= is_base(&name);
            if name.has_entries() {
                // The first segment after a base is read to check its encryption key and storage class.
                stays |= std::mem::take(&mut follows_base);
                stays |= previous.replace(name).is_some_and(|previous| shows_clock_step(previous, name));
            }
            let is_damaged = damaged.contains(&name);
            let run = names.last_mut().filter(|_| is_open && !stays && is_damaged == was_damaged);
            match run.and_then(|run| Some((merge(*run, name)?, run))) {
                Some((merged, run)) => *run = merged,
                None => names.push(name),
            }
            (is_open, was_damaged) = (!stays, is_damaged);
        }
        self.names = names.into_iter().collect();
    }

    /// Returns `name` if the listing contains it, or else a merged name that may represent it.
    pub fn cover(&self, name: ArchiveName) -> Option<ArchiveName> {
        let mut later = self.names.range(ArchiveName { kind: Base, ..name }..).copied();
        let run = match name.kind {
            _ if self.names.contains(&name) => return Some(name),
            Segment { .. } | Run { .. } => later.find(ArchiveName::is_run),
            _ => later.find(|other| *other > name),
        };
        run.filter(|run| merge(name, *run) == Some(*run))
    }
}
