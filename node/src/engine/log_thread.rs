//! The thread that writes and flushes the log. During each flush, the driver fills the next batch.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use quorate_log::{Disk, ErrorVerdict, Log, LogError};
use quorate_member::MemberInput;
use quorate_raft::types::{Record, Time, WriteSeq};

use crate::engine::shared::Shared;
use crate::mailbox::channels::DriverInput;
use crate::mailbox::inbox::Inbox;
use crate::system::clock;

/// After this long without a write, the thread seals the log's tail and does background work.
const QUIET: Duration = Duration::from_millis(500);
/// Idle work takes up to three flushes and delays a batch that arrives meanwhile. On a slow disk the thread therefore waits for the
/// duration of this many flushes, up to `QUIET_MAX`.
const QUIET_FLUSHES: u64 = 8;
const QUIET_MAX: Duration = Duration::from_secs(5);
/// Interval for measuring free space under load.
const MEASURE_EVERY_US: u64 = 500_000;
/// Retry interval for a batch that ran out of space.
const NO_SPACE_PAUSE: Duration = Duration::from_millis(200);

/// Appends batches until the driver exits. A failure is reported once, and no later write is acknowledged.
pub(crate) fn run<D: Disk>(
    log: Log<D>,
    batches: &Receiver<Vec<(WriteSeq, Record)>>,
    inbox: &Inbox,
    shared: &Arc<Shared>,
) {
    let mut thread = LogThread { log, shared, is_sealed: true, quiet: QUIET, measured: Time(0) };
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
    is_sealed: bool,
    /// How long the thread waits for a batch before it does idle work.
    quiet: Duration,
    measured: Time,
}

impl<D: Disk> LogThread<'_, D> {
    fn serve(&mut self, batches: &Receiver<Vec<(WriteSeq, Record)>>, inbox: &Inbox) -> Result<(), LogError> {
        self.measure()?;
        loop {
            let mut batch = match batches.recv_timeout(self.quiet) {
                Ok(batch) => batch,
                Err(RecvTimeoutError::Timeout) => {
                    self.rest()?;
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            };
            while let Ok(more) = batches.try_recv() {
                batch.extend(more);
            }
            let upto = batch.last().expect("the driver never submits an empty batch").0;
            if !self.append(&batch)? {
                return Ok(());
            }
            inbox.post(MemberInput::Written { upto });
            // Do this work after acknowledging the batch, so that it can delay only the next batch.
            self.log.prepare_next_segment()?;
            if clock::now().since(self.measured) >= MEASURE_EVERY_US {
                self.measure()?;
            }
        }
    }

    /// Idle work: seals the tail, removes or preallocates segments, and measures free space.
    fn rest(&mut self) -> Result<(), LogError> {
        if !self.is_sealed {
            self.log.seal_tail()?;
            self.is_sealed = true;
        }
        self.log.do_background_work()?;
        self.measure()
    }

    fn measure(&mut self) -> Result<(), LogError> {
        self.measured = clock::now();
        self.log.check_files()?;
        self.shared.disk.note(self.log.space()?);
        Ok(())
    }

    /// Appends a batch, and retries while the volume is full. Retrying is safe because a rejected batch has no effect. During the
    /// retries, the member sees a stalled disk, and a leader hands over if the others have space. Heartbeats and reads continue. Returns false if
    /// the process is exiting.
    fn append(&mut self, batch: &[(WriteSeq, Record)]) -> Result<bool, LogError> {
        let start = clock::now();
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
        self.shared.flushes.record(took_us);
        let last = batch.iter().rev().find_map(|(_, record)| match record {
            Record::Append(entries) => entries.last(),
            Record::HardState(_) | Record::TruncateTo(_) | Record::SnapshotMark(_) => None,
        });
        if let Some(last) = last {
            self.shared.stages.note_flushed(last.index, start, start.after(took_us));
        }
        self.quiet = Duration::from_micros(took_us * QUIET_FLUSHES).clamp(QUIET, QUIET_MAX);
        self.is_sealed = false;
        Ok(true)
    }
}
