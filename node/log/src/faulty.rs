//! A simulated disk with fault injection.
//!
//! All random choices come from a seed. The disk is single-threaded. Clones of a handle share one disk, so a test can
//! keep a handle while the log owns another. The disk simulates these faults:
//!
//! - process crashes, which the page cache survives;
//! - power loss, after which any subset of unsynced sectors and directory entries survives, and sectors may be torn;
//! - failed flushes, which mark pages clean and lose their content, and flushes that falsely report success;
//! - a call that fails before or after it takes effect;
//! - a full disk that is reported by the write or only by the flush;
//! - bit flips, also below the page cache, zeros, misdirected writes and unreadable sectors;
//! - truncated files, and missing files and directories.
//!
//! [`FaultyDisk::root`] gives access to the disk as a [`crate::DiskVolume`]. The disk has no clock, so its user
//! simulates a call that hangs by making the call later.

mod contents;
mod damage;
mod root;
mod state;
mod tree;
mod volume;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use state::FaultyState;
use tree::FileTree;
pub use volume::{CallFailure, VolumeCall};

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

/// A simulated disk; see the module header.
#[derive(Clone)]
pub struct FaultyDisk(Arc<Mutex<FaultyState>>);

impl fmt::Debug for FaultyDisk {
    /// Prints only file names and lengths, to keep test failures readable.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.paths().iter().map(|path| (path, self.bytes_in(path)))).finish()
    }
}

impl FaultyDisk {
    /// Creates an empty disk whose random choices are derived from `seed`.
    pub fn new(seed: u64) -> FaultyDisk {
        FaultyDisk(Arc::new(Mutex::new(FaultyState::new(FileTree::default(), seed))))
    }

    /// Returns an independent copy of the disk, like a cloned volume.
    pub fn fork(&self, seed: u64) -> FaultyDisk {
        FaultyDisk(Arc::new(Mutex::new(FaultyState::new(self.state().tree.clone(), seed))))
    }

    fn state(&self) -> MutexGuard<'_, FaultyState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts recording disk operations.
    pub fn record_ops(&self) {
        self.state().ops = Some(Vec::new());
    }
    /// The operations recorded so far.
    pub fn ops(&self) -> Vec<Op> {
        self.state().ops.clone().unwrap_or_default()
    }
    /// Number of write and flush operations so far.
    pub fn op_count(&self) -> u64 {
        self.state().op_count
    }
    /// Number of writes, truncations, renames and removals that have taken effect.
    pub fn change_count(&self) -> u64 {
        self.state().change_count
    }
    /// Number of calls that have failed because of a scheduled error, a crash or a lack of space.
    pub fn failure_count(&self) -> u64 {
        self.state().failure_count
    }
    /// Makes every call fail until [`FaultyDisk::process_crash`] or [`FaultyDisk::power_loss`].
    pub fn crash_now(&self) {
        self.state().crashed = true;
    }
    /// Makes the simulated machine crash during disk operation number `op`. Operations are numbered from 1, starting
    /// when the disk was created.
    pub fn crash_at(&self, op: u64) {
        self.state().crash_at = Some(op);
    }
    /// Makes the next `datasync` call fail.
    pub fn fail_next_sync(&self) {
        self.state().fail_next_sync = true;
    }
    /// Makes one read fail after `reads` successful reads. Listing files, opening a file and getting its length also
    /// count as reads.
    pub fn fail_read_after(&self, reads: u64) {
        self.state().reads_until_failure = Some(reads);
    }
    /// Cancels a scheduled read failure.
    pub fn heal_reads(&self) {
        self.state().reads_until_failure = None;
    }
    /// Makes the next write fail without writing any data.
    pub fn fail_next_write(&self) {
        self.state().fail_next_write = true;
    }
    /// Makes flushes of files with this name prefix report success but persist nothing, like a volatile write cache.
    pub fn fake_flushes_of(&self, prefix: Option<&str>) {
        self.state().lying = prefix.map(str::to_owned);
    }
    /// Persists the sectors that were falsely reported as flushed.
    pub fn persist_false_flushes(&self) {
        self.state().tree.inodes.values_mut().for_each(|inode| inode.contents.persist_false_flushes());
    }
    /// Whether any sector is marked clean in the page cache although it has not reached the device.
    pub fn has_false_flushes(&self) -> bool {
        self.state().tree.inodes.values().any(|inode| inode.is_linked && inode.contents.has_false_flushes())
    }
    /// Whether the machine crashed during an operation and has not been restarted.
    pub fn is_crashed(&self) -> bool {
        self.state().crashed
    }
    /// Number of sectors torn by power loss so far.
    pub fn torn_count(&self) -> u64 {
        self.state().torn
    }
    /// Cancels all scheduled I/O errors, makes flushes persist their data again, and removes the capacity limit.
    pub fn heal(&self) {
        let mut state = self.state();
        state.fail_next_sync = false;
        state.reads_until_failure = None;
        state.fail_next_write = false;
        state.call_failure = None;
        state.lying = None;
        state.capacity_bytes = None;
        state.refuses_late = false;
    }
    /// Sets the disk's capacity, which limits the sum of all file lengths. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().capacity_bytes = bytes;
    }
    /// If `is_late` is set, a full disk reports free space and accepts writes, and only the flush fails. This simulates
    /// delayed allocation or a quota.
    pub fn refuse_late(&self, is_late: bool) {
        self.state().refuses_late = is_late;
    }
    /// Sets the errno that is returned when the disk is out of space. Tests use this to simulate a disk quota or a
    /// process limit.
    pub fn name_shortage(&self, error: i32) {
        self.state().shortage = Some(error);
    }
    /// Makes every write need free space, even an overwrite.
    pub fn copy_on_write(&self) {
        self.state().copies_on_write = true;
    }
    /// Number of flushes that failed for lack of space.
    pub fn refused_late_count(&self) -> u64 {
        self.state().refused_late
    }
    /// Sum of all file lengths.
    pub fn used_bytes(&self) -> u64 {
        self.state().tree.used_bytes()
    }
    /// The length of a file, or of all files below a directory.
    pub fn bytes_in(&self, path: &str) -> u64 {
        let tree = &self.state().tree;
        tree.find(path).map_or(0, |id| tree.bytes_below(id))
    }
    /// Whether a file or directory exists. No fault affects the answer.
    pub fn has(&self, path: &str) -> bool {
        self.state().tree.find(path).is_ok()
    }
    /// The paths of all files and directories, relative to the root.
    pub fn paths(&self) -> Vec<String> {
        self.state().tree.walk("").into_iter().filter(|path| !path.is_empty()).collect()
    }

    /// Simulates a process crash: files are closed and the page cache survives.
    pub fn process_crash(&self) {
        self.state().restart();
    }

    /// Simulates a power loss.
    pub fn power_loss(&self, survival: Survival) {
        let mut state = self.state();
        let (tree, rng) = state.tree_and_rng();
        let torn: u64 = tree.inodes.values_mut().map(|inode| inode.contents.lose_power(survival, rng)).sum();
        tree.lose_power(|| match survival {
            Survival::Nothing => false,
            Survival::Everything => true,
            Survival::Subset => rng.chance(500),
        });
        state.torn += torn;
        state.restart();
    }
}
