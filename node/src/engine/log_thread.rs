//! The thread that writes and flushes the log. During each flush, the driver fills the next batch.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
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
/// Interval for measuring free space under load.
const MEASURE_EVERY_US: u64 = 500_000;
/// Retry interval for a batch that ran out of space.
const NO_SPACE_PAUSE: Duration = Duration::from_millis(200);

/// The start time of the current disk operation, in microseconds of the driver's clock, or 0 if the disk is idle.
#[derive(Debug, Default)]
pub struct FlushBegan(AtomicU64);

impl FlushBegan {
    fn begin(&self) -> Busy<'_> {
        self.0.store(clock::now().0.max(1), Ordering::Release);
        Busy(self)
    }
}

/// Marks the disk as busy until it is dropped.
struct Busy<'a>(&'a FlushBegan);

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.0.store(0, Ordering::Release);
    }
}

/// Appends batches until the driver exits. A failure is reported once, and no later write is acknowledged.
pub(crate) fn run<D: Disk>(
    log: Log<D>,
    batches: &Receiver<Vec<(WriteSeq, Record)>>,
    inbox: &Inbox,
    began: &FlushBegan,
    shared: &Arc<Shared>,
) {
    let mut thread = LogThread { log, began, shared, is_sealed: true, measured: Time(0) };
    if let Err(error) = thread.serve(batches, inbox) {
        // If the files are gone, report that cause instead of the operation that failed because of it.
        let error = thread.log.check_files().err().unwrap_or(error);
        // Include the source chain, so that the message has the operating system's error.
        inbox.post(DriverInput::WriteFailed { error: format!("{:#}", anyhow::Error::from(error)) });
    }
}

struct LogThread<'a, D> {
    log: Log<D>,
    began: &'a FlushBegan,
    shared: &'a Arc<Shared>,
    is_sealed: bool,
    measured: Time,
}

impl<D: Disk> LogThread<'_, D> {
    fn serve(&mut self, batches: &Receiver<Vec<(WriteSeq, Record)>>, inbox: &Inbox) -> Result<(), LogError> {
        self.measure()?;
        loop {
            let mut batch = match batches.recv_timeout(QUIET) {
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
            let _busy = self.began.begin();
            self.log.prepare_next_segment()?;
            if clock::now().since(self.measured) >= MEASURE_EVERY_US {
                self.measure()?;
            }
        }
    }

    /// Idle work: seals the tail, removes or preallocates segments, and measures free space.
    fn rest(&mut self) -> Result<(), LogError> {
        let _busy = self.began.begin();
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
    /// retries, `watch` reports a disk stall, which makes a leader transfer leadership. Heartbeats and reads continue. Returns false if
    /// the process is exiting.
    fn append(&mut self, batch: &[(WriteSeq, Record)]) -> Result<bool, LogError> {
        let start = clock::now();
        let _busy = self.began.begin();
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
        self.shared.flushes.record(clock::now().since(start));
        self.is_sealed = false;
        Ok(true)
    }
}

/// Notifies the driver while a disk operation takes longer than `stall_us`. The notification repeats, because the driver acts only if a
/// write is waiting, and a write may arrive later. The warning is logged once per stall.
pub(crate) fn watch(began: &FlushBegan, stall_us: u64, inbox: &Inbox) {
    let mut reported = 0;
    loop {
        std::thread::sleep(Duration::from_micros(stall_us / 5));
        let start = began.0.load(Ordering::Acquire);
        if start == 0 || clock::now().0.saturating_sub(start) <= stall_us {
            continue;
        }
        if start != reported {
            reported = start;
            tracing::warn!("a disk operation has been stalled for {} ms", stall_us / 1_000);
        }
        if inbox.send(MemberInput::DiskStalled).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_stall_is_reported_repeatedly_while_it_lasts() {
        const LONG: Duration = Duration::from_secs(30);
        let began = Arc::new(FlushBegan::default());
        let (inbox, inputs) = crate::mailbox::inbox::channel();
        {
            let began = began.clone();
            std::thread::spawn(move || watch(&began, 20_000, &inbox));
        }
        assert!(inputs.next(Duration::from_millis(100)).is_none(), "an idle disk must not be reported as stalled");
        let busy = began.begin();
        for _ in 0..3 {
            let reported = inputs.next(LONG).expect("a continuing stall should be reported repeatedly");
            assert!(matches!(reported, DriverInput::Member(MemberInput::DiskStalled)));
        }
        drop(busy);
        // Reports that were sent before the stall ended may still arrive.
        while inputs.next(Duration::from_millis(100)).is_some() {}
    }
}
