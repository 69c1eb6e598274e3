//! Measures the space of the log, and releases its reserved space on a full volume.

use std::io;

use super::preallocation::SPARE_PAUSE_CALLS;
use super::{Log, SPARE_NAME, failed, segment_name};
use crate::disk::Disk;
use crate::error::{LogError, is_shortage};
use crate::format::BLOCK_BYTES;
use crate::reserve::RESERVE_NAME;

/// Available space on the log's volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VolumeSpace {
    /// The free space on the volume.
    pub free_bytes: u64,
    /// The space that is preallocated for the next segment and the reserve file.
    pub reserved_bytes: u64,
    /// The space that is preallocated at the end of the active segment.
    pub tail_bytes: u64,
    /// The size of a new segment.
    pub segment_bytes: u64,
    /// The approximate size of the segments that are still needed.
    pub log_bytes: u64,
}

impl<D: Disk> Log<D> {
    pub fn space(&mut self) -> Result<VolumeSpace, LogError> {
        let segment_bytes = self.options.segment_bytes;
        Ok(VolumeSpace {
            free_bytes: self.free_bytes()?,
            reserved_bytes: self.reserved_bytes(),
            tail_bytes: self.tail_bytes(),
            segment_bytes,
            log_bytes: (self.segments.count() as u64 - 1) * segment_bytes + self.tail.offset_bytes,
        })
    }

    /// Makes [`Log::space`] include the files that were just removed. This can flush the whole volume.
    pub fn reclaim_space(&mut self) {
        if self.copies_on_write {
            self.disk.reclaim_space();
        }
    }

    /// Releases preallocated space until `wanted_bytes` are free, but keeps `kept_bytes` of it. Nothing is preallocated
    /// again until this is called with `None`.
    pub fn lend_space(&mut self, wanted_bytes: Option<u64>, kept_bytes: u64) -> Result<(), LogError> {
        if std::mem::replace(&mut self.is_space_lent, wanted_bytes.is_some()) {
            self.spare_pause = 0;
        }
        let Some(wanted_bytes) = wanted_bytes.filter(|bytes| *bytes > 0 && !self.stopped) else { return Ok(()) };
        self.reclaim_space();
        let reserved_bytes = self.reserved_bytes();
        let lendable_bytes = (reserved_bytes + self.tail_bytes()).saturating_sub(kept_bytes);
        let lent_bytes = wanted_bytes.saturating_sub(self.free_bytes()?).min(lendable_bytes);
        self.release(lent_bytes).map_err(failed("truncating", RESERVE_NAME))?;
        self.shorten_tail(lent_bytes.saturating_sub(reserved_bytes)).inspect_err(|_| self.stopped = true)
    }

    pub(super) fn free_bytes(&mut self) -> Result<u64, LogError> {
        self.disk.free_bytes().map_err(failed("measuring the free space", "."))
    }

    pub(super) fn spare_bytes(&self) -> u64 {
        self.spare.as_ref().map_or(0, |spare| spare.filled_bytes)
    }

    fn reserved_bytes(&self) -> u64 {
        self.spare_bytes() + self.reserve.bytes
    }

    fn tail_bytes(&self) -> u64 {
        let used_bytes = self.tail.offset_bytes.max(self.remains_end);
        if self.copies_on_write { 0 } else { self.tail.len_bytes.saturating_sub(used_bytes) }
    }

    /// Frees unused blocks at the end of the active segment.
    pub(super) fn shorten_tail(&mut self, bytes: u64) -> Result<(), LogError> {
        let (bytes, file) = (bytes.next_multiple_of(BLOCK_BYTES as u64).min(self.tail_bytes()), self.tail.file);
        if bytes == 0 {
            return Ok(());
        }
        // Otherwise, this could extend a segment that another program has truncated, and hide that damage.
        self.check_files()?;
        self.tail.len_bytes -= bytes;
        let shortened = self.disk.set_len(file, self.tail.len_bytes).and_then(|()| self.disk.datasync(file));
        shortened.map_err(failed("truncating", &segment_name(self.tail.header.segment_id)))
    }

    /// Frees space for a write that has failed. Returns false if none could be freed.
    pub(super) fn release_for_write(&mut self, bytes: u64) -> io::Result<bool> {
        let reserved_bytes = self.reserved_bytes();
        self.release(bytes.max(self.options.step_bytes())).map(|()| self.reserved_bytes() < reserved_bytes)
    }

    /// Frees space for a segment that fits in neither the free space nor one preallocated file, but in all together.
    pub(super) fn release_for_segment(&mut self, batch_bytes: u64) -> Result<(), LogError> {
        let wanted_bytes = self.options.step_bytes() + if self.copies_on_write { 0 } else { batch_bytes };
        let (missing_bytes, tail_bytes) = (wanted_bytes.saturating_sub(self.free_bytes()?), self.tail_bytes());
        if missing_bytes > self.reserved_bytes() + tail_bytes + self.options.step_bytes() {
            return Ok(());
        }
        self.shorten_tail(missing_bytes)?;
        self.release(missing_bytes.saturating_sub(tail_bytes)).map_err(failed("truncating", RESERVE_NAME))
    }

    /// Removes the spare segment, and then shortens the reserve file, until `bytes` are freed or nothing is left.
    pub(super) fn release(&mut self, mut bytes: u64) -> io::Result<()> {
        if bytes == 0 {
            return Ok(());
        }
        self.spare_pause = SPARE_PAUSE_CALLS;
        if let Some(spare) = self.spare.take() {
            bytes = bytes.saturating_sub(spare.filled_bytes);
            // XFS frees the blocks of a removed file only later.
            let _ = self.disk.set_len(spare.file, 0);
            self.disk.close(spare.file);
            self.disk.remove(SPARE_NAME)?;
        }
        let released = self.reserve.release(&mut self.disk, bytes);
        self.reclaim_space();
        released.or_else(|error| if is_shortage(&error) { Ok(()) } else { Err(error) })
    }
}
