//! Compaction without a person: what `--auto-compaction-*` asks for, and the rest of every compaction.
//!
//! Both are the leader's, through the log, so that all members forget the same. The machine forgets a bounded number of
//! changes with each entry ([`quorate_state::machine::COMPACTION_STEP`]); while nobody writes, the leader proposes the last
//! compaction again until nothing is left. That changes nothing else, and every release understands it.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::ValueEnum;
use futures::future::join_all;
use quorate_raft::RoleName;
use quorate_state::Command;
use tokio::time::{Instant, sleep};

use crate::config::args::units;
use crate::replica::handle::Handle;

/// Entries that go on with a compaction, proposed at one time: some thousand changes, a few milliseconds.
const STEPS_AT_ONCE: usize = 16;
/// A member that does not lead looks this often whether it does, while there is something left to forget.
const LEAD_POLL: Duration = Duration::from_millis(250);
/// Revisions are looked at in this part of the time kept, within bounds.
const LOOKS: u32 = 10;
const LOOK_MIN: Duration = Duration::from_millis(100);
const LOOK_MAX: Duration = Duration::from_secs(360);
const REVISIONS_LOOK: Duration = Duration::from_secs(10);
const HOUR: Duration = Duration::from_secs(3600);

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompactionMode {
    Periodic,
    Revision,
}

#[derive(clap::Args, Clone, Debug)]
pub struct CompactionArgs {
    /// Unit of --auto-compaction-retention: `periodic` for a time, `revision` for a number of revisions
    #[arg(long, value_enum, default_value = "periodic")]
    pub auto_compaction_mode: CompactionMode,
    /// How much history of keys is kept: a time such as 10m, a plain number of hours, or a number of revisions. Older versions are
    /// removed automatically. 0 turns this off
    #[arg(long, default_value = "0")]
    pub auto_compaction_retention: String,
}

/// What the leader keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retention {
    Time(Duration),
    Revisions(i64),
}

impl CompactionArgs {
    /// None: nothing is compacted without being asked.
    ///
    /// # Errors
    /// The sentence names the flag, the value and the remedy.
    pub fn retention(&self) -> Result<Option<Retention>> {
        let text = self.auto_compaction_retention.trim();
        let number = text.parse::<u32>().ok();
        let retention = match (self.auto_compaction_mode, number) {
            _ if text.is_empty() || number == Some(0) => return Ok(None),
            (CompactionMode::Periodic, Some(hours)) => Retention::Time(HOUR * hours),
            (CompactionMode::Revision, Some(revisions)) => Retention::Revisions(i64::from(revisions)),
            (CompactionMode::Periodic, None) => match units::duration(text) {
                Ok(time) if time.is_zero() => return Ok(None),
                Ok(time) => Retention::Time(time),
                Err(_) => bail!(
                    "--auto-compaction-retention is {text:?}: give hours such as 1, a time such as 10m or 1h30m, or 0 for never"
                ),
            },
            (CompactionMode::Revision, None) => bail!(
                "--auto-compaction-retention is {text:?} with --auto-compaction-mode=revision: give a number of revisions such as \
                 1000, or set the mode to periodic"
            ),
        };
        Ok(Some(retention))
    }
}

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
        while handle.view().compaction_pending() {
            let again = Command::Compact { revision: handle.overview().compact_revision() };
            let are_done = leads(&handle)
                && join_all((0..STEPS_AT_ONCE).map(|_| handle.propose(&again))).await.iter().all(Result::is_ok);
            if !are_done {
                sleep(LEAD_POLL).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retention(mode: CompactionMode, text: &str) -> Result<Option<Retention>> {
        CompactionArgs { auto_compaction_mode: mode, auto_compaction_retention: text.to_owned() }.retention()
    }

    #[test]
    fn flags_mean_what_they_mean_in_etcd() {
        let minutes = |n: u64| Some(Retention::Time(Duration::from_secs(60 * n)));
        for (text, wanted) in
            [("0", None), ("", None), ("0s", None), ("1", minutes(60)), ("10m", minutes(10)), ("1h30m", minutes(90))]
        {
            assert_eq!(retention(CompactionMode::Periodic, text).expect(text), wanted, "{text}");
        }
        assert_eq!(retention(CompactionMode::Revision, "1000").expect("a number"), Some(Retention::Revisions(1000)));
        assert_eq!(retention(CompactionMode::Revision, "0").expect("a number"), None);
    }

    #[test]
    fn what_cannot_be_read_is_refused_with_flag_value_and_remedy() {
        for (mode, text) in [
            (CompactionMode::Periodic, "-1"),
            (CompactionMode::Periodic, "10 minutes"),
            (CompactionMode::Periodic, "5d"),
            (CompactionMode::Periodic, "h"),
            (CompactionMode::Revision, "10m"),
        ] {
            let error = retention(mode, text).expect_err(text).to_string();
            assert!(
                error.contains("--auto-compaction-retention") && error.contains(text) && error.contains("give"),
                "{error}"
            );
        }
    }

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
