//! The `Disk` implementation for a real directory. This is the only module of this crate that accesses the file system.
//!
//! This module must not retry a failed flush or interpret file contents.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use crate::disk::{Disk, FileId};

/// Name of the lock file that marks the directory as in use. The kernel releases the lock when the process exits.
const LOCK_NAME: &str = "lock";
/// Zeros are written in pieces of this size, so that filling a segment needs little memory.
const ZERO_CHUNK_BYTES: usize = 1 << 20;

/// A locked file, which is unlocked when this value is dropped. Closing the file is not enough, because a child process
/// that is being started shares the lock until it calls `exec`.
#[derive(Debug)]
struct DirectoryLock(File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // If this fails, the kernel still releases the lock when its last descriptor is closed.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// A directory of the file system, locked for this process.
#[derive(Debug)]
pub struct RealDisk {
    dir: PathBuf,
    dir_handle: File,
    /// The open lock file, which keeps the directory locked. `None` for a handle that takes no lock.
    _lock: Option<DirectoryLock>,
    files: BTreeMap<FileId, File>,
    next_file: u32,
    is_read_only: bool,
}

impl RealDisk {
    /// Opens the directory, creating it when absent, and takes its exclusive lock.
    ///
    /// # Errors
    /// Returns `WouldBlock` if another process has locked the directory.
    pub fn open_dir(dir: &Path) -> io::Result<RealDisk> {
        std::fs::create_dir_all(dir)?;
        if let Some(parent) = dir.parent().filter(|p| !p.as_os_str().is_empty()) {
            File::open(parent)?.sync_all()?;
        }
        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(LOCK_NAME))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
        Ok(RealDisk {
            dir: dir.to_path_buf(),
            dir_handle: File::open(dir)?,
            _lock: Some(DirectoryLock(lock)),
            files: BTreeMap::new(),
            next_file: 0,
            is_read_only: false,
        })
    }

    /// Opens a second handle to the directory in a process that already holds its lock. The background corruption check
    /// (`Scrub`) uses this handle to read finished segments.
    pub fn beside(dir: &Path) -> io::Result<RealDisk> {
        let dir_handle = File::open(dir)?;
        Ok(RealDisk {
            dir: dir.to_path_buf(),
            dir_handle,
            _lock: None,
            files: BTreeMap::new(),
            next_file: 0,
            is_read_only: false,
        })
    }

    /// Opens files for reading only, so the volume may be mounted read-only. Takes no lock.
    pub fn read_only(dir: &Path) -> io::Result<RealDisk> {
        Ok(RealDisk { is_read_only: true, ..RealDisk::beside(dir)? })
    }

    /// Locks the directory, so that [`RealDisk::open_dir`] fails until this handle is dropped.
    ///
    /// # Errors
    /// Returns `WouldBlock` if another process has locked the directory.
    pub fn exclude_writers(&mut self) -> io::Result<()> {
        let lock = match File::open(self.dir.join(LOCK_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };
        flock(&lock, FlockOperation::NonBlockingLockShared)?;
        self._lock = Some(DirectoryLock(lock));
        Ok(())
    }

    fn file(&self, file: FileId) -> io::Result<&File> {
        self.files.get(&file).ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the file is not open"))
    }

    fn keep(&mut self, file: File) -> FileId {
        self.next_file += 1;
        let id = FileId(self.next_file);
        self.files.insert(id, file);
        id
    }
}

#[cfg(target_os = "linux")]
fn fdatasync(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fdatasync(file)?)
}

/// macOS has no `fdatasync`. The standard library uses `F_FULLFSYNC` there.
#[cfg(not(target_os = "linux"))]
fn fdatasync(file: &File) -> io::Result<()> {
    file.sync_data()
}

impl Disk for RealDisk {
    fn list(&mut self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for item in std::fs::read_dir(&self.dir)? {
            let item = item?;
            if item.file_type()?.is_file()
                && let Ok(name) = item.file_name().into_string()
                && name != LOCK_NAME
            {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn open(&mut self, name: &str) -> io::Result<FileId> {
        let file = OpenOptions::new().read(true).write(!self.is_read_only).open(self.dir.join(name))?;
        Ok(self.keep(file))
    }

    fn create(&mut self, name: &str, len_bytes: u64) -> io::Result<FileId> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(self.dir.join(name))?;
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
            handle.write_all_at(&zeros[..chunk], offset_bytes + done_bytes)?;
            done_bytes += chunk as u64;
        }
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn allocate(&mut self, file: FileId, offset_bytes: u64, len_bytes: u64) -> io::Result<bool> {
        use rustix::io::Errno;
        match rustix::fs::fallocate(self.file(file)?, rustix::fs::FallocateFlags::empty(), offset_bytes, len_bytes) {
            Ok(()) => Ok(true),
            // A system call filter returns one of the last two.
            Err(Errno::OPNOTSUPP | Errno::INVAL | Errno::INTR | Errno::NOSYS | Errno::PERM) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn len_bytes(&mut self, file: FileId) -> io::Result<u64> {
        Ok(self.file(file)?.metadata()?.len())
    }

    fn read_at(&mut self, file: FileId, offset_bytes: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file(file)?.read_exact_at(buf, offset_bytes)
    }

    fn write_at(&mut self, file: FileId, offset_bytes: u64, bytes: &[u8]) -> io::Result<()> {
        self.file(file)?.write_all_at(bytes, offset_bytes)
    }

    fn datasync(&mut self, file: FileId) -> io::Result<()> {
        fdatasync(self.file(file)?)
    }

    fn sync_and_forget(&mut self, file: FileId) -> io::Result<()> {
        // Skip the flush on a read-only handle, because some read-only file systems reject it.
        if self.is_read_only {
            return Ok(());
        }
        let handle = self.file(file)?;
        fdatasync(handle)?;
        // Cached pages are evicted only on Linux. That is sufficient, because other systems run only the tools, not
        // members.
        #[cfg(target_os = "linux")]
        rustix::fs::fadvise(handle, 0, None, rustix::fs::Advice::DontNeed)?;
        Ok(())
    }

    fn close(&mut self, file: FileId) {
        self.files.remove(&file);
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.dir.join(from), self.dir.join(to))
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.dir.join(name))
    }

    fn is_in_place(&mut self, name: &str, file: Option<FileId>) -> io::Result<bool> {
        use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        let found = match std::fs::metadata(self.dir.join(name)) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | StaleNetworkFileHandle) => {
                return Ok(false);
            }
            found => found?,
        };
        let Some(file) = file else { return Ok(true) };
        let open = self.file(file)?.metadata()?;
        Ok((found.dev(), found.ino()) == (open.dev(), open.ino()))
    }

    fn free_bytes(&mut self) -> io::Result<u64> {
        let volume = rustix::fs::fstatvfs(&self.dir_handle)?;
        Ok(volume.f_bavail.saturating_mul(volume.f_frsize))
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        self.dir_handle.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_unlocked_on_drop_even_if_its_lock_file_was_inherited() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open_dir(dir.path()).unwrap();
        let RealDisk { _lock: Some(DirectoryLock(file)), .. } = &disk else { panic!("the directory is not locked") };
        let _inherited = file.try_clone().unwrap();
        assert_eq!(RealDisk::open_dir(dir.path()).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(disk);
        RealDisk::open_dir(dir.path()).unwrap();
    }
}
