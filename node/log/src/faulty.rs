//! A simulated disk with fault injection.
//!
//! All random choices come from a seed. The disk is single-threaded. Clones of a handle share one disk, so a test can
//! keep a handle while the log owns another. The disk simulates these faults:
//!
//! - process crashes, which the page cache survives;
//! - power loss, after which any subset of unsynced sectors and directory entries survives, and sectors may be torn;
//! - failed flushes, which mark pages clean and lose their content, and flushes that falsely report success;
//! - read and write errors, and a full disk that is reported by the write or only by the flush;
//! - bit flips and misdirected writes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::rc::Rc;

use quorate_raft::rng::SplitMix;

use crate::disk::{Disk, FileId};

/// The unit that a disk normally writes atomically.
pub const SECTOR_BYTES: usize = 512;

/// A recorded disk operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    Create { name: String },
    ZeroFill { name: String },
    Write { name: String, offset_bytes: u64, len_bytes: usize },
    Datasync { name: String },
    Rename { from: String, to: String },
    Remove { name: String },
    SyncDir,
}

/// How much unsynced data survives a simulated power loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Survival {
    /// Only synced data survives.
    Nothing,
    /// All writes that reached the kernel survive, whether or not they were synced.
    Everything,
    /// A random subset of unsynced sectors and directory entries survives. Some sectors are torn.
    Subset,
}

#[derive(Clone, Debug, Default)]
struct Inode {
    /// The contents of the page cache, which reads return.
    cache: Vec<u8>,
    /// The contents of the device.
    medium: Vec<u8>,
    /// Sectors that were written but not yet synced.
    dirty: BTreeSet<usize>,
    /// Sectors that the page cache marks as clean although they never reached the device.
    lying: BTreeSet<usize>,
}

impl Inode {
    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if self.cache.len() < end {
            self.cache.resize(end, 0);
        }
        self.cache[offset..end].copy_from_slice(bytes);
        self.dirty.extend(offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES));
    }

    fn sector(&self, sector: usize) -> std::ops::Range<usize> {
        sector * SECTOR_BYTES..((sector + 1) * SECTOR_BYTES).min(self.cache.len())
    }

    fn persist(&mut self, sector: usize) {
        let range = self.sector(sector);
        if self.medium.len() < self.cache.len() {
            self.medium.resize(self.cache.len(), 0);
        }
        self.medium[range.clone()].copy_from_slice(&self.cache[range]);
        self.lying.remove(&sector);
    }

    fn sync(&mut self) {
        for sector in std::mem::take(&mut self.dirty) {
            self.persist(sector);
        }
        if self.medium.len() < self.cache.len() {
            self.medium.resize(self.cache.len(), 0);
        }
    }

    /// Simulates a failed flush: a random subset of dirty sectors reaches the device, and the rest is marked clean.
    fn fail_sync(&mut self, rng: &mut SplitMix) {
        for sector in std::mem::take(&mut self.dirty) {
            if rng.chance(500) {
                self.persist(sector);
            } else {
                self.lying.insert(sector);
            }
        }
    }

    fn forget(&mut self) {
        self.cache.clone_from(&self.medium);
        self.lying.clear();
    }

    /// Applies a power loss to this file and returns the number of torn sectors.
    fn lose_power(&mut self, survival: Survival, rng: &mut SplitMix) -> u64 {
        let (length, mut torn) = (self.cache.len(), 0);
        for sector in std::mem::take(&mut self.dirty) {
            match survival {
                Survival::Nothing => {}
                Survival::Everything => self.persist(sector),
                Survival::Subset => match rng.below(8) {
                    0..=3 => {}
                    4..=6 => self.persist(sector),
                    _ => {
                        torn += 1;
                        self.tear(sector, rng);
                    }
                },
            }
        }
        // The file length is metadata, so it can reach the device even if the data did not.
        if self.medium.len() < length && survival != Survival::Nothing {
            self.medium.resize(length, 0);
        }
        self.forget();
        torn
    }

    /// Simulates a flush that reports success but persists nothing.
    fn lie(&mut self) {
        let dirty = std::mem::take(&mut self.dirty);
        self.lying.extend(dirty);
    }

    /// Persists only a random prefix of the sector.
    fn tear(&mut self, sector: usize, rng: &mut SplitMix) {
        let range = self.sector(sector);
        if self.medium.len() < self.cache.len() {
            self.medium.resize(self.cache.len(), 0);
        }
        let end = range.start + rng.below(range.len() as u64) as usize;
        self.medium[range.start..end].copy_from_slice(&self.cache[range.start..end]);
    }
}

#[derive(Clone, Debug)]
enum NameOp {
    Link { name: String, inode: u64 },
    Rename { from: String, to: String, inode: u64 },
    Unlink { name: String },
}

impl NameOp {
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            NameOp::Link { name, inode } => {
                names.insert(name.clone(), *inode);
            }
            NameOp::Rename { from, to, inode } => {
                if names.get(from) == Some(inode) {
                    names.remove(from);
                }
                names.insert(to.clone(), *inode);
            }
            NameOp::Unlink { name } => {
                names.remove(name);
            }
        }
    }
}

#[derive(Debug, Default)]
struct FaultyState {
    inodes: BTreeMap<u64, Inode>,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    name_ops: Vec<NameOp>,
    open: BTreeMap<FileId, (String, u64)>,
    next_inode: u64,
    next_file: u32,
    capacity_bytes: Option<u64>,
    /// If set, writes to a full disk succeed and only the flush fails.
    refuses_late: bool,
    /// Whether the disk is copy-on-write, so that even an overwrite needs free space.
    copies_on_write: bool,
    /// The errno to return instead of "disk full".
    shortage: Option<i32>,
    /// Number of flushes that failed for lack of space.
    refused_late: u64,
    ops: Option<Vec<Op>>,
    op_count: u64,
    crash_at: Option<u64>,
    crashed: bool,
    fail_next_sync: bool,
    /// Number of reads that will succeed before the injected read failure.
    reads_until_failure: Option<u64>,
    fail_next_write: bool,
    /// Name prefix of the files whose flushes report success but persist nothing.
    lying: Option<String>,
    /// Number of sectors torn by power loss.
    torn: u64,
    rng: Option<SplitMix>,
}

/// A simulated disk; see the module header.
#[derive(Clone)]
pub struct FaultyDisk(Rc<RefCell<FaultyState>>);

impl fmt::Debug for FaultyDisk {
    /// Prints only file names and lengths, to keep test failures readable.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.0.borrow();
        let length = |id: &u64| state.inodes.get(id).map_or(0, |inode| inode.cache.len());
        f.debug_map().entries(state.names.iter().map(|(name, id)| (name, length(id)))).finish()
    }
}

fn crashed_error() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the simulated machine is down")
}

fn not_found(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("no file {name}"))
}

impl FaultyDisk {
    /// Creates an empty disk whose random choices are derived from `seed`.
    pub fn new(seed: u64) -> FaultyDisk {
        FaultyDisk(Rc::new(RefCell::new(FaultyState { rng: Some(SplitMix::new(seed)), ..FaultyState::default() })))
    }

    /// Returns an independent copy of the disk, like a cloned volume.
    pub fn fork(&self, seed: u64) -> FaultyDisk {
        let state = self.0.borrow();
        FaultyDisk(Rc::new(RefCell::new(FaultyState {
            inodes: state.inodes.clone(),
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            name_ops: state.name_ops.clone(),
            next_inode: state.next_inode,
            rng: Some(SplitMix::new(seed)),
            ..FaultyState::default()
        })))
    }

    /// Starts recording disk operations.
    pub fn record_ops(&self) {
        self.0.borrow_mut().ops = Some(Vec::new());
    }
    /// The operations recorded so far.
    pub fn ops(&self) -> Vec<Op> {
        self.0.borrow().ops.clone().unwrap_or_default()
    }
    /// Number of write and flush operations so far.
    pub fn op_count(&self) -> u64 {
        self.0.borrow().op_count
    }
    /// Makes the simulated machine crash during disk operation number `op`. Operations are numbered from 1, starting
    /// when the disk was created.
    pub fn crash_at(&self, op: u64) {
        self.0.borrow_mut().crash_at = Some(op);
    }
    /// Makes the next `datasync` call fail.
    pub fn fail_next_sync(&self) {
        self.0.borrow_mut().fail_next_sync = true;
    }
    /// Makes one read fail after `reads` successful reads. Listing files, opening a file and getting its length also
    /// count as reads.
    pub fn fail_read_after(&self, reads: u64) {
        self.0.borrow_mut().reads_until_failure = Some(reads);
    }
    /// Cancels a scheduled read failure.
    pub fn heal_reads(&self) {
        self.0.borrow_mut().reads_until_failure = None;
    }
    /// Makes the next write fail without writing any data.
    pub fn fail_next_write(&self) {
        self.0.borrow_mut().fail_next_write = true;
    }
    /// Makes flushes of files with this name prefix report success but persist nothing, like a volatile write cache.
    pub fn fake_flushes_of(&self, prefix: Option<&str>) {
        self.0.borrow_mut().lying = prefix.map(str::to_owned);
    }
    /// Persists the sectors that were falsely reported as flushed.
    pub fn persist_false_flushes(&self) {
        let mut state = self.0.borrow_mut();
        for inode in state.inodes.values_mut() {
            for sector in std::mem::take(&mut inode.lying) {
                inode.persist(sector);
            }
        }
    }
    /// Whether any sector is marked clean in the page cache although it has not reached the device.
    pub fn has_false_flushes(&self) -> bool {
        self.0.borrow().inodes.values().any(|inode| !inode.lying.is_empty())
    }
    /// Whether the machine crashed during an operation and has not been restarted.
    pub fn is_crashed(&self) -> bool {
        self.0.borrow().crashed
    }
    /// Number of sectors torn by power loss so far.
    pub fn torn_count(&self) -> u64 {
        self.0.borrow().torn
    }
    /// Cancels all scheduled I/O errors, makes flushes persist their data again, and removes the capacity limit.
    pub fn heal(&self) {
        let mut state = self.0.borrow_mut();
        state.fail_next_sync = false;
        state.reads_until_failure = None;
        state.fail_next_write = false;
        state.lying = None;
        state.capacity_bytes = None;
        state.refuses_late = false;
    }
    /// Sets the disk's capacity, which limits the sum of all file lengths. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.borrow_mut().capacity_bytes = bytes;
    }
    /// If `is_late` is set, a full disk reports free space and accepts writes, and only the flush fails. This simulates
    /// delayed allocation or a quota.
    pub fn refuse_late(&self, is_late: bool) {
        self.0.borrow_mut().refuses_late = is_late;
    }
    /// Sets the errno that is returned when the disk is out of space. Tests use this to simulate a disk quota or a
    /// process limit.
    pub fn name_shortage(&self, error: i32) {
        self.0.borrow_mut().shortage = Some(error);
    }
    /// Makes every write need free space, even an overwrite.
    pub fn copy_on_write(&self) {
        self.0.borrow_mut().copies_on_write = true;
    }
    /// Number of flushes that failed for lack of space.
    pub fn refused_late_count(&self) -> u64 {
        self.0.borrow().refused_late
    }
    /// Sum of all file lengths.
    pub fn used_bytes(&self) -> u64 {
        self.0.borrow().used_bytes()
    }

    /// Simulates a process crash: files are closed and the page cache survives.
    pub fn process_crash(&self) {
        let mut state = self.0.borrow_mut();
        state.restart();
    }

    /// Simulates a power loss.
    pub fn power_loss(&self, survival: Survival) {
        let mut guard = self.0.borrow_mut();
        let state = &mut *guard;
        let rng = state.rng.as_mut().expect("the disk has a random number generator");
        for inode in state.inodes.values_mut() {
            state.torn += inode.lose_power(survival, rng);
        }
        let mut names = std::mem::take(&mut state.durable_names);
        for op in state.name_ops.drain(..) {
            let kept = match survival {
                Survival::Nothing => false,
                Survival::Everything => true,
                Survival::Subset => rng.chance(500),
            };
            if kept {
                op.apply(&mut names);
            }
        }
        state.names = names.clone();
        state.durable_names = names;
        state.restart();
    }

    /// The contents of a file on the device, ignoring the page cache.
    pub fn medium(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.0.borrow();
        let inode = state.names.get(name)?;
        state.inodes.get(inode).map(|inode| inode.medium.clone())
    }

    /// Corrupts a file by replacing bytes both on the device and in the page cache.
    pub fn overwrite(&self, name: &str, offset: usize, bytes: &[u8]) {
        let mut state = self.0.borrow_mut();
        let Some(id) = state.names.get(name).copied() else { return };
        let Some(inode) = state.inodes.get_mut(&id) else { return };
        for content in [&mut inode.medium, &mut inode.cache] {
            let end = (offset + bytes.len()).min(content.len());
            if offset < end {
                content[offset..end].copy_from_slice(&bytes[..end - offset]);
            }
        }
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
}

impl FaultyState {
    fn used_bytes(&self) -> u64 {
        self.names.values().filter_map(|id| self.inodes.get(id)).map(|inode| inode.cache.len() as u64).sum()
    }

    fn restart(&mut self) {
        self.open.clear();
        self.crashed = false;
        self.crash_at = None;
        self.fail_next_sync = false;
        self.reads_until_failure = None;
        self.fail_next_write = false;
        let used: BTreeSet<u64> = self
            .names
            .values()
            .chain(self.durable_names.values())
            .copied()
            .chain(self.name_ops.iter().filter_map(|op| match op {
                NameOp::Link { inode, .. } | NameOp::Rename { inode, .. } => Some(*inode),
                NameOp::Unlink { .. } => None,
            }))
            .collect();
        self.inodes.retain(|id, _| used.contains(id));
    }

    /// Counts and records an operation. Returns `Err` if the machine is down, and `Ok(true)` if it crashes during this
    /// operation.
    fn begin(&mut self, op: impl FnOnce() -> Op) -> io::Result<bool> {
        if self.crashed {
            return Err(crashed_error());
        }
        self.op_count += 1;
        if let Some(ops) = &mut self.ops {
            ops.push(op());
        }
        self.crashed = self.crash_at == Some(self.op_count);
        Ok(self.crashed)
    }

    fn end(dies: bool) -> io::Result<()> {
        if dies { Err(crashed_error()) } else { Ok(()) }
    }

    fn file(&self, file: FileId) -> io::Result<(String, u64)> {
        if self.crashed {
            return Err(crashed_error());
        }
        let (name, inode) = self.open.get(&file).cloned().ok_or_else(|| not_found("with this handle"))?;
        // The file may have been renamed since it was opened.
        let now = self.names.iter().find(|(_, id)| **id == inode).map(|(name, _)| name.clone());
        Ok((now.unwrap_or(name), inode))
    }

    fn inode(&mut self, id: u64) -> io::Result<&mut Inode> {
        self.inodes.get_mut(&id).ok_or_else(|| not_found("of this inode"))
    }

    fn keep_open(&mut self, name: &str, inode: u64) -> FileId {
        self.next_file += 1;
        self.open.insert(FileId(self.next_file), (name.to_owned(), inode));
        FileId(self.next_file)
    }

    fn grow(&mut self, inode: u64, end: u64) -> io::Result<()> {
        let len = self.inode(inode)?.cache.len() as u64;
        if let Some(capacity) = self.capacity_bytes
            && !self.refuses_late
            && end > len
            && self.used_bytes() + (end - len) > capacity
        {
            return Err(self.no_space());
        }
        Ok(())
    }

    fn no_space(&self) -> io::Error {
        match self.shortage {
            Some(code) => io::Error::from_raw_os_error(code),
            None => io::Error::new(io::ErrorKind::StorageFull, "the simulated disk is full"),
        }
    }

    /// Counts a read operation and injects a scheduled failure.
    fn read(&mut self) -> io::Result<()> {
        if self.crashed {
            return Err(crashed_error());
        }
        match &mut self.reads_until_failure {
            Some(0) => {
                self.reads_until_failure = None;
                Err(io::Error::other("simulated EIO"))
            }
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Whether a flush must fail because the file grew beyond the disk's capacity.
    fn is_over_capacity(&mut self, inode: u64) -> io::Result<bool> {
        let file = self.inode(inode)?;
        let has_grown = file.cache.len() > file.medium.len();
        let is_full = self.capacity_bytes.is_some_and(|capacity| self.used_bytes() > capacity);
        Ok(has_grown && is_full && self.refuses_late)
    }

    /// Fails a flush: some dirty sectors are marked clean without being persisted.
    fn fail_sync(&mut self, inode: u64) -> io::Result<()> {
        let mut rng = self.rng.take().expect("the disk has a random number generator");
        let failed = self.inode(inode).map(|inode| inode.fail_sync(&mut rng));
        self.rng = Some(rng);
        failed
    }

    fn write(&mut self, inode: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.grow(inode, offset + bytes.len() as u64)?;
        self.inode(inode)?.write(offset as usize, bytes);
        Ok(())
    }
}

impl Disk for FaultyDisk {
    fn list(&mut self) -> io::Result<Vec<String>> {
        let mut state = self.0.borrow_mut();
        state.read()?;
        Ok(state.names.keys().cloned().collect())
    }

    fn open(&mut self, name: &str) -> io::Result<FileId> {
        let mut state = self.0.borrow_mut();
        state.read()?;
        let inode = *state.names.get(name).ok_or_else(|| not_found(name))?;
        Ok(state.keep_open(name, inode))
    }

    fn create(&mut self, name: &str, len_bytes: u64) -> io::Result<FileId> {
        let mut state = self.0.borrow_mut();
        let dies = state.begin(|| Op::Create { name: name.to_owned() })?;
        if state.names.contains_key(name) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{name} exists")));
        }
        state.next_inode += 1;
        let inode = state.next_inode;
        state.inodes.insert(inode, Inode::default());
        state.names.insert(name.to_owned(), inode);
        state.name_ops.push(NameOp::Link { name: name.to_owned(), inode });
        if !dies {
            state.write(inode, 0, &vec![0u8; len_bytes as usize])?;
        }
        FaultyState::end(dies)?;
        Ok(state.keep_open(name, inode))
    }

    fn zero_fill(&mut self, file: FileId, offset_bytes: u64, len_bytes: u64) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let (name, inode) = state.file(file)?;
        let dies = state.begin(|| Op::ZeroFill { name })?;
        state.write(inode, offset_bytes, &vec![0u8; len_bytes as usize])?;
        FaultyState::end(dies)
    }

    fn len_bytes(&mut self, file: FileId) -> io::Result<u64> {
        let mut state = self.0.borrow_mut();
        let (_, inode) = state.file(file)?;
        state.read()?;
        Ok(state.inode(inode)?.cache.len() as u64)
    }

    fn read_at(&mut self, file: FileId, offset_bytes: u64, buf: &mut [u8]) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let (name, inode) = state.file(file)?;
        state.read()?;
        let start = offset_bytes as usize;
        let cache = &state.inode(inode)?.cache;
        let bytes = cache
            .get(start..start + buf.len())
            .ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, format!("{name} is shorter")))?;
        buf.copy_from_slice(bytes);
        Ok(())
    }

    fn write_at(&mut self, file: FileId, offset_bytes: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let (name, inode) = state.file(file)?;
        let len_bytes = bytes.len();
        let dies = state.begin(|| Op::Write { name, offset_bytes, len_bytes })?;
        if std::mem::take(&mut state.fail_next_write) {
            return Err(io::Error::other("simulated EIO"));
        }
        let used_bytes = state.used_bytes() + len_bytes as u64;
        if state.copies_on_write && state.capacity_bytes.is_some_and(|capacity| used_bytes > capacity) {
            // A write that runs out of space may be partially applied.
            state.write(inode, offset_bytes, &bytes[..len_bytes / 2])?;
            return Err(state.no_space());
        }
        // A crash during a write leaves a prefix of the data in the page cache.
        let handed = if dies {
            let rng = state.rng.as_mut().expect("the disk has a random number generator");
            rng.below(len_bytes as u64 + 1) as usize
        } else {
            len_bytes
        };
        state.write(inode, offset_bytes, &bytes[..handed])?;
        FaultyState::end(dies)
    }

    fn datasync(&mut self, file: FileId) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let (name, inode) = state.file(file)?;
        let lies = state.lying.as_ref().is_some_and(|prefix| name.starts_with(prefix.as_str()));
        let dies = state.begin(|| Op::Datasync { name })?;
        if std::mem::take(&mut state.fail_next_sync) {
            state.fail_sync(inode)?;
            return Err(io::Error::other("simulated EIO"));
        }
        if !dies && state.is_over_capacity(inode)? {
            state.refused_late += 1;
            state.fail_sync(inode)?;
            return Err(state.no_space());
        }
        if lies && !dies {
            state.inode(inode)?.lie();
        } else if !dies {
            state.inode(inode)?.sync();
        }
        FaultyState::end(dies)
    }

    fn sync_and_forget(&mut self, file: FileId) -> io::Result<()> {
        self.datasync(file)?;
        let mut state = self.0.borrow_mut();
        let (_, inode) = state.file(file)?;
        state.inode(inode)?.forget();
        Ok(())
    }

    fn close(&mut self, file: FileId) {
        self.0.borrow_mut().open.remove(&file);
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let dies = state.begin(|| Op::Rename { from: from.to_owned(), to: to.to_owned() })?;
        let inode = *state.names.get(from).ok_or_else(|| not_found(from))?;
        if !dies {
            let op = NameOp::Rename { from: from.to_owned(), to: to.to_owned(), inode };
            op.apply(&mut state.names);
            state.name_ops.push(op);
        }
        FaultyState::end(dies)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let dies = state.begin(|| Op::Remove { name: name.to_owned() })?;
        if state.names.remove(name).is_none() {
            return Err(not_found(name));
        }
        state.name_ops.push(NameOp::Unlink { name: name.to_owned() });
        FaultyState::end(dies)
    }

    fn free_bytes(&mut self) -> io::Result<u64> {
        let state = self.0.borrow();
        if state.crashed {
            return Err(crashed_error());
        }
        let capacity = state.capacity_bytes.filter(|_| !state.refuses_late);
        Ok(capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(state.used_bytes())))
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let dies = state.begin(|| Op::SyncDir)?;
        if !dies {
            state.durable_names = state.names.clone();
            state.name_ops.clear();
        }
        FaultyState::end(dies)
    }
}
