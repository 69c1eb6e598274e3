//! Decides which objects of an archive have expired.
//!
//! A listing can be incomplete, so an object never expires because it seems to have no base or to precede a gap. It
//! expires only if a base replaces it. Such a base is later than the object and older than the retention period, so no
//! point in that period needs anything before it. A name that is missing from the listing can only delay a deletion.

use std::collections::{BTreeMap, BTreeSet};

use super::{ArchiveListing, LogChain, is_base};
use crate::name::{ArchiveName, ArchiveObjectKind};

/// For this long, an object that belongs to no base snapshot is kept, because the upload of that snapshot may still be
/// in progress.
const UPLOAD_GRACE_US: u64 = 6 * 3600 * 1_000_000;

#[derive(Default, Debug)]
pub struct ArchiveExpiry {
    /// The expired objects, ordered so that their deletion can safely be interrupted.
    pub expired: Vec<ArchiveName>,
    /// The bases and the copy of the registers that replace them. They must be read before anything is deleted.
    pub replacements: BTreeSet<ArchiveName>,
}

fn precedes(name: &ArchiveName, base: &ArchiveName) -> bool {
    (name.index, name.time_us) < (base.index, base.time_us)
}

impl LogChain {
    /// The last base that is no later than `horizon_us` and is in `usable`. A base whose time is after `now_us`, or
    /// before that of an earlier base, was dated by a wrong clock and does not count.
    fn last_base_before(&self, horizon_us: u64, now_us: u64, usable: &ArchiveListing) -> Option<ArchiveName> {
        let mut bases = Vec::<ArchiveName>::new();
        for base in self.links.iter().filter(|name| is_base(name) && name.time_us <= now_us) {
            if bases.last().is_none_or(|last| last.time_us <= base.time_us) {
                bases.push(*base);
            }
        }
        bases.into_iter().rfind(|base| base.time_us <= horizon_us && usable.names.contains(base))
    }

    /// The window that follows a chain may have begun while the clock was behind, so `ended_us` can be too early. It is
    /// used only if the chain ends in the future.
    fn last_time(&self, now_us: u64) -> u64 {
        if self.end.time_us > now_us { self.ended_us } else { self.end.time_us }
    }
}

impl ArchiveListing {
    /// Lengthens the retention period `keep_us` by each pause of more than `pause_max_us` between the objects in it.
    /// Such a pause may be a jump of the clock, which must not expire everything before it.
    pub fn period_with_pauses(&self, mut keep_us: u64, pause_max_us: u64) -> u64 {
        let Some(now_us) = self.chains().last().map(|chain| chain.end.time_us) else { return keep_us };
        let ages: BTreeSet<u64> = self.links().filter_map(|name| now_us.checked_sub(name.time_us)).collect();
        for (newer_us, older_us) in ages.iter().zip(ages.iter().skip(1)) {
            if *newer_us < keep_us && older_us - newer_us > pause_max_us {
                keep_us = keep_us.saturating_add(older_us - newer_us);
            }
        }
        keep_us
    }

    /// Returns the objects that no point in the last `keep_us` needs. Only the objects in `usable` can replace others.
    /// The period ends with the archive. `clock_us` only shows which objects a wrong clock has dated in the future.
    pub fn expiry(&self, keep_us: u64, usable: &ArchiveListing, clock_us: u64) -> ArchiveExpiry {
        let (chains, mut expiry) = (self.chains(), ArchiveExpiry::default());
        let Some(now_us) = chains.last().map(|chain| chain.end.time_us) else { return expiry };
        let (horizon_us, now_us) = (now_us.saturating_sub(keep_us), now_us.max(clock_us));
        let (mut replacing, mut needed) = (Vec::new(), Vec::new());
        let mut timeline_ends: BTreeMap<_, _> = self.links().map(|name| (name.timeline, name.time_us)).collect();
        for chain in &chains {
            let base = chain.last_base_before(horizon_us, now_us, usable);
            replacing.extend(base);
            needed.extend((chain.last_time(now_us) >= horizon_us).then(|| base.unwrap_or(chain.links[0])));
            if self.last_of(chain.end) == chain.end {
                timeline_ends.insert(chain.end.timeline, chain.last_time(now_us));
            }
        }
        let replacement = |name: &ArchiveName| {
            let replaces = |base: &ArchiveName| match timeline_ends.get(&name.timeline) {
                _ if base.timeline == name.timeline => precedes(name, base),
                end_us => *end_us.unwrap_or(&name.time_us) <= base.time_us,
            };
            let is_needed = needed.iter().any(|base| base.timeline == name.timeline && !precedes(name, base));
            replacing.iter().copied().rfind(replaces).filter(|_| !is_needed)
        };
        // The registers are kept from the oldest object that stays, whether or not the listing shows a base for it.
        let kept = self.links().filter(|name| replacement(name).is_none());
        let continuing: BTreeSet<_> = kept.clone().map(|name| name.timeline).collect();
        let oldest_us = kept.map(|name| if is_base(name) && name.time_us > now_us { 0 } else { name.time_us }).min();
        let replaced_us = replacing.iter().map(|base| base.time_us).max();
        let registers = oldest_us.min(replaced_us).and_then(|time_us| usable.registers_at(time_us));
        // A timeline that stays keeps a copy of its own, because another timeline may be a clone's.
        let copies = usable.names.iter().filter(|name| name.kind == ArchiveObjectKind::Registers);
        let old_copies = copies.filter(|name| registers.is_some_and(|last| name.time_us <= last.time_us));
        let own_copies: BTreeMap<_, _> = old_copies.map(|name| (name.timeline, *name)).collect();
        let next_copy =
            |timeline| if continuing.contains(timeline) { own_copies.get(timeline).copied() } else { registers };
        let may_be_uploading = |name: &ArchiveName| {
            let has_base = match name.kind {
                ArchiveObjectKind::Part(_) => self.names.contains(&name.owner()),
                _ => chains.iter().any(|chain| chain.end.timeline == name.timeline),
            };
            !has_base && name.time_us >= now_us.saturating_sub(UPLOAD_GRACE_US)
        };
        for name in self.names.iter().filter(|name| name.time_us <= horizon_us || name.time_us > now_us) {
            let replaced_by = match name.subject().unwrap_or(*name).kind {
                ArchiveObjectKind::Registers => next_copy(&name.timeline).filter(|copy| name.time_us < copy.time_us),
                _ => replacement(name).filter(|_| !may_be_uploading(name)),
            };
            expiry.expired.extend(replaced_by.and(Some(*name)));
            expiry.replacements.extend(replaced_by);
        }
        expiry.expired.sort_by_key(|name| !is_base(name));
        expiry
    }
}
