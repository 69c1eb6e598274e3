//! The operations of a simulated disk, with the crashes, errors and lack of space that can interrupt them.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use quorate_raft::rng::SplitMix;

use super::contents::FileContents;
use super::tree::FileTree;
use super::{CallFailure, Op};
use crate::disk::FileId;

#[derive(Debug, Default)]
pub(super) struct FaultyState {
    pub tree: FileTree,
    /// The inode of each open file.
    open: BTreeMap<FileId, u64>,
    next_file: u32,
    pub capacity_bytes: Option<u64>,
    /// If set, writes to a full disk succeed and only the flush fails.
    pub refuses_late: bool,
    /// Whether the disk is copy-on-write, so that even an overwrite needs free space.
    pub copies_on_write: bool,
    /// The errno to return instead of "disk full".
    pub shortage: Option<i32>,
    /// Number of flushes that failed for lack of space.
    pub refused_late: u64,
    pub ops: Option<Vec<Op>>,
    pub op_count: u64,
    pub change_count: u64,
    pub failure_count: u64,
    pub crash_at: Option<u64>,
    pub crashed: bool,
    pub fail_next_sync: bool,
    /// Number of reads that will succeed before the injected read failure.
    pub reads_until_failure: Option<u64>,
    pub fail_next_write: bool,
    pub call_failure: Option<CallFailure>,
    /// Name prefix of the files whose flushes report success but persist nothing.
    pub lying: Option<String>,
    /// Number of sectors torn by power loss.
    pub torn: u64,
    rng: Option<SplitMix>,
}

impl FaultyState {
    pub fn new(tree: FileTree, seed: u64) -> FaultyState {
        let mut state = FaultyState { tree, rng: Some(SplitMix::new(seed)), ..FaultyState::default() };
        state.restart();
        state
    }

    pub fn tree_and_rng(&mut self) -> (&mut FileTree, &mut SplitMix) {
        (&mut self.tree, self.rng.as_mut().expect("the disk has a random number generator"))
    }

    pub fn contents(&mut self, inode: u64) -> &mut FileContents {
        &mut self.tree.inode(inode).contents
    }

    pub fn restart(&mut self) {
        self.open.clear();
        self.tree.inodes.values_mut().for_each(|inode| inode.handles = 0);
        self.crashed = false;
        self.crash_at = None;
        self.fail_next_sync = false;
        self.reads_until_failure = None;
        self.fail_next_write = false;
    }

    pub fn io_error(&mut self) -> io::Error {
        self.failure_count += 1;
        io::Error::other("simulated EIO")
    }

    fn no_space(&mut self) -> io::Error {
        self.failure_count += 1;
        match self.shortage {
            Some(code) => io::Error::from_raw_os_error(code),
            None => io::Error::new(ErrorKind::StorageFull, "the simulated disk is full"),
        }
    }

    pub fn require_running(&mut self) -> io::Result<()> {
        self.failure_count += u64::from(self.crashed);
        if self.crashed { Err(io::Error::new(ErrorKind::BrokenPipe, "the simulated machine is down")) } else { Ok(()) }
    }

    /// Counts and records an operation. Returns `Err` if the machine is down, and `Ok(true)` if it crashes during this
    /// operation.
    fn begin(&mut self, op: impl FnOnce(&FileTree) -> Op) -> io::Result<bool> {
        self.require_running()?;
        self.op_count += 1;
        if let Some(ops) = &mut self.ops {
            ops.push(op(&self.tree));
        }
        self.crashed = self.crash_at == Some(self.op_count);
        Ok(self.crashed)
    }

    fn begin_on(&mut self, inode: u64, op: impl FnOnce(String) -> Op) -> io::Result<bool> {
        self.begin(|tree| op(tree.inodes[&inode].name.to_string()))
    }

    /// Counts a read operation and injects a scheduled failure.
    pub fn begin_read(&mut self) -> io::Result<()> {
        self.require_running()?;
        let Some(left) = self.reads_until_failure else { return Ok(()) };
        self.reads_until_failure = left.checked_sub(1);
        if left == 0 { Err(self.io_error()) } else { Ok(()) }
    }

    pub fn find(&mut self, path: &str) -> io::Result<u64> {
        self.begin_read()?;
        self.tree.find(path)
    }

    pub fn keep_open(&mut self, inode: u64) -> FileId {
        self.next_file += 1;
        self.tree.inode(inode).handles += 1;
        self.open.insert(FileId(self.next_file), inode);
        FileId(self.next_file)
    }

    pub fn inode_of(&mut self, file: FileId) -> io::Result<u64> {
        self.require_running()?;
        self.open.get(&file).copied().ok_or_else(|| io::Error::new(ErrorKind::NotFound, "the file is not open"))
    }

    pub fn close(&mut self, file: FileId) {
        if let Some(inode) = self.open.remove(&file) {
            self.tree.inode(inode).handles -= 1;
        }
    }

    pub fn create(&mut self, path: &str, is_dir: bool) -> io::Result<u64> {
        self.begin(|_| Op::Create { name: path.to_owned() })?;
        let created = self.tree.create(path, is_dir);
        self.require_running().and(created)
    }

    pub fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.begin(|_| Op::Rename { from: from.to_owned(), to: to.to_owned() })?;
        self.require_running()?;
        self.tree.rename(from, to).inspect(|()| self.change_count += 1)
    }

    pub fn remove(&mut self, path: &str) -> io::Result<()> {
        self.begin(|_| Op::Remove { name: path.to_owned() })?;
        let removed = self.tree.remove(path).inspect(|()| self.change_count += 1);
        self.require_running().and(removed)
    }

    pub fn read_exact(&mut self, inode: u64, offset_bytes: u64, buf: &mut [u8]) -> io::Result<()> {
        self.begin_read()?;
        let is_complete = self.contents(inode).read(offset_bytes as usize, buf)? == buf.len();
        if is_complete { Ok(()) } else { Err(ErrorKind::UnexpectedEof.into()) }
    }

    fn lacks(&self, more_bytes: u64) -> bool {
        self.capacity_bytes.is_some_and(|capacity| self.tree.used_bytes() + more_bytes > capacity)
    }

    pub fn free_bytes(&mut self) -> io::Result<u64> {
        self.require_running()?;
        let capacity = self.capacity_bytes.filter(|_| !self.refuses_late);
        Ok(capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(self.tree.used_bytes())))
    }

    /// Puts bytes into the page cache if they fit on the disk.
    pub fn store(&mut self, inode: u64, offset_bytes: u64, bytes: &[u8]) -> io::Result<()> {
        let more_bytes = (offset_bytes + bytes.len() as u64).saturating_sub(self.contents(inode).len() as u64);
        if more_bytes > 0 && !self.refuses_late && self.lacks(more_bytes) {
            return Err(self.no_space());
        }
        self.change_count += 1;
        self.contents(inode).write(offset_bytes as usize, bytes);
        Ok(())
    }

    pub fn zero_fill(&mut self, inode: u64, offset_bytes: u64, len_bytes: u64) -> io::Result<()> {
        self.begin_on(inode, |name| Op::ZeroFill { name })?;
        self.store(inode, offset_bytes, &vec![0; len_bytes as usize])?;
        self.require_running()
    }

    pub fn set_len(&mut self, inode: u64, len_bytes: u64) {
        self.change_count += 1;
        self.contents(inode).set_len(len_bytes as usize);
    }

    pub fn write(&mut self, inode: u64, offset_bytes: u64, bytes: &[u8]) -> io::Result<()> {
        let len_bytes = bytes.len();
        let dies = self.begin_on(inode, |name| Op::Write { name, offset_bytes, len_bytes })?;
        if std::mem::take(&mut self.fail_next_write) {
            return Err(self.io_error());
        }
        if self.copies_on_write && self.lacks(len_bytes as u64) {
            // A write that runs out of space may be partially applied.
            self.store(inode, offset_bytes, &bytes[..len_bytes / 2])?;
            return Err(self.no_space());
        }
        // A crash during a write leaves a prefix of the data in the page cache.
        let handed = if dies { self.tree_and_rng().1.below(len_bytes as u64 + 1) as usize } else { len_bytes };
        self.store(inode, offset_bytes, &bytes[..handed])?;
        self.require_running()
    }

    pub fn fail_sync(&mut self, inode: u64) {
        let (tree, rng) = self.tree_and_rng();
        tree.inode(inode).contents.fail_sync(rng);
    }

    pub fn sync_file(&mut self, inode: u64) -> io::Result<()> {
        self.begin_on(inode, |name| Op::Datasync { name })?;
        if std::mem::take(&mut self.fail_next_sync) {
            self.fail_sync(inode);
            return Err(self.io_error());
        }
        self.require_running()?;
        let file = &self.tree.inodes[&inode];
        if self.refuses_late && file.contents.len() > file.contents.medium().len() && self.lacks(0) {
            self.refused_late += 1;
            self.fail_sync(inode);
            return Err(self.no_space());
        }
        if self.lying.as_ref().is_some_and(|prefix| file.name.starts_with(prefix.as_str())) {
            self.contents(inode).lie();
        } else {
            self.contents(inode).sync();
        }
        Ok(())
    }

    pub fn sync_dir(&mut self, dir: u64) -> io::Result<()> {
        self.begin(|_| Op::SyncDir)?;
        self.require_running().map(|()| self.tree.sync_dir(dir))
    }
}
