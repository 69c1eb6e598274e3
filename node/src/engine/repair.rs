//! Repairs a corrupt log with entries from other members.
//!
//! `quorate_log::Repair` accepts or rejects each fetched entry by the checksums in the local log. This module only
//! fetches the entries. At startup it does so for the whole log, and during a periodic scrub for the finished segments.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use quorate_log::{
    DirectoryOwner, LogError, MissingEntries, Options, RealDisk, Repair, RepairNote, RepairStatus, Scrub, Scrubbed,
};
use quorate_raft::types::{Entry, SnapshotMeta};
use tokio::sync::oneshot;

use crate::engine::shared::Shared;
use crate::mailbox::channels::DriverInput;
use crate::mailbox::inbox::Inbox;
use crate::tls::ListenerGroup;
use crate::transport::{self, ConnectionPurpose, Hello};

/// The number of repair attempts before the log counts as beyond repair. Several attempts are needed because other
/// members may be restarting at the same time.
const ROUNDS_MAX: u32 = 20;
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// The scrub's read rate, which is a fraction of a slow disk's throughput.
const SCRUB_BYTES_PER_SECOND: u64 = 8 << 20;
/// How often the scrub checks whether the process is exiting.
const SCRUB_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// An error marker for damage that neither a restart nor another member can repair. The member reports such damage, so
/// that the operator can replace the member without waiting for a timeout.
#[derive(Debug, thiserror::Error)]
#[error("data that this member needs is permanently lost")]
pub(crate) struct PermanentLoss;

/// Marks an error as permanent if a retry cannot fix it.
pub(crate) fn mark_if_permanent(error: LogError) -> anyhow::Error {
    let is_final =
        matches!(error, LogError::Corrupt { .. } | LogError::LostVote { .. } | LogError::CheckpointBehind { .. });
    let error = anyhow::Error::new(error);
    if is_final { error.context(PermanentLoss) } else { error }
}

/// Whether an error from opening the log is corruption that may be repairable.
pub(crate) fn is_damage(error: &LogError) -> bool {
    matches!(error, LogError::Corrupt { .. } | LogError::Io { operation: "reading", .. })
}

/// Repairs a log that could not be opened, and returns `disk`. On an error nothing was changed, and the member must be
/// replaced.
pub(crate) async fn at_start(
    mut disk: RealDisk,
    options: &Options,
    hints: Vec<SnapshotMeta>,
    peer_tls: &ListenerGroup,
    urls: &[String],
    token_hash: u64,
    found: LogError,
) -> Result<RealDisk> {
    tracing::error!("{found}; trying to repair the log from its intact data and from other members");
    let mut repair = Repair::new(*options, hints);
    for round in 0..ROUNDS_MAX {
        match repair.examine(&mut disk, None).map_err(mark_if_permanent).context("the log cannot be repaired")? {
            // The log is intact, so the earlier read error was transient.
            RepairStatus::Intact if found.is_of_reading() => return Ok(disk),
            // The log cannot be opened, but the repair finds no damage that it could fix.
            RepairStatus::Intact => return Err(mark_if_permanent(found)),
            RepairStatus::Repairable(rewritten) => {
                repair.write(&mut disk)?;
                log_repairs(&rewritten);
                return Ok(disk);
            }
            RepairStatus::NeedsEntries(_) if urls.is_empty() => break,
            RepairStatus::NeedsEntries(wanted) => {
                if round > 0 {
                    tokio::time::sleep(ROUND_PAUSE).await;
                }
                let identity = repair.identity().expect("the log's identity is known once the log has been examined");
                let hello = hello(identity, token_hash);
                for range in &wanted {
                    repair.offer(ask(urls, peer_tls, &hello, *range).await);
                }
            }
        }
    }
    Err(found).context("no other member could give this member a copy of its damaged entries; if this is the only copy, see docs/operate/recovery.md#salvage-a-damaged-disk")
}

fn hello(identity: DirectoryOwner, token_hash: u64) -> Hello {
    Hello {
        cluster_id: identity.cluster_id,
        incarnation: identity.incarnation,
        member: quorate_raft::types::MemberId(identity.member_id),
        ..Hello::anonymous(ConnectionPurpose::Repair, token_hash)
    }
}

/// Fetches the range from every member. Members can have different entries at an index, so the local log's checksums
/// determine which entries are accepted.
async fn ask(urls: &[String], peer_tls: &ListenerGroup, hello: &Hello, range: MissingEntries) -> Vec<Entry> {
    let mut entries = Vec::new();
    for url in urls {
        match transport::ask_entries(url, peer_tls, hello, range).await {
            Ok(given) => entries.extend(given),
            Err(error) => tracing::info!("no entries from {url}: {error:#}"),
        }
    }
    entries
}

fn log_repairs(rewritten: &[RepairNote]) {
    for RepairNote { file, offset_bytes, what } in rewritten {
        tracing::warn!(
            "repaired {file} at byte {offset_bytes}: {what}; the damaged original is kept in the same directory"
        );
    }
}

/// Rereads the finished log segments once per `interval`, and repairs corruption if some member still has the affected
/// entries in memory. Then rereads the checkpoint.
pub(crate) struct Scrubber {
    pub dir: PathBuf,
    pub interval: Duration,
    pub identity: DirectoryOwner,
    pub options: Options,
    pub inbox: Inbox,
    pub shared: Arc<Shared>,
    pub local: Arc<transport::Local>,
    pub runtime: tokio::runtime::Handle,
}

impl Scrubber {
    pub(crate) fn run(&self) {
        let mut known_bad = BTreeSet::new();
        loop {
            if self.sleep(self.interval) {
                return;
            }
            // A failed scrub does not mean that the log has failed. It is logged and retried in the next pass.
            if let Err(error) = self.pass(&mut known_bad) {
                tracing::warn!("the periodic check of the log for corruption could not finish: {error:#}");
            }
            self.local.snapshots.scrub(|bytes| self.pace(bytes));
        }
    }

    /// Limits the read rate. Breaks if the process is exiting.
    fn pace(&self, bytes: u64) -> ControlFlow<()> {
        let pause = Duration::from_micros(bytes * 1_000_000 / SCRUB_BYTES_PER_SECOND);
        if self.sleep(pause) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Sleeps for `pause`. Returns true if the process is exiting.
    fn sleep(&self, pause: Duration) -> bool {
        let mut left = pause;
        while !left.is_zero() && !self.shared.is_ending() {
            let nap = left.min(SCRUB_POLL_INTERVAL);
            std::thread::sleep(nap);
            left -= nap;
        }
        self.shared.is_ending()
    }

    fn pass(&self, known_bad: &mut BTreeSet<String>) -> Result<()> {
        let mut disk = RealDisk::beside(&self.dir)?;
        let mut scrub = Scrub::new(self.identity);
        let health = &self.shared.disk;
        loop {
            match scrub.step(&mut disk) {
                Ok(Scrubbed::Bytes(bytes)) => {
                    health.scrub_bytes.fetch_add(bytes, Ordering::Relaxed);
                    if self.pace(bytes).is_break() {
                        return Ok(());
                    }
                }
                Ok(Scrubbed::Pass { segments, bytes }) => {
                    health.scrub_passes.fetch_add(1, Ordering::Relaxed);
                    tracing::debug!(segments, bytes, "scrubbed the log");
                    return Ok(());
                }
                Err(LogError::Corrupt { file, offset_bytes, what }) => {
                    if known_bad.insert(file.clone()) {
                        health.damaged_segments.fetch_add(1, Ordering::Relaxed);
                    }
                    tracing::error!("rot: {file} is damaged at byte {offset_bytes}: {what}");
                    match self.repair_damage(&mut disk) {
                        Ok(()) => {
                            if known_bad.remove(&file) {
                                health.repaired_segments.fetch_add(1, Ordering::Relaxed);
                            }
                        }
                        Err(error) => tracing::error!("{file} is not repaired yet: {error:#}"),
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Repairs damaged segments with entries that this member or another member still has in memory.
    fn repair_damage(&self, disk: &mut RealDisk) -> Result<()> {
        let hints = vec![];
        let mut repair = Repair::of_finished_segments(self.options, hints);
        for _ in 0..2 {
            match repair.examine(disk, Some(&self.identity))? {
                RepairStatus::Intact => return Ok(()),
                RepairStatus::Repairable(rewritten) => {
                    repair.write(disk)?;
                    log_repairs(&rewritten);
                    return Ok(());
                }
                RepairStatus::NeedsEntries(wanted) => {
                    for range in wanted {
                        repair.offer(self.own_entries(range)?);
                        let hello = Hello { purpose: ConnectionPurpose::Repair, ..self.local.hello.clone() };
                        repair.offer(self.runtime.block_on(ask(&self.urls(), &self.local.peer_tls, &hello, range)));
                    }
                }
            }
        }
        bail!(
            "no member has an intact copy of the damaged entries: replace this member under a new id before it restarts"
        );
    }

    fn urls(&self) -> Vec<String> {
        let config = self.shared.status.load().raft.committed_config.config.clone();
        let others = config.members.iter().filter(|(id, _)| **id != self.local.hello.member);
        others.flat_map(|(_, info)| info.peer_urls.clone()).collect()
    }

    fn own_entries(&self, range: MissingEntries) -> Result<Vec<Entry>> {
        let (sender, entries) = oneshot::channel();
        self.inbox.send(DriverInput::Entries { range, sender })?;
        Ok(entries.blocking_recv()?)
    }
}

/// Returns the log directory within a data directory.
pub(crate) fn log_dir(data_dir: &Path) -> PathBuf {
    data_dir.join(quorate_datadir::layout::LOG)
}
