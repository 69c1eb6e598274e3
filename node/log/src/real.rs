//! The [`DiskVolume`] of the real file system. This is the only module that accesses the files of a data directory.
//!
//! This module must not retry a failed flush or interpret file contents.

mod calls;

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};

use crate::volume::{DiskFile, DiskPath, DiskVolume, FileLocking, FileStat, OpenFile, OpenMode};
use calls::observe;
pub use calls::{DiskCall, DiskCalls};

impl DiskPath {
    /// A path on the real file system.
    pub fn real(path: impl AsRef<Path>) -> DiskPath {
        DiskPath::on(Arc::new(RealVolume), path.as_ref())
    }
}

struct RealVolume;

fn stat_of(found: Metadata) -> FileStat {
    FileStat { is_dir: found.is_dir(), len_bytes: found.len(), id: (found.dev(), found.ino()), links: found.nlink() }
}

impl DiskVolume for RealVolume {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<OpenFile> {
        let (mut options, path) = (OpenOptions::new(), Arc::from(path));
        match mode {
            OpenMode::Read => options.read(true),
            OpenMode::Update => options.read(true).write(true),
            OpenMode::CreateNew => options.read(true).write(true).create_new(true),
            OpenMode::Overwrite => options.write(true).create(true).truncate(true),
            OpenMode::Append => options.append(true).create(true),
        };
        Ok(Box::new(RealFile { file: observe("opening", &path, || options.open(&path))?, path }))
    }

    fn stat(&self, path: &Path) -> io::Result<FileStat> {
        observe("examining", &path.into(), || fs::metadata(path)).map(stat_of)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        observe("listing", &dir.into(), || fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect())
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        observe("creating", &dir.into(), || fs::create_dir(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        observe("renaming", &from.into(), || fs::rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        observe("removing", &path.into(), || fs::remove_file(path))
    }

    fn remove_tree(&self, dir: &Path) -> io::Result<()> {
        observe("removing", &dir.into(), || fs::remove_dir_all(dir))
    }

    fn pause(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn detach(&self, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        std::thread::Builder::new().name("tidy".to_owned()).spawn(work).map(drop)
    }
}

#[derive(Debug)]
struct RealFile {
    file: File,
    /// The path by which the file was opened.
    path: Arc<Path>,
}

impl Read for RealFile {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        observe("reading", &self.path, || self.file.read(buf))
    }
}

impl Write for RealFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        observe("writing", &self.path, || self.file.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Seek for RealFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

impl DiskFile for RealFile {
    fn stat(&self) -> io::Result<FileStat> {
        observe("examining", &self.path, || self.file.metadata()).map(stat_of)
    }

    fn read_at(&self, offset_bytes: u64, buf: &mut [u8]) -> io::Result<()> {
        observe("reading", &self.path, || self.file.read_exact_at(buf, offset_bytes))
    }

    fn write_at(&self, offset_bytes: u64, bytes: &[u8]) -> io::Result<()> {
        observe("writing", &self.path, || self.file.write_all_at(bytes, offset_bytes))
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        observe("truncating", &self.path, || self.file.set_len(len_bytes))
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, offset_bytes: u64, len_bytes: u64) -> io::Result<bool> {
        use rustix::fs::{FallocateFlags, fallocate};
        use rustix::io::Errno;
        observe("extending", &self.path, || {
            match fallocate(&self.file, FallocateFlags::empty(), offset_bytes, len_bytes) {
                Ok(()) => Ok(true),
                // A system call filter returns one of the last two.
                Err(Errno::OPNOTSUPP | Errno::INVAL | Errno::INTR | Errno::NOSYS | Errno::PERM) => Ok(false),
                Err(error) => Err(error.into()),
            }
        })
    }

    #[cfg(not(target_os = "linux"))]
    fn allocate(&self, _offset_bytes: u64, _len_bytes: u64) -> io::Result<bool> {
        Ok(false)
    }

    fn sync_data(&self) -> io::Result<()> {
        observe("flushing", &self.path, || self.file.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        observe("flushing", &self.path, || self.file.sync_all())
    }

    fn evict(&self) -> io::Result<()> {
        // Other systems run only the tools, not members.
        #[cfg(target_os = "linux")]
        observe("reading", &self.path, || Ok(rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed)?))?;
        Ok(())
    }

    fn lock(&self, locking: FileLocking) -> io::Result<()> {
        let operation = match locking {
            FileLocking::TryShared => FlockOperation::NonBlockingLockShared,
            FileLocking::TryExclusive => FlockOperation::NonBlockingLockExclusive,
            FileLocking::AwaitExclusive => FlockOperation::LockExclusive,
            FileLocking::Unlock => FlockOperation::Unlock,
        };
        // This call is not observed, because it waits for other handles and not for the disk.
        Ok(flock(&self.file, operation)?)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let volume = observe("examining", &self.path, || Ok(rustix::fs::fstatvfs(&self.file)?))?;
        Ok(volume.f_bavail.saturating_mul(volume.f_frsize))
    }

    #[cfg(target_os = "linux")]
    fn copies_on_write(&self) -> bool {
        /// The magic numbers of btrfs, ZFS and bcachefs.
        const TYPES: [u32; 3] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e];
        let volume = observe("examining", &self.path, || Ok(rustix::fs::fstatfs(&self.file)?));
        volume.is_ok_and(|volume| TYPES.contains(&(volume.f_type as u32)))
    }

    #[cfg(target_os = "linux")]
    fn reclaim_space(&self) {
        // An error can belong to any program's file. The flushes of the member's own files report theirs.
        let _ = observe("flushing", &self.path, || Ok(rustix::fs::syncfs(&self.file)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::{DirectoryLock, DiskDirectory};

    #[test]
    fn a_directory_is_unlocked_on_drop_even_if_its_lock_file_was_inherited() {
        let dir = tempfile::tempdir().unwrap();
        let (path, open) = (dir.path().join("lock"), || DiskDirectory::open_dir(&DiskPath::real(&dir)));
        let file = File::create(&path).unwrap();
        let _inherited = file.try_clone().unwrap();
        let lock = DirectoryLock(Box::new(RealFile { file, path: path.into() }));
        lock.0.lock(FileLocking::TryExclusive).unwrap();
        assert_eq!(open().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(lock);
        open().unwrap();
    }
}
