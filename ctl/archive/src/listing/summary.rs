//! Keeps the listing of a long archive small, by replacing each run of consecutive older objects with a single name.
//!
//! A summarized listing has the same restore windows as the full listing. A merged name expires only if all objects
//! that it represents have expired in the full listing. A summarized listing cannot be used for a replay, because a
//! name that represents several segments is not the name of a stored object.

use std::collections::BTreeSet;
use std::mem::discriminant;

use super::{ArchiveListing, is_failure, is_suspect};
use crate::name::{ArchiveName, ArchiveObjectKind};

/// For older copies of the quorum registers, a summarized listing keeps only the last copy in each period of this
/// length.
const REGISTERS_PERIOD_US: u64 = 6 * 3600 * 1_000_000;

/// Returns a single name that represents both `run` and `next`, the following name in the listing. Returns `None` if
/// they cannot be merged.
fn merge(run: ArchiveName, next: ArchiveName) -> Option<ArchiveName> {
    use ArchiveObjectKind::{Part, Registers, Segment};
    match (run.kind, next.kind) {
        _ if run.timeline != next.timeline => None,
        (Segment { after: first }, Segment { after }) if after <= run.index => {
            Some(ArchiveName { kind: Segment { after: first.min(after) }, ..next })
        }
        (Part(_), Part(_)) if run.part(0) == next.part(0) => Some(next),
        (Registers, Registers) if run.time_us / REGISTERS_PERIOD_US == next.time_us / REGISTERS_PERIOD_US => Some(next),
        _ => None,
    }
}

impl ArchiveListing {
    /// Merges each run of consecutive objects into one name, except for the `detailed` most recent names. A few names
    /// remain for each base snapshot, gap and failed replay.
    ///
    /// Names inside the range of a failed replay are not merged with names outside it. The listing must therefore
    /// already contain the record of every failed replay that affects the merged names.
    pub fn summarize(&mut self, detailed: usize) {
        let mut times: Vec<u64> = self.names.iter().map(|name| name.time_us).collect();
        times.sort_unstable();
        let Some(&last_merged_us) = times.iter().rev().nth(detailed) else { return };
        let failures: Vec<_> = self.names.iter().copied().filter(is_failure).collect();
        let is_damaged = |name: &ArchiveName| failures.iter().any(|failure| is_suspect(name, failure));
        let (mut names, mut run, mut follows_base) = (BTreeSet::new(), None::<ArchiveName>, false);
        for name in std::mem::take(&mut self.names) {
            let is_old = name.time_us <= last_merged_us;
            let merged =
                run.filter(|run| is_old && is_damaged(run) == is_damaged(&name)).and_then(|run| merge(run, name));
            if merged.is_some() {
                run = merged;
                continue;
            }
            names.extend(run.replace(name));
            match name.kind {
                ArchiveObjectKind::Base => follows_base = true,
                // The first segment after a base is not merged, so that it can be read to check its encryption key and
                // storage class.
                ArchiveObjectKind::Segment { .. } if follows_base => {
                    follows_base = false;
                    names.extend(run.take());
                }
                _ => {}
            }
        }
        names.extend(run);
        self.names = names;
    }

    /// Whether the listing contains `name` itself, or a merged name that represents it.
    pub fn covers(&self, name: ArchiveName) -> bool {
        // Start the search before `name`. If `name` is the last segment of a run, the run's merged name sorts before
        // it: both have the same end position, and the run starts earlier.
        let later = self.names.range(ArchiveName { kind: ArchiveObjectKind::Base, ..name }..);
        let includes = |run: ArchiveName| run == name || merge(name, run) == Some(run);
        let mut runs = later.copied().filter(|run| discriminant(&run.kind) == discriminant(&name.kind));
        runs.find(|run| includes(*run) || *run > name).is_some_and(includes)
    }
}
