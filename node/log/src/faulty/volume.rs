//! A simulated disk as a [`DiskVolume`], on which a chosen call can fail before or after it takes effect.

use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::FaultyDisk;
use super::state::FaultyState;
use crate::disk::FileId;
use crate::volume::{DiskFile, DiskPath, DiskVolume, FileLocking, FileStat, OpenFile, OpenMode, unless_absent};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeCall {
    /// Any call that changes nothing.
    Read,
    Create,
    Write,
    FlushFile,
    FlushDirectory,
    Rename,
    Remove,
}

/// One call that will fail with an I/O error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CallFailure {
    /// The beginning of the path, such as `snap/incoming`. An open file keeps the path with which it was opened.
    pub path_prefix: &'static str,
    pub call: VolumeCall,
    /// The number of such calls that succeed first.
    pub skipped: u64,
    /// A flush of a file that does not take effect marks the pages clean, and loses some of them.
    pub takes_effect: bool,
}

impl FaultyDisk {
    /// The root directory of this disk.
    pub fn root(&self) -> DiskPath {
        DiskPath::on(Arc::new(FaultyVolume(self.clone())), "/")
    }

    /// Schedules the failure of a call through [`FaultyDisk::root`], in place of an earlier one. It outlasts a crash.
    pub fn fail_call(&self, failure: CallFailure) {
        self.state().call_failure = Some(failure);
    }
}

impl FaultyState {
    /// If this call must fail, returns whether it takes effect.
    fn take_failure(&mut self, call: VolumeCall, path: &str) -> Option<bool> {
        let failure = self.call_failure.as_mut().filter(|due| due.call == call && path.starts_with(due.path_prefix))?;
        if failure.skipped > 0 {
            failure.skipped -= 1;
            return None;
        }
        self.call_failure.take().map(|failure| failure.takes_effect)
    }

    fn call<T>(
        &mut self,
        call: VolumeCall,
        path: &str,
        work: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        self.require_running()?;
        let Some(takes_effect) = self.take_failure(call, path) else { return work(self) };
        if takes_effect {
            work(self)?;
        }
        Err(self.io_error())
    }

    fn stat(&mut self, id: u64) -> FileStat {
        let inode = self.tree.inode(id);
        let len_bytes = inode.contents.len() as u64;
        FileStat { is_dir: inode.is_dir, len_bytes, id: (0, id), links: inode.is_linked.into() }
    }

    fn find_or_create(&mut self, path: &str, mode: OpenMode) -> io::Result<u64> {
        let found = unless_absent(self.tree.find(path))?.filter(|_| mode != OpenMode::CreateNew);
        let Some(inode) = found else { return self.create(path, false) };
        if mode == OpenMode::Overwrite {
            self.set_len(inode, 0);
        }
        Ok(inode)
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("simulated paths are UTF-8").trim_start_matches('/')
}

struct FaultyVolume(FaultyDisk);

impl DiskVolume for FaultyVolume {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<OpenFile> {
        let (mut state, path) = (self.0.state(), text(path));
        let inode = match mode {
            OpenMode::Read | OpenMode::Update => state.call(VolumeCall::Read, path, |state| state.find(path))?,
            OpenMode::CreateNew | OpenMode::Overwrite | OpenMode::Append => {
                state.call(VolumeCall::Create, path, |state| state.find_or_create(path, mode))?
            }
        };
        let file = state.keep_open(inode);
        Ok(Box::new(FaultyFile { disk: self.0.clone(), file, path: path.to_owned(), mode, position: 0 }))
    }

    fn stat(&self, path: &Path) -> io::Result<FileStat> {
        self.0.state().call(VolumeCall::Read, text(path), |state| state.find(text(path)).map(|id| state.stat(id)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.0.state().call(VolumeCall::Read, text(dir), |state| {
            let id = state.find(text(dir))?;
            Ok(state.tree.entries(id)?.keys().map(|name| dir.join(&**name)).collect())
        })
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.state().call(VolumeCall::Create, text(dir), |state| state.create(text(dir), true).map(drop))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.state().call(VolumeCall::Rename, text(from), |state| state.rename(text(from), text(to)))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.state().call(VolumeCall::Remove, text(path), |state| state.remove(text(path)))
    }

    fn remove_tree(&self, dir: &Path) -> io::Result<()> {
        self.stat(dir)?;
        let paths = self.0.state().tree.walk(text(dir));
        paths.iter().try_for_each(|path| self.remove_file(path.as_ref()))
    }

    fn pause(&self, _: Duration) {}

    fn detach(&self, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        work();
        Ok(())
    }
}

#[derive(Debug)]
struct FaultyFile {
    disk: FaultyDisk,
    file: FileId,
    path: String,
    mode: OpenMode,
    position: u64,
}

impl FaultyFile {
    fn call<T>(&self, call: VolumeCall, work: impl FnOnce(&mut FaultyState, u64) -> io::Result<T>) -> io::Result<T> {
        assert!(call != VolumeCall::Write || self.mode != OpenMode::Read, "{} is not open for writing", self.path);
        let mut state = self.disk.state();
        let inode = state.inode_of(self.file)?;
        state.call(call, &self.path, |state| work(state, inode))
    }
}

impl Drop for FaultyFile {
    fn drop(&mut self) {
        self.disk.state().close(self.file);
    }
}

impl Read for FaultyFile {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.call(VolumeCall::Read, |state, inode| {
            state.begin_read()?;
            state.contents(inode).read(self.position as usize, buf)
        })?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Write for FaultyFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.position = self.call(VolumeCall::Write, |state, inode| {
            let at = if self.mode == OpenMode::Append { state.contents(inode).len() as u64 } else { self.position };
            state.write(inode, at, bytes).map(|()| at + bytes.len() as u64)
        })?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for FaultyFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::Current(by) => self.position.checked_add_signed(by),
            SeekFrom::End(by) => self.stat()?.len_bytes.checked_add_signed(by),
        };
        self.position = position.ok_or(ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

impl DiskFile for FaultyFile {
    fn stat(&self) -> io::Result<FileStat> {
        self.call(VolumeCall::Read, |state, inode| state.begin_read().map(|()| state.stat(inode)))
    }

    fn read_at(&self, offset_bytes: u64, buf: &mut [u8]) -> io::Result<()> {
        self.call(VolumeCall::Read, |state, inode| state.read_exact(inode, offset_bytes, buf))
    }

    fn write_at(&self, offset_bytes: u64, bytes: &[u8]) -> io::Result<()> {
        self.call(VolumeCall::Write, |state, inode| state.write(inode, offset_bytes, bytes))
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.call(VolumeCall::Write, |state, inode| {
            state.set_len(inode, len_bytes);
            Ok(())
        })
    }

    fn allocate(&self, offset_bytes: u64, len_bytes: u64) -> io::Result<bool> {
        self.call(VolumeCall::Write, |state, inode| state.zero_fill(inode, offset_bytes, len_bytes).map(|()| true))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync_all()
    }

    fn sync_all(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        let inode = state.inode_of(self.file)?;
        if state.tree.inode(inode).is_dir {
            return state.call(VolumeCall::FlushDirectory, &self.path, |state| state.sync_dir(inode));
        }
        match state.take_failure(VolumeCall::FlushFile, &self.path) {
            None => return state.sync_file(inode),
            Some(true) => state.sync_file(inode)?,
            Some(false) => state.fail_sync(inode),
        }
        Err(state.io_error())
    }

    fn evict(&self) -> io::Result<()> {
        self.call(VolumeCall::Read, |state, inode| {
            state.contents(inode).evict();
            Ok(())
        })
    }

    /// One thread uses the disk at a time, so a lock is always granted.
    fn lock(&self, _: FileLocking) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.state().free_bytes()
    }
}
