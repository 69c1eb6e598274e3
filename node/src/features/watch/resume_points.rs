//! Decides when quiet watchers learn the current revision. A client resumes a watch after the last revision that it has
//! learned, and fails if that revision has been compacted.

use std::time::{Duration, Instant};

/// The longest time for which a quiet watcher's resume point stays behind the store.
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// The last revision that was reported to quiet watchers.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResumePoint {
    pub revision: i64,
    pub at: Instant,
}

impl ResumePoint {
    /// Whether to report `revision` now. The report is early if a compaction has passed the last one, or if the member
    /// is about to disconnect its clients.
    pub(super) fn is_due(self, now: Instant, revision: i64, compact_revision: i64, is_leaving: bool) -> bool {
        let is_urgent = compact_revision > self.revision || is_leaving;
        revision != self.revision && (is_urgent || now.duration_since(self.at) >= REPORT_EVERY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_revision_is_reported_periodically_after_a_compaction_and_before_a_shutdown() {
        let last = ResumePoint { revision: 5, at: Instant::now() };
        let later = last.at + REPORT_EVERY;
        assert!(!last.is_due(last.at, 9, 5, false));
        assert!(last.is_due(later, 9, 5, false));
        assert!(last.is_due(last.at, 9, 6, false));
        assert!(last.is_due(last.at, 9, 5, true));
        assert!(!last.is_due(later, 5, 5, true), "an idle store needs no notification");
    }
}
