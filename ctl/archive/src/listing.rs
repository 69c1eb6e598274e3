//! Works from the object names in one cluster's log archive to compute the restore windows, the objects that a restore
//! must read, and the objects that have expired.

mod summary;

use std::collections::BTreeSet;

use crate::error::ArchiveError;
use crate::name::{ArchiveName, ArchiveObjectKind};
use crate::target::{ArchiveWindow, RestoreTarget};

/// For this long, an object that belongs to no base snapshot is kept, because the upload of that snapshot may still be
/// in progress.
const UPLOAD_GRACE_US: u64 = 6 * 3600 * 1_000_000;
const ENTRIES_PER_BASE_MAX: u64 = 10_000_000;

#[derive(Clone, Default, Debug)]
pub struct ArchiveListing {
    pub names: BTreeSet<ArchiveName>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplayPlan {
    pub base: ArchiveName,
    /// The segments in replay order. The replay may reach its target before the last segment.
    pub segments: Vec<ArchiveName>,
    /// The last object of the restore window. If this object is a segment without entries, the replay does not read it,
    /// because the archiver keeps replacing such segments while the cluster is idle.
    pub end: ArchiveName,
}

impl ReplayPlan {
    /// Whether a new base snapshot is due. It is due if this plan's base is older than `interval_us`, or if too many
    /// entries follow the base for a quick restore.
    pub fn is_base_due(&self, interval_us: u64) -> bool {
        self.end.time_us.saturating_sub(self.base.time_us) >= interval_us
            || self.end.index - self.base.index >= ENTRIES_PER_BASE_MAX
    }

    /// Returns the name of the object that records a failure of this replay.
    pub fn failure(&self) -> ArchiveName {
        ArchiveName::failure(self.base.index, self.end)
    }
}

/// A gap-free sequence of archive objects: a base snapshot, and the bases and segments that follow it, ordered by their
/// first index.
struct LogChain {
    links: Vec<ArchiveName>,
    end: ArchiveName,
    /// The time of `end`, or the start of a chain that continues the log, if a wrong clock made that earlier.
    ended_us: u64,
}

impl LogChain {
    fn window(&self) -> ArchiveWindow {
        let (first, end) = (self.links[0], self.end);
        // A base that is dated after the end was stored while the clock was ahead.
        let dated = self.links.iter().find(|name| is_base(name) && name.time_us <= end.time_us);
        let from_us = dated.unwrap_or(&first).time_us;
        let to_us = end.time_us.max(from_us);
        ArchiveWindow { from_revision: first.revision, to_revision: end.revision, from_us, to_us }
    }

    /// The bases whose time is plausible: not after `now_us`, and not before that of an earlier base.
    fn dated_bases(&self, now_us: u64) -> Vec<ArchiveName> {
        let mut bases = Vec::<ArchiveName>::new();
        for base in self.links.iter().filter(|name| is_base(name) && name.time_us <= now_us) {
            if bases.last().is_none_or(|last| last.time_us <= base.time_us) {
                bases.push(*base);
            }
        }
        bases
    }

    fn plan_from(&self, base: ArchiveName) -> ReplayPlan {
        let is_needed = |name: &&ArchiveName| !is_base(name) && !name.is_idle_stamp() && name.index > base.index;
        ReplayPlan { base, segments: self.links.iter().filter(is_needed).copied().collect(), end: self.end }
    }
}

fn is_base(name: &ArchiveName) -> bool {
    name.kind == ArchiveObjectKind::Base
}

fn is_failure(name: &ArchiveName) -> bool {
    matches!(name.kind, ArchiveObjectKind::Failure { .. })
}

/// Whether `name` is one of the base snapshots or segments in the range whose replay failed, as recorded by `failure`.
fn is_suspect(name: &ArchiveName, failure: &ArchiveName) -> bool {
    let ArchiveObjectKind::Failure { base } = failure.kind else { return false };
    first_index(name).is_some()
        && name.timeline == failure.timeline
        && (name.index > base || (name.index == base && is_base(name)))
        && (name.index, name.time_us) <= (failure.index, failure.time_us)
}

fn first_index(name: &ArchiveName) -> Option<u64> {
    match name.kind {
        ArchiveObjectKind::Base => Some(name.index),
        ArchiveObjectKind::Segment { after } => Some(after),
        ArchiveObjectKind::Part(_) | ArchiveObjectKind::Registers | ArchiveObjectKind::Failure { .. } => None,
    }
}

impl ArchiveListing {
    /// Builds a listing from object names. Names that are not valid archive names are ignored.
    pub fn new<'a>(names: impl IntoIterator<Item = &'a str>) -> ArchiveListing {
        ArchiveListing { names: names.into_iter().filter_map(ArchiveName::parse).collect() }
    }

    /// Returns the listing without the objects in any range whose replay has failed. The result determines which
    /// restore windows are reported and when a new base snapshot is needed. Restores and retention use the whole
    /// listing, because points before the damage remain restorable.
    #[must_use]
    pub fn intact(&self) -> ArchiveListing {
        let failures: Vec<_> = self.names.iter().copied().filter(is_failure).collect();
        let is_intact = |name: &ArchiveName| !failures.iter().any(|failure| is_suspect(name, failure));
        ArchiveListing { names: self.names.iter().copied().filter(is_intact).collect() }
    }

    /// All bases, ordered by timeline and index.
    pub fn bases(&self) -> Vec<ArchiveName> {
        self.names.iter().copied().filter(is_base).collect()
    }

    /// The segments that end after `base` and before the next base of its timeline.
    pub fn followers(&self, base: ArchiveName) -> Vec<ArchiveName> {
        let later = self.names.range(base..).filter(|name| **name != base && first_index(name).is_some());
        later.take_while(|name| name.timeline == base.timeline && !is_base(name)).copied().collect()
    }

    /// Whether the listing records a failed replay whose range ends at or after `time_us`.
    pub fn has_failed_since(&self, time_us: u64) -> bool {
        self.names.iter().any(|name| is_failure(name) && name.time_us >= time_us)
    }

    /// Returns the gap-free chains of bases and segments, oldest first. Concurrent archivers can write separate
    /// timelines, so chains are ordered by their end time.
    fn chains(&self) -> Vec<LogChain> {
        let links =
            self.names.iter().filter_map(|name| Some((name.timeline, first_index(name)?, !is_base(name), *name)));
        let mut chains = Vec::<LogChain>::new();
        // The segments of the current timeline that belong to no chain yet. Such a segment joins the chain of a later
        // base if it reaches that base's index.
        let mut loose = Vec::<ArchiveName>::new();
        for (timeline, first, _, name) in BTreeSet::from_iter(links) {
            match chains.last_mut().filter(|chain| chain.end.timeline == timeline && first <= chain.end.index) {
                Some(chain) => {
                    chain.links.push(name);
                    chain.end = chain.end.max(name);
                }
                None if is_base(&name) => {
                    let spanning = loose.drain(..).filter(|other| other.timeline == timeline && other.index >= first);
                    let links: Vec<_> = [name].into_iter().chain(spanning).collect();
                    chains.push(LogChain { end: links.iter().copied().fold(name, Ord::max), links, ended_us: 0 });
                }
                None => loose.push(name),
            }
        }
        for position in 0..chains.len() {
            let end = chains[position].end;
            let continues = |later: &&LogChain| later.links[0].index >= end.index && later.end.index > end.index;
            let starts = chains[position + 1..].iter().filter(continues).map(|later| later.window().from_us);
            chains[position].ended_us = starts.fold(end.time_us, u64::min);
        }
        chains.sort_by_key(|chain| chain.ended_us);
        chains
    }

    /// Returns the restore windows, oldest first.
    pub fn windows(&self) -> Vec<ArchiveWindow> {
        self.chains().iter().map(LogChain::window).collect()
    }

    /// Returns the replay plans that reach `target`. The first plan starts from the nearest base snapshot. The other
    /// plans start from older bases, and are fallbacks in case the nearest base is damaged.
    ///
    /// # Errors
    /// Fails if no window contains the target. [`RestoreTarget::Latest`] also fails if there are entries beyond a gap.
    pub fn plans(&self, target: RestoreTarget) -> Result<impl Iterator<Item = ReplayPlan> + use<>, ArchiveError> {
        let Some(chain) = self.chains().into_iter().rfind(|chain| chain.window().contains(target)) else {
            return Err(self.why_outside(target));
        };
        if target == RestoreTarget::Latest && self.last_of(chain.end).index > chain.end.index {
            return Err(ArchiveError::Gap { revision: chain.end.revision });
        }
        let precedes = |name: &ArchiveName| match target {
            RestoreTarget::Latest => true,
            RestoreTarget::Revision(revision) => name.revision <= revision,
            RestoreTarget::Time(time_us) => name.time_us <= time_us,
        };
        let bases: Vec<_> = chain.links.iter().copied().filter(is_base).filter(precedes).collect();
        Ok(bases.into_iter().rev().map(move |base| chain.plan_from(base)))
    }

    /// Returns a plan from the first base of each window that has objects from before and after `time_us`, newest
    /// first.
    pub fn plans_spanning(&self, time_us: u64) -> Vec<ReplayPlan> {
        let spans = |chain: &&LogChain| {
            chain.links.iter().any(|name| name.time_us <= time_us)
                && chain.links.iter().any(|name| name.time_us >= time_us)
        };
        self.chains().iter().rev().filter(spans).map(|chain| chain.plan_from(chain.links[0])).collect()
    }

    /// The replay plan for the newest base of a timeline and the segments that follow it without a gap.
    pub fn current_plan(&self, timeline: u64) -> Option<ReplayPlan> {
        let chain =
            self.chains().into_iter().filter(|chain| chain.end.timeline == timeline).max_by_key(|chain| chain.end)?;
        Some(chain.plan_from(chain.links.iter().copied().rfind(is_base)?))
    }

    /// The revision of the latest base or segment, whether or not a window contains it.
    pub fn last_revision(&self) -> Option<i64> {
        let links = self.names.iter().filter(|name| first_index(name).is_some());
        ArchiveName::newest(links).map(|name| name.revision)
    }

    /// The last base or segment in the timeline of `name`.
    fn last_of(&self, name: ArchiveName) -> ArchiveName {
        let later = self.names.range(name..).take_while(|other| other.timeline == name.timeline);
        later.filter(|other| first_index(other).is_some()).last().copied().unwrap_or(name)
    }

    fn why_outside(&self, target: RestoreTarget) -> ArchiveError {
        let chains = self.chains();
        for chain in chains.iter().rev() {
            let last = self.last_of(chain.end);
            if (ArchiveWindow { to_revision: last.revision, to_us: last.time_us, ..chain.window() }).contains(target) {
                return ArchiveError::Gap { revision: chain.end.revision };
            }
        }
        let windows: Vec<_> = chains.iter().rev().take(5).map(|chain| chain.window().to_string()).collect();
        ArchiveError::OutsideWindow(if windows.is_empty() {
            format!("{target}: the log archive has no base snapshot: restore a backup instead")
        } else {
            format!("{target} is not in the log archive: choose a target within {}", windows.join(" or "))
        })
    }

    /// Returns the newest archived copy of the quorum registers that was made at or before `time_us`.
    pub fn registers_at(&self, time_us: u64) -> Option<ArchiveName> {
        let copies = self.names.iter().filter(|name| name.kind == ArchiveObjectKind::Registers);
        copies.filter(|name| name.time_us <= time_us).max_by_key(|name| name.time_us).copied()
    }

    /// Lengthens the retention period `keep_us` by each pause of more than `pause_max_us` between the objects in it.
    /// Such a pause may be a jump of the clock, which must not expire everything before it.
    pub fn period_with_pauses(&self, mut keep_us: u64, pause_max_us: u64) -> u64 {
        let Some(now_us) = self.chains().last().map(|chain| chain.end.time_us) else { return keep_us };
        let links = self.names.iter().filter(|name| first_index(name).is_some());
        let ages: BTreeSet<u64> = links.filter_map(|name| now_us.checked_sub(name.time_us)).collect();
        for (newer_us, older_us) in ages.iter().zip(ages.iter().skip(1)) {
            if *newer_us < keep_us && older_us - newer_us > pause_max_us {
                keep_us = keep_us.saturating_add(older_us - newer_us);
            }
        }
        keep_us
    }

    /// Returns the objects that are not needed to restore any point in the last `keep_us`. They are ordered so that
    /// their deletion can safely be interrupted.
    pub fn expired(&self, keep_us: u64) -> Vec<ArchiveName> {
        let chains = self.chains();
        let Some(now_us) = chains.last().map(|chain| chain.end.time_us) else { return Vec::new() };
        let horizon_us = now_us.saturating_sub(keep_us);
        // A base that may be damaged must not cause the preceding base to expire.
        let intact = self.intact();
        let can_start = |name: &ArchiveName| name.time_us <= horizon_us && intact.names.contains(name);
        let oldest_needed =
            |chain: &LogChain| chain.dated_bases(now_us).into_iter().rfind(can_start).unwrap_or(chain.links[0]);
        // The window that follows a chain may have begun while the clock was behind, so `ended_us` can be too early.
        let is_recent = |chain: &&LogChain| {
            horizon_us <= if chain.end.time_us > now_us { chain.ended_us } else { chain.end.time_us }
        };
        let kept: Vec<_> = chains.iter().filter(is_recent).map(oldest_needed).collect();
        let starts = kept.iter().map(|base| if base.time_us > now_us { 0 } else { base.time_us });
        let registers = starts.min().and_then(|time_us| self.registers_at(time_us));
        let is_needed = |name: &ArchiveName| {
            kept.iter()
                .any(|base| base.timeline == name.timeline && (name.index, name.time_us) >= (base.index, base.time_us))
        };
        let is_abandoned = |name: &ArchiveName| name.time_us < now_us.saturating_sub(UPLOAD_GRACE_US);
        let has_base = |name: &ArchiveName| chains.iter().any(|chain| chain.end.timeline == name.timeline);
        let is_expired = |name: &ArchiveName| match name.kind {
            ArchiveObjectKind::Registers => registers.is_some_and(|oldest| name.time_us < oldest.time_us),
            ArchiveObjectKind::Part(_) if !self.names.contains(&name.owner()) => is_abandoned(name),
            ArchiveObjectKind::Segment { .. } if !has_base(name) => is_abandoned(name),
            ArchiveObjectKind::Base
            | ArchiveObjectKind::Part(_)
            | ArchiveObjectKind::Segment { .. }
            | ArchiveObjectKind::Failure { .. } => !is_needed(name),
        };
        let mut expired: Vec<_> = self.names.iter().copied().filter(is_expired).collect();
        expired.sort_by_key(|name| !is_base(name));
        expired
    }
}
