//! The interface through which a member reaches every file of its data directory.
//!
//! A [`DiskVolume`] is a real file system or the simulator's disk. Code names a file by a [`DiskPath`], which carries
//! its volume, so the same code runs on both. The methods have the semantics of the POSIX calls of the same purpose:
//! contents are durable after a flush of the file, and names after a flush of their directory. A call that fails may
//! still have taken effect.

use std::fmt;
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// Opens an existing file or directory for reading.
    Read,
    /// Opens an existing file for reading and writing.
    Update,
    /// Creates a file for reading and writing. Fails if the name exists.
    CreateNew,
    /// Opens a file for writing, and creates or empties it first.
    Overwrite,
    /// Opens a file for writing at its end, and creates it if it is absent.
    Append,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileStat {
    pub is_dir: bool,
    pub len_bytes: u64,
    /// The device and inode numbers.
    pub id: (u64, u64),
    /// The number of names that the file has.
    pub links: u64,
}

/// An operation on an advisory lock. An attempt fails with `WouldBlock` if another handle has a conflicting lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileLocking {
    TryShared,
    TryExclusive,
    AwaitExclusive,
    Unlock,
}

pub trait DiskVolume: Send + Sync {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<OpenFile>;
    fn stat(&self, path: &Path) -> io::Result<FileStat>;
    /// The paths of the entries of a directory, in any order.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory with its contents. The removal is not atomic.
    fn remove_tree(&self, dir: &Path) -> io::Result<()>;
    /// Waits before more I/O. A simulated volume returns at once.
    fn pause(&self, duration: Duration);
    /// Runs I/O for which the caller must not wait. A simulated volume runs it at once.
    fn detach(&self, work: Box<dyn FnOnce() + Send>) -> io::Result<()>;
}

/// An open file or directory.
pub trait DiskFile: Read + Write + Seek + fmt::Debug + Send + Sync {
    fn stat(&self) -> io::Result<FileStat>;
    /// Fills `buf`. Fails with `UnexpectedEof` if the file is too short.
    fn read_at(&self, offset_bytes: u64, buf: &mut [u8]) -> io::Result<()>;
    fn write_at(&self, offset_bytes: u64, bytes: &[u8]) -> io::Result<()>;
    fn set_len(&self, len_bytes: u64) -> io::Result<()>;
    /// Reserves a range that reads as zeros without writing it. Returns false if the volume cannot do that.
    fn allocate(&self, offset_bytes: u64, len_bytes: u64) -> io::Result<bool>;
    fn sync_data(&self) -> io::Result<()>;
    /// Flushes a file with its metadata, or the entries of a directory.
    fn sync_all(&self) -> io::Result<()>;
    /// Drops the flushed pages of the file from the page cache, so that the next read comes from the device.
    fn evict(&self) -> io::Result<()>;
    fn lock(&self, locking: FileLocking) -> io::Result<()>;
    /// The free space of the volume.
    fn free_bytes(&self) -> io::Result<u64>;
    /// Whether the volume is known to need free space even to overwrite a block.
    fn copies_on_write(&self) -> bool {
        false
    }
    /// Makes a copy-on-write volume report the space of removed data as free, which can otherwise take 30 seconds.
    fn reclaim_space(&self) {}
}

pub type OpenFile = Box<dyn DiskFile>;

/// A path on a [`DiskVolume`].
#[derive(Clone)]
pub struct DiskPath {
    volume: Arc<dyn DiskVolume>,
    path: PathBuf,
}

impl DiskPath {
    pub fn on(volume: Arc<dyn DiskVolume>, path: impl Into<PathBuf>) -> DiskPath {
        DiskPath { volume, path: path.into() }
    }

    pub fn volume(&self) -> &dyn DiskVolume {
        &*self.volume
    }

    pub fn display(&self) -> std::path::Display<'_> {
        self.path.display()
    }

    /// The last component, or an empty string if it is not valid UTF-8.
    pub fn name(&self) -> &str {
        self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    pub fn join(&self, name: impl AsRef<Path>) -> DiskPath {
        DiskPath::on(self.volume.clone(), self.path.join(name))
    }

    pub fn with_extension(&self, extension: &str) -> DiskPath {
        DiskPath::on(self.volume.clone(), self.path.with_extension(extension))
    }

    pub fn parent(&self) -> DiskPath {
        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        DiskPath::on(self.volume.clone(), parent.unwrap_or(Path::new(".")))
    }

    pub fn open(&self, mode: OpenMode) -> io::Result<OpenFile> {
        self.volume.open(&self.path, mode)
    }

    pub fn stat(&self) -> io::Result<FileStat> {
        self.volume.stat(&self.path)
    }

    /// Returns false only if the volume confirms that nothing has this path.
    pub fn is_present(&self) -> io::Result<bool> {
        Ok(unless_absent(self.stat())?.is_some())
    }

    /// The sorted entries of this directory.
    pub fn list(&self) -> io::Result<Vec<DiskPath>> {
        let mut paths = self.volume.list(&self.path)?;
        paths.sort_unstable();
        Ok(paths.into_iter().map(|path| DiskPath::on(self.volume.clone(), path)).collect())
    }

    /// Reads a whole file from the device.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        let (mut file, mut bytes) = (self.open(OpenMode::Read)?, Vec::new());
        file.evict()?;
        file.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Creates this directory unless it exists, and makes its name durable. The parent must exist.
    pub fn ensure_dir(&self) -> io::Result<()> {
        match self.create_dir() {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            Ok(()) | Err(_) => self.parent().sync(),
        }
    }

    pub fn create_dir(&self) -> io::Result<()> {
        self.volume.create_dir(&self.path)
    }

    pub fn rename(&self, to: &DiskPath) -> io::Result<()> {
        self.volume.rename(&self.path, &to.path)
    }

    pub fn remove_file(&self) -> io::Result<()> {
        self.volume.remove_file(&self.path)
    }

    pub fn remove_tree(&self) -> io::Result<()> {
        self.volume.remove_tree(&self.path)
    }

    /// Flushes this file, or the entries of this directory.
    pub fn sync(&self) -> io::Result<()> {
        self.open(OpenMode::Read)?.sync_all()
    }
}

/// Turns the error for a missing file into `None`, and keeps every other error.
pub fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

impl AsRef<Path> for DiskPath {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

impl PartialEq for DiskPath {
    fn eq(&self, other: &DiskPath) -> bool {
        self.path == other.path
    }
}

impl Eq for DiskPath {}

impl fmt::Debug for DiskPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}
