//! The thread that writes and flushes the log. During each flush, the driver fills the next batch.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use quorate_datadir::durable_file;
use quorate_datadir::usage::DirectoryUsage;
use quorate_log::{Disk, ErrorVerdict, Log, LogError};
use quorate_member::MemberInput;
use quorate_member::sizing::LogBytes;
use quorate_raft::RoleName;
use quorate_raft::types::{Record, Time, WriteSeq};

use crate::engine::disk::LogChore;
use crate::engine::shared::Shared;
use crate::mailbox::channels::DriverInput;
use crate::mailbox::inbox::Inbox;
use crate::system::clock;

/// After this long without a write, the thread does background work.
const QUIET: Duration = Duration::from_millis(500);
/// Idle work takes a flush and delays a batch that arrives meanwhile. On a slow disk the thread therefore
/// waits for the duration of this many flushes, up to `QUIET_MAX`.
const QUIET_FLUSHES: u64 = 8;
const QUIET_MAX: Duration = Duration::from_secs(5);
/// Interval for measuring free space under load.
const MEASURE_EVERY_US: u64 = 500_000;
/// Retry interval for a batch that ran out of space.
const NO_SPACE_PAUSE: Duration = Duration::from_millis(200);
/// How often a batch that waits for a checkpoint looks at the checkpoint's progress.
const CHECKPOINT_PAUSE: Duration = Duration::from_millis(5);

type Batch = Vec<(WriteSeq, Record)>;

/// How many of the records to write together. A batch that is larger than a segment could not use the preallocated
/// files.
fn fitting_count(records: &Batch, segment_bytes: u64) -> usize {
    let mut bytes = 0;
    let fitting = records.iter().take_while(|(_, record)| {
        bytes += LogBytes::of_batch([record], 0).memory;
        bytes <= segment_bytes / 4 * 3
    });
    fitting.count().max(1)
}

/// Measures the volume, and publishes the result.
pub(crate) fn measure<D: Disk>(log: &mut Log<D>, shared: &Shared) -> Result<(), LogError> {
    let snapshots = &shared.files.snapshots;
    let (volume, lacks_inodes) =
        (snapshots.measure(log, || shared.checkpoints.written_bytes())?, shared.memory.lacks_inodes());
    shared.disk.note(volume, lacks_inodes || shared.checkpoints.is_blocked(&shared.memory.sizing()));
    if !snapshots.is_receiving() {
        shared.disk.note_shortfall(volume.shortfall(shared.memory.full_checkpoint_bytes()));
    }
    Ok(())
}

/// Appends batches until the driver exits. A failure is reported once, and no later write is acknowledged. With
/// `sizes_segments`, the size of new segments follows the member's limits.
pub(crate) fn run<D: Disk>(
    log: Log<D>,
    batches: &Receiver<Batch>,
    inbox: &Inbox,
    shared: &Arc<Shared>,
    sizes_segments: bool,
) {
    let mut thread = LogThread {
        log,
        shared,
        sizes_segments,
        quiet: QUIET,
        measured: Time(0),
        surveyed: Time(0),
        measured_segments: 0,
        measure_at_bytes: 0,
    };
    if let Err(error) = thread.serve(batches, inbox) {
        // If the files are gone, report that cause instead of the operation that failed because of it.
        let error = thread.log.check_files().err().unwrap_or(error);
        // Include the source chain, so that the message has the operating system's error.
        inbox.post(DriverInput::WriteFailed { error: format!("{:#}", anyhow::Error::from(error)) });
    }
}

struct LogThread<'a, D> {
    log: Log<D>,
    shared: &'a Arc<Shared>,
    sizes_segments: bool,
    /// How long the thread waits for a batch before it does idle work.
    quiet: Duration,
    measured: Time,
    /// When the costly measurements of a short volume were last taken.
    surveyed: Time,
    measured_segments: usize,
    /// The value of [`Log::consumed_bytes`] at which the next measurement is due.
    measure_at_bytes: u64,
}

impl<D: Disk> LogThread<'_, D> {
    fn serve(&mut self, batches: &Receiver<Batch>, inbox: &Inbox) -> Result<(), LogError> {
        self.measure()?;
        let (mut has_more_work, mut pending) = (true, Batch::new());
        loop {
            if pending.is_empty() {
                self.do_chore()?;
                let is_urgent = has_more_work && self.log.has_urgent_work();
                match batches.recv_timeout(if is_urgent { Duration::ZERO } else { self.quiet }) {
                    Ok(batch) => pending = batch,
                    Err(RecvTimeoutError::Timeout) => {
                        has_more_work = self.rest()?;
                        continue;
                    }
                    Err(RecvTimeoutError::Disconnected) => return self.log.seal_tail(),
                }
            }
            has_more_work = false;
            pending.extend(batches.try_iter().flatten());
            if self.must_await_checkpoint(&pending) {
                self.shared.checkpoints.throttle(CHECKPOINT_PAUSE);
                self.measure_if_due()?;
                continue;
            }
            let later = pending.split_off(fitting_count(&pending, self.shared.disk.volume().segment_bytes));
            let batch = std::mem::replace(&mut pending, later);
            let upto = batch.last().expect("the driver never submits an empty batch").0;
            if !self.append(&batch)? || !self.shared.files.ends.log.publish(self.log.durable_end()) {
                return self.log.seal_tail();
            }
            // The driver admits entries by the space that is left, so it must not learn of a write before its cost.
            if self.shared.disk.is_low() {
                self.measure()?;
            }
            // If the driver has exited, the next iteration notices that.
            let _ = inbox.deliver(MemberInput::Written { upto });
            // Do this work after acknowledging the batch, so that it can delay only the next batch.
            self.log.prepare_next_segment()?;
            self.measure_if_due()?;
        }
    }

    /// Takes a step that the repair of a damaged file has asked for. It fails only if the log has stopped.
    fn do_chore(&mut self) -> Result<(), LogError> {
        let Some((chore, sender)) = self.shared.disk.take_chore() else { return Ok(()) };
        // A missing file must stop the member, and not be replaced in a directory that is being removed.
        self.log.check_files()?;
        let done = match chore {
            LogChore::ReplaceMeta => self.log.replace_meta(),
            LogChore::FinishSegment(segment) => self.log.finish_segment(segment),
            LogChore::DiscardCovered(checkpoint) => self.log.discard_covered(&checkpoint),
        };
        if self.log.is_stopped() {
            return done;
        }
        let _ = self.shared.files.ends.log.publish(self.log.durable_end());
        let _ = sender.send(done);
        Ok(())
    }

    /// Whether a follower must delay these entries, so that its log stays within its shares. The leader then stops
    /// sending entries. A leader slows down its clients instead. Votes never wait, and neither does a record that frees
    /// space.
    fn must_await_checkpoint(&self, batch: &Batch) -> bool {
        let (shared, sizing) = (self.shared, self.shared.memory.sizing());
        shared.checkpoints.is_outrun(&sizing)
            && batch.iter().all(|(_, record)| matches!(record, Record::Append(_)))
            && shared.status.load().raft.role != RoleName::Leader
            && !shared.is_ending()
    }

    /// Idle work: removes or preallocates segments, and measures free space. Returns whether more work remains.
    fn rest(&mut self) -> Result<bool, LogError> {
        let has_more_work = self.log.do_background_work()?;
        self.measure().map(|()| has_more_work)
    }

    fn measure_if_due(&mut self) -> Result<(), LogError> {
        // A small volume can fill within the interval, so progress in the log counts too. Puts should stop before
        // they need the log's reserve, so that the checkpoint that follows a deletion can use it.
        let is_due = clock::now().since(self.measured) >= MEASURE_EVERY_US
            || self.log.segment_count() != self.measured_segments
            || self.log.consumed_bytes() >= self.measure_at_bytes;
        if is_due { self.measure() } else { Ok(()) }
    }

    fn measure(&mut self) -> Result<(), LogError> {
        (self.measured, self.measured_segments) = (clock::now(), self.log.segment_count());
        self.measure_at_bytes = self.log.consumed_bytes() + self.shared.disk.volume().segment_bytes / 8;
        self.log.check_files()?;
        if self.sizes_segments {
            self.log.grow_segments(self.shared.memory.sizing().segment_bytes)?;
        }
        let disk = &self.shared.disk;
        let (is_short, is_due) =
            (|| disk.is_low() || disk.shortfall_bytes() > 0, self.measured.since(self.surveyed) >= MEASURE_EVERY_US);
        if is_due && is_short() {
            self.log.reclaim_space();
        }
        measure(&mut self.log, self.shared)?;
        if is_due || is_short() != disk.usage.load().is_some() {
            disk.usage.store(is_short().then(|| Arc::new(DirectoryUsage::of(&self.shared.files.dir))));
            self.surveyed = clock::now();
        }
        Ok(())
    }

    /// Appends a batch, and retries while the volume is full.
    /// During the retries, the member sees a stalled disk, and a leader hands over if the others have space. Heartbeats
    /// and reads continue. Returns false if the process is exiting.
    fn append(&mut self, batch: &[(WriteSeq, Record)]) -> Result<bool, LogError> {
        let (start, consumed_bytes) = (clock::now(), self.log.consumed_bytes());
        let mut is_logged = false;
        loop {
            match self.log.append(batch) {
                Ok(()) => break,
                Err(error) if error.verdict() == ErrorVerdict::Retry => {
                    if !is_logged {
                        tracing::error!("a write is waiting for disk space: {error}");
                        is_logged = true;
                    }
                    self.measure()?;
                    // Removing an obsolete segment may free enough space.
                    self.log.do_background_work()?;
                    if batch.iter().any(|(_, record)| matches!(record, Record::HardState(_))) {
                        durable_file::release_space(&self.shared.files.dir);
                    }
                    std::thread::sleep(NO_SPACE_PAUSE);
                    if self.shared.is_ending() {
                        return Ok(false);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        if is_logged {
            tracing::info!("the log write that was waiting for disk space has completed");
        }
        let took_us = clock::now().since(start);
        let bytes =
            LogBytes::of_batch(batch.iter().map(|(_, record)| record), self.log.consumed_bytes() - consumed_bytes);
        self.shared.checkpoints.backlog().append(self.log.last_index(), bytes);
        self.shared.flushes.record(took_us);
        let last = batch.iter().rev().find_map(|(_, record)| match record {
            Record::Append(entries) => entries.last(),
            Record::HardState(_) | Record::TruncateTo(_) | Record::SnapshotMark(_) => None,
        });
        if let Some(last) = last {
            self.shared.stages.note_flushed(last.index, start, start.after(took_us));
        }
        self.quiet = Duration::from_micros(took_us * QUIET_FLUSHES).clamp(QUIET, QUIET_MAX);
        Ok(true)
    }
}
