//! Decides what an archive holds, what can be restored from it, and what may be deleted.
//!
//! Reports, restores, undo, replicas and retention all call [`ArchiveEvidence::assess`], so they cannot disagree about
//! the same evidence.

use crate::error::ArchiveError;
use crate::listing::{ArchiveExpiry, ArchiveListing, LoggedBackup, ReplayPlan, TimelineSpan};
use crate::name::ArchiveName;
use crate::segment::LogSegment;
use crate::target::{ArchiveWindow, RestoreTarget};

/// What a process has observed of one archive.
#[derive(Clone, Default, Debug)]
pub struct ArchiveEvidence {
    /// The listed objects and the records of damage, including the records that this process could not store.
    pub listing: ArchiveListing,
    /// What this process cannot read although it may be intact, in the form of records of damage. Cold storage, a lost
    /// key and a denial can all end, so these records are never stored.
    pub unreadable: Vec<ArchiveName>,
    /// The pairs of timelines that were written at the same time, and were not found to hold the same log.
    pub conflicts: Vec<[u64; 2]>,
    /// The timelines that a backup from their time does not continue, each with such a backup.
    pub foreign_backups: Vec<(u64, LoggedBackup)>,
}

#[derive(Debug)]
pub struct ArchiveAssessment<'a> {
    listed: &'a ArchiveListing,
    /// The objects that are not known to be damaged or unreadable.
    pub usable: ArchiveListing,
    /// The usable objects, without those whose revisions a restore would look for in a later, damaged window.
    pub reachable: ArchiveListing,
    /// The ranges that can be restored, oldest first.
    pub windows: Vec<ArchiveWindow>,
    /// The listed objects that are known to be damaged.
    pub damaged: Vec<ArchiveName>,
    /// Set if a restore must name a timeline.
    pub conflict: Option<ArchiveError>,
}

impl ArchiveEvidence {
    pub fn assess(&self) -> ArchiveAssessment<'_> {
        let listed = &self.listing;
        let usable = ArchiveListing { names: listed.names.iter().chain(&self.unreadable).copied().collect() }.intact();
        let damaged = listed.names.difference(&listed.intact().names).copied().collect();
        let reachable = listed.reachable(&usable);
        ArchiveAssessment {
            listed,
            windows: reachable.windows(),
            usable,
            reachable,
            damaged,
            conflict: self.conflict(|_, _| true),
        }
    }

    /// Returns why a replica must not apply the segment `name`, which continues its state. `followed` is the timeline
    /// that the replica has read so far.
    ///
    /// A replica stays on its timeline during a conflict. It stops only where a copy of the cluster may have taken that
    /// timeline over, which the original shows afterwards with a new timeline or a backup.
    pub fn doubt_about(&self, name: ArchiveName, segment: &LogSegment, followed: Option<u64>) -> Option<ArchiveError> {
        let is_change = followed.is_some_and(|followed| followed != name.timeline);
        self.conflict(|timeline, rival_us| {
            timeline == name.timeline
                && (is_change || (segment.may_be_of_copy && rival_us >= segment.start.complete_us))
        })
    }

    /// Returns the first conflict that `counts` accepts. It gets the timeline that was there first, and the time at
    /// which the other writer appeared.
    fn conflict(&self, counts: impl Fn(u64, u64) -> bool) -> Option<ArchiveError> {
        let is_conflict = |[earlier, later]: &[TimelineSpan; 2]| {
            self.conflicts.contains(&[earlier.number(), later.number()])
                && counts(earlier.number(), later.first.time_us)
        };
        if let Some([earlier, later]) = self.listing.concurrent_timelines().into_iter().find(is_conflict) {
            return Some(ArchiveError::TwoWriters(format!("{earlier} and {later}")));
        }
        self.foreign_backups.iter().filter(|(number, backup)| counts(*number, backup.began_us)).find_map(
            |(number, backup)| {
                let timeline = self.listing.timelines().into_iter().find(|span| span.number() == *number)?;
                Some(ArchiveError::ForeignBackup { backup: backup.name.clone(), timeline: timeline.to_string() })
            },
        )
    }
}

impl ArchiveAssessment<'_> {
    /// Returns the ways to reach `target`, best first.
    ///
    /// # Errors
    /// Fails if timelines conflict, or as [`ArchiveListing::plans`] does.
    pub fn plans(&self, target: RestoreTarget) -> Result<impl Iterator<Item = ReplayPlan> + use<>, ArchiveError> {
        self.conflict.clone().map_or_else(|| self.listed.plans(target), Err)
    }

    /// Returns why the last archived state cannot be restored, although the archive has a base.
    pub fn blocker_to_latest(&self) -> Option<ArchiveError> {
        let end = match self.plans(RestoreTarget::Latest) {
            Err(ArchiveError::OutsideWindow(_)) => return None,
            Err(error) => return Some(error),
            Ok(mut plans) => plans.next()?.end,
        };
        let reached = self.reachable.plans(RestoreTarget::Latest).ok().and_then(|mut plans| plans.next());
        let cause = if reached.is_none_or(|plan| plan.end.index != end.index) {
            "an object that the latest state needs is unusable"
        } else if self.listed.registers_for(end.time_us).is_none_or(|copy| !self.usable.names.contains(&copy)) {
            "the last copy of the registers is missing or unusable"
        } else {
            return None;
        };
        Some(ArchiveError::Damaged(cause.to_owned()))
    }

    /// Returns what retention may delete. See [`ArchiveListing::period_with_pauses`] and [`ArchiveListing::expiry`].
    ///
    /// # Errors
    /// Fails if something has expired while timelines conflict. Either writer may be a copy, which must not delete the
    /// other's objects or the evidence of the conflict.
    pub fn expiry(&self, keep_us: u64, pause_max_us: u64, clock_us: u64) -> Result<ArchiveExpiry, ArchiveError> {
        let expiry = self.listed.expiry(self.listed.period_with_pauses(keep_us, pause_max_us), &self.usable, clock_us);
        self.conflict.clone().filter(|_| !expiry.expired.is_empty()).map_or(Ok(expiry), Err)
    }
}
