//! Works from the object names in one cluster's log archive to compute the restore windows and the objects that a
//! restore must read.

mod backups;
mod damage;
mod expiry;
mod summary;
mod timelines;

use std::collections::BTreeSet;

use crate::error::ArchiveError;
use crate::name::{ArchiveName, ArchiveObjectKind};
use crate::target::{ArchiveWindow, RestoreTarget};

pub use backups::{BackupComparison, LoggedBackup};
pub use expiry::ArchiveExpiry;
pub use summary::REGISTERS_PERIOD_US;
pub use timelines::TimelineSpan;

const ENTRIES_PER_BASE_MAX: u64 = 10_000_000;

#[derive(Clone, Default, Debug)]
pub struct ArchiveListing {
    pub names: BTreeSet<ArchiveName>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplayPlan {
    pub base: ArchiveName,
    /// The segments and runs of segments, in replay order. The replay may reach its target before the last segment.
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

    /// Whether this chain can stand in for a later one. Otherwise a rollback may have ended it, and the revisions that
    /// both contain may be writes that the cluster lost.
    fn has_log_of(&self, later: &LogChain, concurrent: &[[TimelineSpan; 2]]) -> bool {
        let is_either = |span: &TimelineSpan| [self.end.timeline, later.end.timeline].contains(&span.number());
        self.end.index <= later.links[0].index || concurrent.iter().any(|pair| pair.iter().all(is_either))
    }

    fn plan_from(&self, base: ArchiveName) -> ReplayPlan {
        let is_needed = |name: &&ArchiveName| name.has_entries() && name.index > base.index;
        ReplayPlan { base, segments: self.links.iter().filter(is_needed).copied().collect(), end: self.end }
    }

    /// The plans from each base that is not beyond `target`, nearest first.
    fn into_plans(self, target: RestoreTarget) -> impl Iterator<Item = ReplayPlan> {
        let precedes = |name: &ArchiveName| match target {
            RestoreTarget::Latest => true,
            RestoreTarget::Revision(revision) => name.revision <= revision,
            RestoreTarget::Time(time_us) => name.time_us <= time_us,
        };
        let bases: Vec<_> = self.links.iter().copied().filter(is_base).filter(precedes).collect();
        bases.into_iter().rev().map(move |base| self.plan_from(base))
    }
}

fn is_base(name: &ArchiveName) -> bool {
    name.kind == ArchiveObjectKind::Base
}

impl ArchiveListing {
    /// All bases and segments, ordered by timeline and index.
    pub fn links(&self) -> impl DoubleEndedIterator<Item = &ArchiveName> + Clone {
        self.names.iter().filter(|name| name.first_index().is_some())
    }

    /// All bases, ordered by timeline and index.
    pub fn bases(&self) -> Vec<ArchiveName> {
        self.names.iter().copied().filter(is_base).collect()
    }

    /// The segments that end after `base` and before the next base of its timeline.
    pub fn followers(&self, base: ArchiveName) -> Vec<ArchiveName> {
        let later = self.names.range(base..).filter(|name| **name != base && name.first_index().is_some());
        later.take_while(|name| name.timeline == base.timeline && !is_base(name)).copied().collect()
    }

    /// Returns the gap-free chains of bases and segments, oldest first. Concurrent archivers can write separate
    /// timelines, so chains are ordered by their end time.
    fn chains(&self) -> Vec<LogChain> {
        let links =
            self.names.iter().filter_map(|name| Some((name.timeline, name.first_index()?, !is_base(name), *name)));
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
    /// plans are fallbacks in case of damage. They start from older bases, or use another window with the same log.
    ///
    /// # Errors
    /// Fails if no window contains the target. [`RestoreTarget::Latest`] also fails if there are entries beyond a gap.
    pub fn plans(&self, target: RestoreTarget) -> Result<impl Iterator<Item = ReplayPlan> + use<>, ArchiveError> {
        let mut chains = self.chains().into_iter().rev().filter(move |chain| chain.window().contains(target));
        let chain = chains.next().ok_or_else(|| self.why_outside(target))?;
        if target == RestoreTarget::Latest && self.last_of(chain.end).index > chain.end.index {
            return Err(ArchiveError::Gap { revision: chain.end.revision });
        }
        let concurrent = self.concurrent_timelines();
        let is_fallback = |other: &LogChain| {
            other.has_log_of(&chain, &concurrent)
                && (target != RestoreTarget::Latest || other.end.index >= chain.end.index)
        };
        let fallbacks = Vec::from_iter(chains.filter(is_fallback));
        Ok([chain].into_iter().chain(fallbacks).flat_map(move |chain| chain.into_plans(target)))
    }

    /// Returns a plan from every base to the end of its window, newest first.
    pub fn all_plans(&self) -> impl Iterator<Item = ReplayPlan> + use<> {
        self.chains().into_iter().rev().flat_map(|chain| chain.into_plans(RestoreTarget::Latest))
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
        ArchiveName::newest(self.links()).map(|name| name.revision)
    }

    /// The first and the last object that show the latest revision.
    pub fn last_change_and_end(&self) -> Option<[ArchiveName; 2]> {
        let end = *ArchiveName::newest(self.links())?;
        Some([*self.links().find(|name| name.revision == end.revision)?, end])
    }

    /// The last base or segment in the timeline of `name`.
    fn last_of(&self, name: ArchiveName) -> ArchiveName {
        let later = self.names.range(name..).take_while(|other| other.timeline == name.timeline);
        later.filter(|other| other.first_index().is_some()).last().copied().unwrap_or(name)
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

    /// Returns the copy of the registers that belongs to a state at `time_us`. The oldest copy is accepted even if its
    /// time is later, because the members' clocks can differ.
    pub fn registers_for(&self, time_us: u64) -> Option<ArchiveName> {
        let oldest = || self.names.iter().copied().find(|name| name.kind == ArchiveObjectKind::Registers);
        self.registers_at(time_us).or_else(oldest)
    }
}
