//! What an open log can do about damage that a check has found in its files.

use quorate_raft::types::{Record, SnapshotMeta, WriteSeq};

use super::{Log, failed, is_doubtful};
use crate::disk::Disk;
use crate::error::LogError;
use crate::segment::{install_meta, write_new_meta};

impl<D: Disk> Log<D> {
    /// Replaces the meta file with one that is written from memory. The log stops only if it is unknown which of the
    /// two files a start would find.
    pub fn replace_meta(&mut self) -> Result<(), LogError> {
        if self.stopped {
            return Err(LogError::Stopped);
        }
        let slot = self.next_meta_slot();
        let file = write_new_meta(&mut self.disk, &slot)?;
        self.disk.close(std::mem::replace(&mut self.meta_file, file));
        (self.meta_write_no, self.meta_durable) = (slot.write_no, [slot.durable_seq; 2]);
        install_meta(&mut self.disk).inspect_err(|_| self.stopped = true)
    }

    /// Continues in a new segment if `segment` is the active one, so that it can be repaired or discarded.
    pub fn finish_segment(&mut self, segment: u64) -> Result<(), LogError> {
        if self.stopped {
            return Err(LogError::Stopped);
        }
        if self.segments.active() > segment {
            return Ok(());
        }
        self.rotate(0).inspect_err(|error| self.stopped = is_doubtful(error))
    }

    /// Removes the finished segments that the durable `checkpoint` covers, without waiting for the Raft core, which
    /// keeps earlier entries for slow followers. The core's own marks have no effect until they pass this one.
    ///
    /// # Durability
    /// The removals are durable on return, so a damaged segment cannot reappear.
    pub fn discard_covered(&mut self, checkpoint: &SnapshotMeta) -> Result<(), LogError> {
        if self.stopped {
            return Err(LogError::Stopped);
        }
        if self.terms.holds(checkpoint) && checkpoint.index > self.mark.index {
            let last_write = std::mem::replace(&mut self.last_write, WriteSeq(0));
            let appended = self.append(&[(WriteSeq(1), Record::SnapshotMark(checkpoint.clone()))]);
            self.last_write = last_write;
            appended?;
            self.own_mark_index = checkpoint.index;
        }
        self.removals.extend(self.segments.drop_behind(self.mark.index));
        while !self.removals.is_empty() {
            self.remove_one()?;
        }
        self.disk.sync_dir().map_err(failed("flushing", "the directory"))
    }

    /// Whether an error has ended all writing.
    pub fn is_stopped(&self) -> bool {
        self.stopped
    }
}
