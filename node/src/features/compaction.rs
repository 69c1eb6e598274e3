//! Compaction without a person: what `--auto-compaction-*` asks for, and the rest of every compaction.
//!
//! Both are the leader's, through the log, so that all members forget the same. The machine forgets a bounded number of
//! changes with each entry ([`quorate_state::machine::COMPACTION_STEP`]). The leader proposes the last compaction again until
//! nothing is left, with pauses if clients are writing. That changes nothing else, and every release understands it.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::join_all;
use quorate_raft::RoleName;
use quorate_state::Command;
use tokio::time::{Instant, sleep};

use crate::config::compaction::Retention;
use crate::replica::handle::Handle;

/// Entries that go on with a compaction, proposed at one time: some thousand changes, a few milliseconds.
const STEPS_AT_ONCE: usize = 16;
/// The same while clients write. With more, the leader would hold a lone write back to fill a batch.
const STEPS_WHILE_BUSY: usize = 2;
const PAUSE_WHILE_BUSY: Duration = Duration::from_millis(3);
const BUSY_AFTER_WRITE: Duration = Duration::from_millis(100);
/// A member that does not lead looks this often whether it does, while there is something left to forget.
const LEAD_POLL: Duration = Duration::from_millis(250);
/// Revisions are looked at in this part of the time kept, within bounds.
const LOOKS: u32 = 10;
const LOOK_MIN: Duration = Duration::from_millis(100);
const LOOK_MAX: Duration = Duration::from_secs(360);
const REVISIONS_LOOK: Duration = Duration::from_secs(10);

/// Which revision to compact to. Pure; every member keeps count, so that whoever comes to lead can go on.
#[derive(Debug)]
struct Compactor {
    retention: Retention,
    /// What the revision was when it was looked at, for as long as has to be kept; the oldest first.
    seen: VecDeque<(Instant, i64)>,
}

impl Compactor {
    fn new(retention: Retention) -> Compactor {
        Compactor { retention, seen: VecDeque::new() }
    }

    fn look_every(&self) -> Duration {
        match self.retention {
            Retention::Time(kept) => (kept / LOOKS).clamp(LOOK_MIN, LOOK_MAX),
            Retention::Revisions(_) => REVISIONS_LOOK,
        }
    }

    /// Notes the revision now, and gives the newest one that need not be kept.
    fn look(&mut self, now: Instant, revision: i64) -> Option<i64> {
        match self.retention {
            Retention::Revisions(kept) => Some(revision - kept).filter(|upto| *upto > 0),
            Retention::Time(kept) => {
                self.seen.push_back((now, revision));
                let is_old = |seen: &(Instant, i64)| now.saturating_duration_since(seen.0) >= kept;
                while self.seen.get(1).is_some_and(is_old) {
                    self.seen.pop_front();
                }
                self.seen.front().copied().filter(is_old).map(|(_, revision)| revision)
            }
        }
    }
}

fn leads(handle: &Handle) -> bool {
    let raft = &handle.status().raft;
    raft.role == RoleName::Leader && raft.noop_index.is_some_and(|at| handle.overview().applied_index() >= at)
}

/// Compacts by itself while this member leads.
pub(crate) async fn by_itself(handle: Handle, retention: Retention) {
    let mut compactor = Compactor::new(retention);
    loop {
        let view = handle.overview();
        // Compacting to the first revision would change nothing but what may be asked for.
        let upto =
            compactor.look(Instant::now(), view.revision()).filter(|upto| *upto > view.compact_revision().max(1));
        if let Some(revision) = upto.filter(|_| leads(&handle)) {
            match handle.propose(&Command::Compact { revision }).await {
                Ok(_) => tracing::info!(revision, "compacted, as --auto-compaction-retention asks for"),
                Err(error) => tracing::warn!(revision, "not compacted, tried again soon: {error}"),
            }
        }
        sleep(compactor.look_every()).await;
    }
}

/// Has what was compacted forgotten to the end, also while nobody writes.
pub(crate) async fn finish(handle: Handle) {
    loop {
        handle.shared.compacting.notified().await;
        let (mut revision, mut written) = (handle.overview().revision(), Instant::now());
        while handle.view().compaction_pending() {
            let overview = handle.overview();
            if overview.revision() != revision {
                (revision, written) = (overview.revision(), Instant::now());
            }
            let is_busy = written.elapsed() < BUSY_AFTER_WRITE;
            let again = Command::Compact { revision: overview.compact_revision() };
            let steps = if is_busy { STEPS_WHILE_BUSY } else { STEPS_AT_ONCE };
            let are_done =
                leads(&handle) && join_all((0..steps).map(|_| handle.propose(&again))).await.iter().all(Result::is_ok);
            if !are_done {
                sleep(LEAD_POLL).await;
            } else if is_busy {
                sleep(PAUSE_WHILE_BUSY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_is_kept_whole_and_little_more() {
        let (begin, kept) = (Instant::now(), Duration::from_secs(600));
        let mut compactor = Compactor::new(Retention::Time(kept));
        let step = compactor.look_every();
        for tick in 0..100_u32 {
            // One revision with each tick.
            let upto = compactor.look(begin + step * tick, i64::from(tick) + 1);
            assert_eq!(upto, (tick >= LOOKS).then(|| i64::from(tick - LOOKS) + 1), "tick {tick}");
        }
        assert!(compactor.seen.len() <= LOOKS as usize + 2);
    }

    #[test]
    fn revisions_are_counted_back_from_the_newest() {
        let mut compactor = Compactor::new(Retention::Revisions(100));
        assert_eq!(compactor.look(Instant::now(), 100), None);
        assert_eq!(compactor.look(Instant::now(), 150), Some(50));
    }
}
