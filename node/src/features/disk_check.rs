//! Runs the [check of the data directory](quorate_datadir::check) periodically and before a stop, and repairs what it
//! finds from the state that the member has in memory.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quorate_datadir::check::DirectoryDamage;
use quorate_datadir::checkpoints::Chain;
use quorate_datadir::layout::LOG;
use quorate_log::{DiskDirectory, META_NAME, Options, Repair, RepairNote, RepairStatus, segment_id_of};
use quorate_process::locked;
use tokio::sync::oneshot;

use super::registers::RegisterWorker;
use crate::engine::checkpoint_thread::needs_rewrite;
use crate::engine::disk::LogChore;
use crate::engine::handle::Shared;
use crate::mailbox::channels::DriverInput;
use crate::mailbox::inbox::Inbox;
use crate::transport::{self, ConnectionPurpose, Hello};

/// The read rate of the periodic check, which is a fraction of a slow disk's throughput.
const BYTES_PER_SECOND: u64 = 8 << 20;
/// The pause after a check that found damage. It doubles for as long as checks keep finding some.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);
/// How long a damaged segment waits for a second attempt to repair it, before the member gives up the entries that it
/// retains there for slow followers.
const DISCARD_AFTER: Duration = Duration::from_secs(10);
/// How long that step waits for its checkpoint. A later check continues if the checkpoint takes longer.
const CHECKPOINT_WITHIN: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

pub(crate) struct DiskCheck {
    pub options: Options,
    pub inbox: Inbox,
    pub shared: Arc<Shared>,
    pub local: Arc<transport::Local>,
    pub registers: RegisterWorker,
    pub runtime: tokio::runtime::Handle,
    /// Held during a repair of the log, because the check before a stop can run beside the periodic one.
    pub repairing: Mutex<()>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckSpeed {
    Throttled,
    Full,
}

impl DiskCheck {
    /// Checks the directory once per `interval`, until the process exits.
    pub(crate) fn run(&self, interval: Duration) -> ControlFlow<()> {
        let (mut pause, mut retry_pause) = (interval, RETRY_PAUSE);
        loop {
            self.sleep(pause)?;
            (pause, retry_pause) = if self.pass(CheckSpeed::Throttled)? {
                (interval, RETRY_PAUSE)
            } else {
                (retry_pause, (2 * retry_pause).min(RETRY_PAUSE_MAX.max(interval)))
            };
        }
    }

    /// Returns once the member knows of no damage that would prevent a restart. The only voter first reads all its
    /// files, because no other member could repair them.
    pub(crate) fn prepare_stop(&self) -> ControlFlow<()> {
        let (mut must_read, mut pause) = (self.shared.is_only_voter() || self.has_damaged_files(), RETRY_PAUSE);
        loop {
            if must_read {
                self.pass(CheckSpeed::Full)?;
            }
            while needs_rewrite(&self.shared.files) {
                self.shared.checkpoints.request();
                self.sleep(POLL)?;
            }
            must_read = self.has_damaged_files();
            if !must_read {
                return ControlFlow::Continue(());
            }
            self.sleep(pause)?;
            pause = (2 * pause).min(RETRY_PAUSE_MAX);
        }
    }

    /// Whether the member has found damage that would prevent a restart. This never waits for the disk.
    pub(crate) fn has_damage(&self) -> bool {
        self.has_damaged_files() || self.shared.files.snapshots.is_damaged()
    }

    fn has_damaged_files(&self) -> bool {
        let damage = self.shared.disk.damage();
        !damage.log.is_empty() || damage.registers.is_some()
    }

    /// Checks and repairs every file. Returns whether all were intact, and breaks if the process is exiting.
    fn pass(&self, speed: CheckSpeed) -> ControlFlow<(), bool> {
        let mut damage = self.check_log(speed)?;
        let was_log_intact = damage.log.is_empty();
        for may_discard in [false, true] {
            if may_discard && speed == CheckSpeed::Throttled && !damage.log.is_empty() {
                self.sleep(DISCARD_AFTER)?;
            }
            if !damage.log.is_empty() {
                if let Err(error) = self.repair_log(&damage, may_discard) {
                    tracing::error!("the log is not repaired yet: {error:#}");
                }
                damage = self.check_log(speed)?;
            }
        }
        let (files, health) = (&self.shared.files, &self.shared.disk);
        files.check_small_files_and_registers(&mut damage, &mut |bytes| self.pace(bytes, speed))?;
        let was_intact = was_log_intact && damage.is_empty();
        health.note_other_damage(&damage);
        if let Some(what) = &damage.registers {
            tracing::error!("{what}; writing it again from memory");
            damage.registers.take_if(|_| self.registers.rewrite_file());
            health.note_other_damage(&damage);
        }
        files.check_checkpoint(&mut damage, &mut |bytes| self.pace(bytes, speed))?;
        damage.failures.iter().for_each(|why| tracing::warn!("the check of the data directory is incomplete: {why}"));
        health.note_other_damage(&damage);
        health.scrub_passes.fetch_add(u64::from(damage.failures.is_empty()), Ordering::Relaxed);
        ControlFlow::Continue(was_intact && damage.is_empty())
    }

    fn check_log(&self, speed: CheckSpeed) -> ControlFlow<(), DirectoryDamage> {
        let mut damage = DirectoryDamage::default();
        self.shared.files.check_log(&mut damage, &mut |bytes| self.pace(bytes, speed))?;
        if !damage.failures.is_empty() {
            // An incomplete check does not show that earlier damage has ended.
            damage.log.extend(self.shared.disk.damage().log);
        }
        self.shared.disk.note_log_damage(damage.log.clone());
        ControlFlow::Continue(damage)
    }

    fn pace(&self, bytes: u64, speed: CheckSpeed) -> ControlFlow<()> {
        self.shared.disk.scrub_bytes.fetch_add(bytes, Ordering::Relaxed);
        if speed == CheckSpeed::Throttled {
            std::thread::sleep(Duration::from_micros(bytes * 1_000_000 / BYTES_PER_SECOND));
        }
        self.sleep(Duration::ZERO)
    }

    /// Sleeps for `pause`, and meanwhile forgets damaged segments that the log has removed. Breaks if the process is
    /// exiting.
    fn sleep(&self, pause: Duration) -> ControlFlow<()> {
        let mut left = pause;
        while !left.is_zero() && !self.shared.is_ending() {
            let (dir, mut damaged) = (self.shared.files.dir.join(LOG), self.shared.disk.damage().log);
            let nap = left.min(Duration::from_secs(if damaged.is_empty() { 10 } else { 1 }));
            let count = damaged.len();
            // A removal that is not flushed can be undone by a power loss.
            damaged.retain(|name, _| !matches!(dir.join(name).is_present(), Ok(false)) || dir.sync().is_err());
            if damaged.len() < count {
                self.shared.disk.note_log_damage(damaged);
            }
            std::thread::sleep(nap);
            left -= nap;
        }
        if self.shared.is_ending() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn repair_log(&self, damage: &DirectoryDamage, may_discard: bool) -> Result<()> {
        let _repairing = locked(&self.repairing);
        if damage.log.contains_key(META_NAME) {
            self.shared.disk.ask_log_thread(LogChore::ReplaceMeta)?;
            tracing::warn!("the damaged file {LOG}/{META_NAME} has been written again");
        }
        let Some(last) = damage.log.keys().filter_map(|name| segment_id_of(name)).max() else { return Ok(()) };
        self.shared.disk.ask_log_thread(LogChore::FinishSegment(last))?;
        self.rebuild_segments().or_else(|error| if may_discard { self.discard_segments() } else { Err(error) })
    }

    /// Rebuilds damaged segments with entries that this member or another member still has in memory.
    fn rebuild_segments(&self) -> Result<()> {
        let disk = &mut DiskDirectory::beside(&self.shared.files.dir.join(LOG))?;
        let mut repair = Repair::of_finished_segments(self.options, Vec::new());
        let hello = Hello { purpose: ConnectionPurpose::Repair, ..self.local.hello.clone() };
        loop {
            match repair.examine(disk, Some(&self.shared.files.owner))? {
                RepairStatus::Intact => bail!("the repair finds no damage that it could rebuild"),
                RepairStatus::Repairable(rewritten) => {
                    return Ok(repair.write(disk).map(|()| log_repairs(&rewritten))?);
                }
                RepairStatus::NeedsEntries(wanted) => {
                    let urls = self.urls();
                    let mut has_more = self.runtime.block_on(transport::offer_entries(
                        &mut repair,
                        &wanted,
                        &urls,
                        &self.local.peer_tls,
                        &hello,
                    ));
                    for range in wanted {
                        let (sender, entries) = oneshot::channel();
                        self.inbox.send(DriverInput::Entries { range, sender })?;
                        has_more |= repair.offer(entries.blocking_recv()?);
                    }
                    ensure!(has_more, "no member has the damaged entries in memory");
                }
            }
        }
    }

    /// Makes the finished segments obsolete with a new checkpoint, and removes them.
    fn discard_segments(&self) -> Result<()> {
        let (snapshots, began) = (&self.shared.files.snapshots, Instant::now());
        let applied = self.shared.state.overview().applied_index();
        while snapshots.is_damaged() || snapshots.newest().map_or(0, |chain| chain.meta.index) < applied {
            ensure!(began.elapsed() < CHECKPOINT_WITHIN, "no checkpoint covers the damaged entries yet");
            self.shared.checkpoints.request();
            std::thread::sleep(POLL);
        }
        let checkpoint = snapshots.newest().context("no entry has been applied")?.meta;
        tracing::warn!(index = checkpoint.index, "removing the damaged log up to a checkpoint");
        self.shared.disk.ask_log_thread(LogChore::DiscardCovered(Box::new(checkpoint)))
    }

    fn urls(&self) -> Vec<String> {
        let config = self.shared.status.load().raft.committed_config.config.clone();
        let others = config.members.iter().filter(|(id, _)| **id != self.local.hello.member);
        others.flat_map(|(_, info)| info.peer_urls.clone()).collect()
    }
}

/// Returns the checkpoint for a peer that has lost its own. A diverged member gives none, because its state could then
/// become that of a majority.
pub(crate) fn checkpoint_for_peer(shared: &Shared) -> Option<Chain> {
    let (overview, chain) = (shared.state.overview(), shared.files.snapshots.newest());
    // The peer asks again if this one is too old for its log.
    if chain.as_ref().map_or(0, |chain| chain.meta.index) < overview.applied_index() {
        shared.checkpoints.request();
    }
    chain.filter(|_| !overview.catalog().is_quarantined(shared.identity.member_id.0))
}

pub(crate) fn log_repairs(rewritten: &[RepairNote]) {
    for RepairNote { file, offset_bytes, what } in rewritten {
        tracing::warn!(
            "repaired {file} at byte {offset_bytes}: {what}; the damaged original is kept in the same directory if there is space"
        );
    }
}
