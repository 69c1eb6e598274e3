//! The reserve file, which holds space for the time when other files have filled the volume.
//!
//! Only its length has a meaning. It is filled with pseudorandom bytes, because a volume that compresses stores zeros
//! in almost no space.

use std::io;

use quorate_raft::rng::SplitMix;

use crate::disk::{Disk, FileId};
use crate::format::BLOCK_BYTES;
use crate::volume::unless_absent;

/// Releases before 0.7 remove a file with this suffix. They must not find it under [`ZEROED_RESERVE_NAME`], because
/// they would use it as a segment without clearing it.
pub const RESERVE_NAME: &str = "reserve.new";
/// The reserve file of releases before 0.7.
pub const ZEROED_RESERVE_NAME: &str = "reserve";

/// Returns bytes that no file system can compress. Different seeds also prevent deduplication.
pub fn incompressible(seed: u64, len_bytes: u64) -> Vec<u8> {
    let (mut rng, mut bytes) = (SplitMix::new(seed), vec![0; len_bytes as usize]);
    for word in bytes.as_chunks_mut().0 {
        *word = rng.next_u64().to_le_bytes();
    }
    bytes
}

#[derive(Debug, Default)]
pub(crate) struct ReserveFile {
    /// The length in whole blocks, as it was last seen.
    pub(crate) bytes: u64,
}

impl ReserveFile {
    /// Measures the file among `names`. That of an earlier release is kept only if a new one would not fit.
    pub(crate) fn find<D: Disk>(disk: &mut D, names: &[String], wanted_bytes: u64) -> io::Result<ReserveFile> {
        if names.iter().any(|name| name == ZEROED_RESERVE_NAME) {
            if !disk.copies_on_write() && disk.free_bytes()? < wanted_bytes {
                disk.rename(ZEROED_RESERVE_NAME, RESERVE_NAME)?;
            } else {
                disk.remove(ZEROED_RESERVE_NAME)?;
            }
        }
        let mut reserve = ReserveFile::default();
        if let Some(file) = reserve.open(disk)? {
            disk.close(file);
        }
        Ok(reserve)
    }

    /// Opens and measures the file, because an administrator may have removed it.
    pub(crate) fn open<D: Disk>(&mut self, disk: &mut D) -> io::Result<Option<FileId>> {
        let file = unless_absent(disk.open(RESERVE_NAME))?;
        let len_bytes = file.map_or(Ok(0), |file| disk.len_bytes(file).inspect_err(|_| disk.close(file)))?;
        self.bytes = len_bytes - len_bytes % BLOCK_BYTES as u64;
        Ok(file)
    }

    pub(crate) fn extend<D: Disk>(&mut self, disk: &mut D, more_bytes: u64, seed: u64) -> io::Result<()> {
        let more_bytes = more_bytes.next_multiple_of(BLOCK_BYTES as u64);
        let file = self.open(disk)?.map_or_else(|| disk.create(RESERVE_NAME, 0), Ok)?;
        let written = disk.write_at(file, self.bytes, &incompressible(seed ^ self.bytes, more_bytes));
        // With delayed allocation or a quota, lack of space is reported only by the flush.
        let flushed = written.and_then(|()| disk.datasync(file)).inspect_err(|_| drop(disk.set_len(file, self.bytes)));
        disk.close(file);
        flushed?;
        self.bytes += more_bytes;
        if self.bytes == more_bytes { disk.sync_dir() } else { Ok(()) }
    }

    /// Frees `wanted_bytes`, or the whole file with its inode if it is no longer than that.
    pub(crate) fn release<D: Disk>(&mut self, disk: &mut D, wanted_bytes: u64) -> io::Result<()> {
        let Some(file) = self.open(disk)? else { return Ok(()) };
        self.bytes = self.bytes.saturating_sub(wanted_bytes.next_multiple_of(BLOCK_BYTES as u64));
        let truncated = disk.set_len(file, self.bytes);
        disk.close(file);
        // Even a truncation can fail on a full copy-on-write volume, which keeps space for removals.
        if self.bytes > 0 && truncated.is_ok() {
            return Ok(());
        }
        self.bytes = 0;
        disk.remove(RESERVE_NAME)
    }
}
