//! The contents of one simulated file, in the page cache and on the device.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use quorate_raft::rng::SplitMix;

use super::{SECTOR_BYTES, Survival};

/// Clones share their bytes until one of them changes, which makes a fork of a disk cheap.
#[derive(Clone, Debug, Default)]
pub(super) struct FileContents {
    /// The contents of the page cache, which reads return.
    cache: Arc<Vec<u8>>,
    /// The contents of the device. They are never longer than `cache`.
    medium: Arc<Vec<u8>>,
    /// Sectors that were written but not yet synced. The ranges can overlap.
    dirty: Vec<Range<usize>>,
    /// Sectors that the page cache marks as clean although they never reached the device.
    lying: BTreeSet<usize>,
    /// Sectors that have changed on the device only.
    decayed: BTreeSet<usize>,
    /// Sectors that cannot be read until they are written.
    unreadable: BTreeSet<usize>,
}

fn sectors_of(bytes: Range<usize>) -> Range<usize> {
    bytes.start / SECTOR_BYTES..bytes.end.div_ceil(SECTOR_BYTES)
}

/// Copies `bytes` to `offset`, and extends `target` as needed.
fn place(target: &mut Arc<Vec<u8>>, offset: usize, bytes: &[u8]) {
    let target = Arc::make_mut(target);
    target.resize(target.len().max(offset), 0);
    let (inside, beyond) = bytes.split_at(bytes.len().min(target.len() - offset));
    target[offset..offset + inside.len()].copy_from_slice(inside);
    target.extend_from_slice(beyond);
}

impl FileContents {
    pub fn len(&self) -> usize {
        self.cache.len()
    }

    pub fn medium(&self) -> &[u8] {
        &self.medium
    }

    pub fn has_false_flushes(&self) -> bool {
        !self.lying.is_empty()
    }

    /// Returns the number of bytes read, which is less than requested only at the end of the file.
    pub fn read(&self, offset: usize, buf: &mut [u8]) -> io::Result<usize> {
        let range = offset.min(self.len())..(offset + buf.len()).min(self.len());
        if !range.is_empty() && self.unreadable.range(sectors_of(range.clone())).next().is_some() {
            return Err(io::Error::other("simulated unreadable sector"));
        }
        buf[..range.len()].copy_from_slice(&self.cache[range.clone()]);
        Ok(range.len())
    }

    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        place(&mut self.cache, offset, bytes);
        let sectors = sectors_of(offset..offset + bytes.len());
        self.unreadable.retain(|sector| !sectors.contains(sector));
        self.dirty.push(sectors);
    }

    /// A truncation reaches the device at once, which is the worst case for the old contents.
    pub fn set_len(&mut self, len: usize) {
        Arc::make_mut(&mut self.cache).resize(len, 0);
        Arc::make_mut(&mut self.medium).truncate(len);
        self.unreadable.retain(|sector| sector * SECTOR_BYTES < len);
    }

    fn bytes_of(&self, sectors: Range<usize>) -> Range<usize> {
        (sectors.start * SECTOR_BYTES).min(self.len())..(sectors.end * SECTOR_BYTES).min(self.len())
    }

    fn take_dirty(&mut self) -> BTreeSet<usize> {
        self.dirty.drain(..).flatten().collect()
    }

    fn persist_len(&mut self) {
        if self.medium.len() < self.cache.len() {
            let zeros = vec![0; self.cache.len() - self.medium.len()];
            Arc::make_mut(&mut self.medium).extend_from_slice(&zeros);
        }
    }

    fn persist(&mut self, sectors: Range<usize>) {
        self.lying.retain(|sector| !sectors.contains(sector));
        let range = self.bytes_of(sectors);
        place(&mut self.medium, range.start, &self.cache[range]);
        self.persist_len();
    }

    pub fn sync(&mut self) {
        while let Some(sectors) = self.dirty.pop() {
            self.persist(sectors);
        }
        self.persist_len();
    }

    /// Simulates a failed flush: a random subset of dirty sectors reaches the device, and the rest is marked clean.
    pub fn fail_sync(&mut self, rng: &mut SplitMix) {
        let (kept, lost): (Vec<usize>, Vec<usize>) = self.take_dirty().into_iter().partition(|_| rng.chance(500));
        kept.into_iter().for_each(|sector| self.persist(sector..sector + 1));
        self.lying.extend(lost);
    }

    /// Simulates a flush that reports success but persists nothing.
    pub fn lie(&mut self) {
        self.lying.extend(self.dirty.drain(..).flatten());
    }

    pub fn persist_false_flushes(&mut self) {
        for sector in std::mem::take(&mut self.lying) {
            self.persist(sector..sector + 1);
        }
    }

    /// Replaces the clean sectors in the page cache with those of the device.
    pub fn evict(&mut self) {
        for sector in std::mem::take(&mut self.lying).into_iter().chain(std::mem::take(&mut self.decayed)) {
            if !self.dirty.iter().any(|dirty| dirty.contains(&sector)) {
                let (range, cache) = (self.bytes_of(sector..sector + 1), Arc::make_mut(&mut self.cache));
                range.for_each(|at| cache[at] = self.medium.get(at).copied().unwrap_or(0));
            }
        }
    }

    /// Applies a power loss to this file and returns the number of torn sectors.
    pub fn lose_power(&mut self, survival: Survival, rng: &mut SplitMix) -> u64 {
        let mut torn = 0;
        for sector in self.take_dirty() {
            match survival {
                Survival::Nothing => {}
                Survival::Everything => self.persist(sector..sector + 1),
                Survival::Subset => match rng.below(8) {
                    0..=3 => {}
                    4..=6 => self.persist(sector..sector + 1),
                    _ => {
                        torn += 1;
                        let range = self.bytes_of(sector..sector + 1);
                        let end = range.start + rng.below(range.len().max(1) as u64) as usize;
                        place(&mut self.medium, range.start, &self.cache[range.start..end]);
                    }
                },
            }
        }
        // The file length is metadata, so it can reach the device even if the data did not.
        if survival != Survival::Nothing {
            self.persist_len();
        }
        self.cache = self.medium.clone();
        self.lying.clear();
        self.decayed.clear();
        torn
    }

    /// Replaces existing bytes, both on the device and in the page cache.
    pub fn overwrite(&mut self, offset: usize, bytes: &[u8]) {
        for content in [&mut self.medium, &mut self.cache] {
            let end = (offset + bytes.len()).min(content.len());
            if offset < end {
                place(content, offset, &bytes[..end - offset]);
            }
        }
    }

    pub fn flip_on_device(&mut self, offset: usize, mask: u8) {
        if let Some(byte) = Arc::make_mut(&mut self.medium).get_mut(offset) {
            *byte ^= mask;
            self.decayed.insert(offset / SECTOR_BYTES);
        }
    }

    pub fn make_unreadable(&mut self, offset: usize) {
        self.unreadable.insert(offset / SECTOR_BYTES);
    }
}
