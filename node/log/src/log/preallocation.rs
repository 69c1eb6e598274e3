//! Background work that is done in small steps between appends. This work preallocates the next segment (the spare
//! segment) and the reserve file, which is used only when the volume is full. It also removes obsolete segments.

use std::io;

use crate::disk::{Disk, FileId};
use crate::error::{LogError, is_shortage};
use crate::reserve::RESERVE_NAME;
use crate::volume::unless_absent;

use super::{Log, SPARE_NAME, failed, segment_name};

/// The number of bytes zeroed by one call of [`Log::do_background_work`]. It is small, so that the call delays an
/// append only briefly.
const IDLE_CHUNK_BYTES: u64 = 1 << 20;
/// The number of bytes zeroed after each append under load. Zeroing them takes a fraction of the time of one flush.
const PACE_CHUNK_BYTES: u64 = 256 << 10;
/// If batches are this large, the next segment is allocated without writing zeros. Each flush must then also write a
/// few blocks of file system metadata, but that is less than writing every block of the segment twice.
const LARGE_BATCH_BYTES: u64 = 20 << 10;
/// The number of background work calls to skip after preallocation ran out of space. This is about 30 seconds on an
/// idle log.
pub(super) const SPARE_PAUSE_CALLS: u32 = 64;
/// On a volume with fewer than this many segments free, the reserve file is filled without delay.
const AMPLE_SEGMENTS: u64 = 128;
/// Segments grow only if this many of the new size are free.
const GROWTH_SEGMENTS: u64 = 8;

/// A segment that is being filled with zeros ahead of its use.
#[derive(Debug)]
pub(crate) struct Spare {
    pub(crate) file: FileId,
    pub(crate) filled_bytes: u64,
    pub(crate) synced: bool,
}

impl<D: Disk> Log<D> {
    /// Does one small unit of background work, and returns whether more work remains. A unit either removes an obsolete
    /// segment or fills part of a preallocated file. The reserve file is filled before the next segment. The log
    /// thread calls this when it has nothing to append.
    pub fn do_background_work(&mut self) -> Result<bool, LogError> {
        self.do_some_background_work(IDLE_CHUNK_BYTES)
    }

    /// Whether background work should continue without a pause, because it frees space or protects against a full
    /// volume.
    pub fn has_urgent_work(&mut self) -> bool {
        let ample_bytes = AMPLE_SEGMENTS * self.options.segment_bytes;
        let is_unprotected = self.reserve.bytes < self.whole_reserve_bytes();
        !self.removals.is_empty() || (is_unprotected && self.disk.free_bytes().is_ok_and(|free| free < ample_bytes))
    }

    /// Makes the reserve file hold `bytes` more than the log needs, for [`Log::lend_space`].
    pub fn set_extra_reserve(&mut self, bytes: u64) {
        self.extra_reserve_bytes = bytes.next_multiple_of(self.options.step_bytes().min(PACE_CHUNK_BYTES));
    }

    /// The part of the reserve file that the log needs. On a copy-on-write volume, it also replaces the spare segment.
    fn own_reserve_bytes(&self) -> u64 {
        self.options.segment_bytes * if self.copies_on_write { 2 } else { 1 }
    }

    fn whole_reserve_bytes(&self) -> u64 {
        self.own_reserve_bytes() + self.extra_reserve_bytes
    }

    /// Uses segments of `segment_bytes` from now on, if they are larger than the current ones and the volume has ample
    /// space. Segments never shrink while the log is open.
    pub fn grow_segments(&mut self, segment_bytes: u64) -> Result<(), LogError> {
        if segment_bytes > self.options.segment_bytes && self.free_bytes()? >= GROWTH_SEGMENTS * segment_bytes {
            (self.options.segment_bytes, self.spare_pause) = (segment_bytes, 0);
            self.spare.iter_mut().for_each(|spare| spare.synced = false);
        }
        Ok(())
    }

    /// Whether to finish the active segment although a batch of `batch_bytes` fits. An earlier start may have used far
    /// larger segments, and a checkpoint cannot free the space of the active one.
    pub(super) fn should_rotate_early(&mut self, batch_bytes: u64) -> bool {
        let needed_bytes = self.options.segment_bytes.max(batch_bytes);
        let is_oversized = self.tail.len_bytes >= 2 * needed_bytes;
        // The new segment must leave space for the reserve file.
        is_oversized && !self.is_space_lent && self.disk.free_bytes().is_ok_and(|free| free >= 2 * needed_bytes)
    }

    /// Preallocates part of the next segment. Under load it is called after each append, so that the segment is ready
    /// in time.
    pub fn prepare_next_segment(&mut self) -> Result<(), LogError> {
        // Each step costs a flush, so fill no faster than needed. A new log must fill the reserve file and then the
        // next segment.
        let is_due = if self.reserve.bytes < self.own_reserve_bytes() {
            self.reserve.bytes < 4 * self.tail.offset_bytes
        } else {
            let wanted_bytes = if self.copies_on_write { 0 } else { 2 * self.tail.offset_bytes };
            self.spare_bytes() < wanted_bytes.min(self.options.segment_bytes)
                || self.reserve.bytes < self.whole_reserve_bytes()
        };
        if is_due || !self.removals.is_empty() {
            self.do_some_background_work(PACE_CHUNK_BYTES)?;
        }
        Ok(())
    }

    fn do_some_background_work(&mut self, chunk_bytes: u64) -> Result<bool, LogError> {
        if self.stopped {
            return Err(LogError::Stopped);
        }
        let result = if self.removals.is_empty() { self.preallocate(chunk_bytes) } else { self.remove_one() };
        self.stopped = result.is_err();
        result
    }

    fn preallocate(&mut self, chunk_bytes: u64) -> Result<bool, LogError> {
        if self.is_space_lent || self.spare_pause > 0 {
            self.spare_pause = self.spare_pause.saturating_sub(1);
            return Ok(false);
        }
        let whole_bytes = self.whole_reserve_bytes();
        if self.reserve.bytes < self.own_reserve_bytes() {
            self.extend_reserve(self.own_reserve_bytes(), chunk_bytes)
        } else if self.reserve.bytes > 2 * whole_bytes && self.free_bytes()? >= self.reserve.bytes {
            self.release(self.reserve.bytes - whole_bytes).map(|()| true).map_err(failed("truncating", RESERVE_NAME))
        } else {
            Ok(self.extend_reserve(whole_bytes, chunk_bytes)?
                || (!self.copies_on_write && self.fill_spare(chunk_bytes)?))
        }
    }

    /// Takes one step toward `wanted_bytes`, if the volume has space for all of them.
    fn extend_reserve(&mut self, wanted_bytes: u64, chunk_bytes: u64) -> Result<bool, LogError> {
        let missing_bytes = wanted_bytes.saturating_sub(self.reserve.bytes);
        if missing_bytes == 0 || self.free_bytes()? < missing_bytes {
            return Ok(false);
        }
        match self.reserve.extend(&mut self.disk, missing_bytes.min(chunk_bytes), self.options.boot_nonce) {
            Err(error) if is_shortage(&error) => {
                self.spare_pause = SPARE_PAUSE_CALLS;
                Ok(false)
            }
            extended => extended.map(|()| true).map_err(failed("filling", RESERVE_NAME)),
        }
    }

    pub(super) fn remove_one(&mut self) -> Result<bool, LogError> {
        if let Some(id) = self.removals.front().copied() {
            let name = segment_name(id);
            unless_absent(self.disk.remove(&name)).map_err(failed("removing", &name))?;
            self.removals.pop_front();
        }
        Ok(true)
    }

    fn fill_spare(&mut self, chunk_bytes: u64) -> Result<bool, LogError> {
        let Some(mut spare) = self.spare.take() else { return self.begin_spare() };
        let left_bytes = self.options.segment_bytes.saturating_sub(spare.filled_bytes);
        if left_bytes > 0 {
            let chunk_bytes = match self.extend_spare(&spare, left_bytes, chunk_bytes) {
                Ok(bytes) => bytes,
                Err(error) => return self.abandon_spare(spare.file, "filling", error),
            };
            // With delayed allocation or a quota, lack of space is reported only by the flush.
            if let Err(error) = self.disk.datasync(spare.file) {
                return self.abandon_spare(spare.file, "flushing", error);
            }
            spare.filled_bytes += chunk_bytes;
        }
        spare.synced = spare.filled_bytes >= self.options.segment_bytes;
        let more = !spare.synced;
        self.spare = Some(spare);
        Ok(more)
    }

    /// Returns the number of bytes that were added to the spare segment.
    fn extend_spare(&mut self, spare: &Spare, left_bytes: u64, chunk_bytes: u64) -> io::Result<u64> {
        // Segments on a nearly full volume get real zeros, so that they need no new metadata.
        let may_allocate = self.mean_batch_bytes >= LARGE_BATCH_BYTES
            && self.disk.free_bytes()? >= GROWTH_SEGMENTS * self.options.segment_bytes;
        if may_allocate && self.disk.allocate(spare.file, spare.filled_bytes, left_bytes)? {
            return Ok(left_bytes);
        }
        let bytes = left_bytes.min(chunk_bytes);
        self.disk.zero_fill(spare.file, spare.filled_bytes, bytes).map(|()| bytes)
    }

    fn begin_spare(&mut self) -> Result<bool, LogError> {
        // Preallocate the next segment only if it fits, so that preallocation never fills the volume.
        if self.free_bytes()? < self.options.segment_bytes {
            return Ok(false);
        }
        match self.disk.create(SPARE_NAME, 0) {
            Ok(file) => self.spare = Some(Spare { file, filled_bytes: 0, synced: false }),
            Err(error) if is_shortage(&error) => {
                self.spare_pause = SPARE_PAUSE_CALLS;
                return Ok(false);
            }
            Err(error) => return Err(failed("creating", SPARE_NAME)(error)),
        }
        Ok(true)
    }

    /// Handles a failed operation on the preallocated spare segment. If the cause is resource exhaustion, the spare is
    /// removed and the log continues, because the spare holds no data. A later segment rotation reports the full disk
    /// if it needs the space. Any other error is a disk failure.
    fn abandon_spare(&mut self, file: FileId, operation: &'static str, error: io::Error) -> Result<bool, LogError> {
        if !is_shortage(&error) {
            return Err(failed(operation, SPARE_NAME)(error));
        }
        self.disk.close(file);
        self.disk.remove(SPARE_NAME).map_err(failed("removing", SPARE_NAME))?;
        self.spare_pause = SPARE_PAUSE_CALLS;
        Ok(false)
    }
}
