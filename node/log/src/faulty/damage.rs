//! Damages the stored data of a simulated disk. Files are named by their paths, and a missing file is ignored.

use super::contents::FileContents;
use super::{FaultyDisk, SECTOR_BYTES};

impl FaultyDisk {
    fn with_contents<T>(&self, name: &str, work: impl FnOnce(&mut FileContents) -> T) -> Option<T> {
        let tree = &mut self.state().tree;
        let inode = tree.inode(tree.find(name).ok()?);
        (!inode.is_dir).then(|| work(&mut inode.contents))
    }

    /// The contents of a file on the device, ignoring the page cache.
    pub fn medium(&self, name: &str) -> Option<Vec<u8>> {
        self.with_contents(name, |contents| contents.medium().to_vec())
    }

    /// Corrupts a file by replacing bytes both on the device and in the page cache.
    pub fn overwrite(&self, name: &str, offset: usize, bytes: &[u8]) {
        self.with_contents(name, |contents| contents.overwrite(offset, bytes));
    }

    /// Corrupts one byte of a file by flipping the bits in `mask`.
    pub fn rot(&self, name: &str, offset: usize, mask: u8) {
        if let Some(byte) = self.medium(name).and_then(|bytes| bytes.get(offset).copied()) {
            self.overwrite(name, offset, &[byte ^ mask]);
        }
    }

    /// Copies one sector over another, as a misdirected write would.
    pub fn misdirect(&self, name: &str, from_sector: usize, to_sector: usize) {
        if let Some(bytes) = self.medium(name)
            && let Some(sector) = bytes.get(from_sector * SECTOR_BYTES..(from_sector + 1) * SECTOR_BYTES)
        {
            self.overwrite(name, to_sector * SECTOR_BYTES, sector);
        }
    }

    /// Like [`FaultyDisk::rot`], but reads return the old byte until the file is evicted or the power is lost.
    pub fn rot_below_cache(&self, name: &str, offset: usize, mask: u8) {
        self.with_contents(name, |contents| contents.flip_on_device(offset, mask));
    }

    /// Makes every read of the sector at `offset` fail until that sector is written.
    pub fn make_unreadable(&self, name: &str, offset: usize) {
        self.with_contents(name, |contents| contents.make_unreadable(offset));
    }

    pub fn truncate(&self, name: &str, len_bytes: usize) {
        self.with_contents(name, |contents| contents.set_len(len_bytes.min(contents.len())));
    }

    /// Durably removes a file, or a directory with its contents. Open handles keep working.
    pub fn erase(&self, name: &str) {
        let _ = self.state().tree.erase(name);
    }
}
