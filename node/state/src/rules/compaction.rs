//! Frees compacted versions in bounded steps, one step after each log entry.

use crate::model::cluster_version::Feature;
use crate::model::command::Command;
use crate::model::hash;
use crate::storage::state::State;
use crate::storage::store::Store;

/// The maximum number of compacted changes that are removed per applied entry. This limits the added latency to a few
/// hundred microseconds. It is twice the number of changes that the largest ordinary transaction adds, so a backlog
/// always shrinks.
pub const COMPACTION_STEP: usize = 256;
/// The minimum number of compacted changes that are removed per applied entry. With [`Feature::PacedCompaction`], an
/// entry other than a compaction removes twice as many changes as it made, but at least this many.
const COMPACTION_STEP_MIN: usize = 8;

impl<S: Store> State<S> {
    /// Performs one step of incremental compaction after `command`, which made `changes` changes.
    pub(crate) fn forget_some(&mut self, command: Option<&Command>, changes: usize) {
        let is_compaction = matches!(command.map(Command::without_caller), Some(Command::Compact { .. }));
        let is_paced = !is_compaction && self.require(Feature::PacedCompaction).is_ok();
        let step = if is_paced { (2 * changes).clamp(COMPACTION_STEP_MIN, COMPACTION_STEP) } else { COMPACTION_STEP };
        for _ in 0..step {
            let Some(forgotten) = self.store.forget_change(self.compact_revision) else { return };
            for version in forgotten.iter() {
                self.hash = self.hash.wrapping_sub(hash::of_version(version));
                self.size_bytes -= version.size_bytes();
            }
        }
    }
}
