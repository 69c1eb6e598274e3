//! Keeps the recorded [`DurableEnd`] of the log and of the registers current.
//!
//! The threads that write these stores only publish each end in memory. Another thread records it, so that no write
//! waits for the record, and a failure to record stops nothing.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_log::{DiskDirectory, DiskPath, DurableEnd};

use crate::layout::{LOG, REGISTERS};

/// The pause between renewals, which leaves most of a second for their flushes.
pub const RENEW_EVERY: Duration = Duration::from_millis(400);

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug, Default)]
struct PublishedEnd {
    end: Option<DurableEnd>,
    is_final: bool,
}

#[derive(Debug, Default)]
struct RecordedEnd {
    end: Option<DurableEnd>,
    /// Whether the last renewal has failed. It may have left a readable file whose name is not durable.
    has_failed: bool,
}

/// The end of one store.
#[derive(Debug)]
pub struct EndRecorder {
    dir: DiskPath,
    /// This lock is never held during I/O.
    published: Mutex<PublishedEnd>,
    recorded: Mutex<RecordedEnd>,
}

impl EndRecorder {
    /// Notes that the store is durable up to `end`. Returns false if the member has recorded its final end, in which
    /// case the caller must not acknowledge the write.
    #[must_use]
    pub fn publish(&self, end: DurableEnd) -> bool {
        let mut published = locked(&self.published);
        published.end = Some(end);
        !published.is_final
    }

    /// Returns `None` until the store has been loaded.
    pub fn current(&self) -> Option<DurableEnd> {
        locked(&self.published).end
    }

    fn renew(&self) -> io::Result<()> {
        let mut recorded = locked(&self.recorded);
        if let Some(end) = self.current().filter(|end| Some(*end) != recorded.end) {
            let had_failed = std::mem::replace(&mut recorded.has_failed, true);
            end.write(&mut DiskDirectory::beside(&self.dir)?)?;
            if had_failed {
                self.dir.sync()?;
            }
            *recorded = RecordedEnd { end: Some(end), has_failed: false };
        }
        Ok(())
    }

    /// Makes the next renewal write the record even if the end has not advanced, which replaces a damaged record.
    pub(crate) fn distrust_record(&self) {
        locked(&self.recorded).end = None;
    }
}

#[derive(Debug)]
pub struct DurableEnds {
    pub log: EndRecorder,
    pub registers: EndRecorder,
}

impl DurableEnds {
    pub fn of(data_dir: &DiskPath) -> DurableEnds {
        let recorder =
            |name| EndRecorder { dir: data_dir.join(name), published: Mutex::default(), recorded: Mutex::default() };
        DurableEnds { log: recorder(LOG), registers: recorder(REGISTERS) }
    }

    /// Records each end that has advanced. After a failure, the next call tries again.
    pub fn renew(&self) -> io::Result<()> {
        self.log.renew().and(self.registers.renew())
    }

    /// Records the ends at a clean stop. They then cover every write that this process acknowledges.
    pub fn close(&self) -> io::Result<()> {
        for recorder in [&self.log, &self.registers] {
            locked(&recorder.published).is_final = true;
            recorder.distrust_record();
        }
        self.renew().or_else(|_| self.renew())
    }
}

#[cfg(test)]
mod tests {
    use quorate_log::FaultyDisk;
    use quorate_log::faulty::{CallFailure, Survival, VolumeCall};

    use super::*;

    #[test]
    fn a_new_record_survives_a_power_cut_after_any_number_of_failed_directory_flushes() {
        for failures in 0..4 {
            let disk = FaultyDisk::new(1);
            let (dir, ends) = (disk.root().join(LOG), DurableEnds::of(&disk.root()));
            dir.create_dir().and_then(|()| disk.root().sync()).unwrap();
            let end = DurableEnd { store: 7, position: 3, last_index: 5 };
            assert!(ends.log.publish(end));
            let _ = (0..=failures).find(|attempt| {
                let (call, skipped) = (VolumeCall::FlushDirectory, if *attempt < failures { 0 } else { u64::MAX });
                disk.fail_call(CallFailure { path_prefix: LOG, call, skipped, takes_effect: false });
                ends.renew().is_ok()
            });
            disk.power_loss(Survival::Nothing);
            let read = DurableEnd::read(&mut DiskDirectory::read_only(&dir).unwrap(), end.store).unwrap();
            assert_eq!(read, end, "after {failures} failures");
        }
    }
}
