//! The [`Disk`] that gives the log or the registers one directory of a volume.

use std::collections::BTreeMap;
use std::io;

use crate::disk::{Disk, FileId};
use crate::volume::{DiskPath, FileLocking, OpenFile, OpenMode, unless_absent};

/// Name of the lock file that marks the directory as in use. The kernel releases the lock when the process exits.
const LOCK_NAME: &str = "lock";
/// Zeros are written in pieces of this size, so that filling a segment needs little memory.
const ZERO_CHUNK_BYTES: usize = 1 << 20;

/// A locked file, which is unlocked when this value is dropped. Closing the file is not enough, because a child process
/// that is being started shares the lock until it calls `exec`.
#[derive(Debug)]
pub(crate) struct DirectoryLock(pub(crate) OpenFile);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // If this fails, the kernel still releases the lock when its last descriptor is closed.
        let _ = self.0.lock(FileLocking::Unlock);
    }
}

/// A directory with its open files.
#[derive(Debug)]
pub struct DiskDirectory {
    dir: DiskPath,
    dir_handle: OpenFile,
    /// The open lock file, which keeps the directory locked. `None` for a handle that takes no lock.
    _lock: Option<DirectoryLock>,
    files: BTreeMap<FileId, OpenFile>,
    next_file: u32,
    is_read_only: bool,
}

impl DiskDirectory {
    /// Opens the directory, creating it when absent, and takes its exclusive lock.
    ///
    /// # Errors
    /// Returns `WouldBlock` if another process has locked the directory.
    pub fn open_dir(dir: &DiskPath) -> io::Result<DiskDirectory> {
        dir.ensure_dir()?;
        let lock = dir.join(LOCK_NAME).open(OpenMode::Append)?;
        lock.lock(FileLocking::TryExclusive)?;
        Ok(DiskDirectory { _lock: Some(DirectoryLock(lock)), ..DiskDirectory::beside(dir)? })
    }

    /// Opens a second handle to the directory in a process that already holds its lock.
    pub fn beside(dir: &DiskPath) -> io::Result<DiskDirectory> {
        let dir_handle = dir.open(OpenMode::Read)?;
        Ok(DiskDirectory {
            dir: dir.clone(),
            dir_handle,
            _lock: None,
            files: BTreeMap::new(),
            next_file: 0,
            is_read_only: false,
        })
    }

    /// Opens files for reading only, so the volume may be mounted read-only. Takes no lock.
    pub fn read_only(dir: &DiskPath) -> io::Result<DiskDirectory> {
        Ok(DiskDirectory { is_read_only: true, ..DiskDirectory::beside(dir)? })
    }

    /// Locks the directory, so that [`DiskDirectory::open_dir`] fails until this handle is dropped.
    ///
    /// # Errors
    /// Returns `WouldBlock` if another process has locked the directory.
    pub fn exclude_writers(&mut self) -> io::Result<()> {
        let Some(lock) = unless_absent(self.dir.join(LOCK_NAME).open(OpenMode::Read))? else { return Ok(()) };
        lock.lock(FileLocking::TryShared)?;
        self._lock = Some(DirectoryLock(lock));
        Ok(())
    }

    fn file(&self, file: FileId) -> io::Result<&OpenFile> {
        self.files.get(&file).ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the file is not open"))
    }

    fn keep(&mut self, file: OpenFile) -> FileId {
        self.next_file += 1;
        let id = FileId(self.next_file);
        self.files.insert(id, file);
        id
    }
}

impl Disk for DiskDirectory {
    fn list(&mut self) -> io::Result<Vec<String>> {
        Ok(self.dir.list()?.iter().map(DiskPath::name).filter(|name| *name != LOCK_NAME).map(str::to_owned).collect())
    }

    fn open(&mut self, name: &str) -> io::Result<FileId> {
        let file = self.dir.join(name).open(if self.is_read_only { OpenMode::Read } else { OpenMode::Update })?;
        Ok(self.keep(file))
    }

    fn create(&mut self, name: &str, len_bytes: u64) -> io::Result<FileId> {
        let file = self.dir.join(name).open(OpenMode::CreateNew)?;
        let id = self.keep(file);
        if let Err(error) = self.zero_fill(id, 0, len_bytes) {
            self.close(id);
            return Err(error);
        }
        Ok(id)
    }

    fn zero_fill(&mut self, file: FileId, offset_bytes: u64, len_bytes: u64) -> io::Result<()> {
        let handle = self.file(file)?;
        let zeros = vec![0u8; ZERO_CHUNK_BYTES.min(len_bytes as usize)];
        let mut done_bytes = 0u64;
        while done_bytes < len_bytes {
            let chunk = (len_bytes - done_bytes).min(zeros.len() as u64) as usize;
            handle.write_at(offset_bytes + done_bytes, &zeros[..chunk])?;
            done_bytes += chunk as u64;
        }
        Ok(())
    }

    fn allocate(&mut self, file: FileId, offset_bytes: u64, len_bytes: u64) -> io::Result<bool> {
        self.file(file)?.allocate(offset_bytes, len_bytes)
    }

    fn set_len(&mut self, file: FileId, len_bytes: u64) -> io::Result<()> {
        self.file(file)?.set_len(len_bytes)
    }

    fn len_bytes(&mut self, file: FileId) -> io::Result<u64> {
        Ok(self.file(file)?.stat()?.len_bytes)
    }

    fn read_at(&mut self, file: FileId, offset_bytes: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file(file)?.read_at(offset_bytes, buf)
    }

    fn write_at(&mut self, file: FileId, offset_bytes: u64, bytes: &[u8]) -> io::Result<()> {
        self.file(file)?.write_at(offset_bytes, bytes)
    }

    fn datasync(&mut self, file: FileId) -> io::Result<()> {
        self.file(file)?.sync_data()
    }

    fn sync_and_forget(&mut self, file: FileId) -> io::Result<()> {
        // Skip the flush on a read-only handle, because some read-only file systems reject it.
        if !self.is_read_only {
            self.datasync(file)?;
        }
        self.file(file)?.evict()
    }

    fn close(&mut self, file: FileId) {
        self.files.remove(&file);
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.dir.join(from).rename(&self.dir.join(to))
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.dir.join(name).remove_file()
    }

    fn is_in_place(&mut self, name: &str, file: Option<FileId>) -> io::Result<bool> {
        use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        let found = match self.dir.join(name).stat() {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | StaleNetworkFileHandle) => {
                return Ok(false);
            }
            found => found?,
        };
        let Some(file) = file else { return Ok(true) };
        Ok(found.id == self.file(file)?.stat()?.id)
    }

    fn free_bytes(&mut self) -> io::Result<u64> {
        self.dir_handle.free_bytes()
    }

    fn copies_on_write(&mut self) -> bool {
        self.dir_handle.copies_on_write()
    }

    fn reclaim_space(&mut self) {
        self.dir_handle.reclaim_space();
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        self.dir_handle.sync_all()
    }
}
