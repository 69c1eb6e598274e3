//! The file system operations that the log uses.
//!
//! The log and the registers use only this trait. A member implements it with a directory of its volume
//! ([`crate::DiskDirectory`]). Paths are file names within that directory.

use std::fmt;
use std::io;

/// Identifies an open file of one [`Disk`]. IDs are not reused while the disk is open.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileId(pub u32);

/// One directory that holds one log.
///
/// # Durability
/// File contents are durable after [`Disk::datasync`]. File creations, renames and removals are durable after
/// [`Disk::sync_dir`]. The kernel marks pages clean after a failed flush, so a successful retry does not prove that the
/// data is durable. If either call fails, the caller must therefore write that data again, or acknowledge no further
/// write.
pub trait Disk: fmt::Debug {
    /// Names of all files, sorted.
    fn list(&mut self) -> io::Result<Vec<String>>;
    /// Opens an existing file for reading and writing.
    fn open(&mut self, name: &str) -> io::Result<FileId>;
    /// Creates a new file and fills it with `len_bytes` zeros, so that later writes to the file do not change file
    /// system metadata. Does not flush.
    fn create(&mut self, name: &str, len_bytes: u64) -> io::Result<FileId>;
    /// Writes zeros over a range, extending the file when needed.
    fn zero_fill(&mut self, file: FileId, offset_bytes: u64, len_bytes: u64) -> io::Result<()>;
    /// Extends the file by a range that reads as zeros and has its space reserved, without writing it. Returns false
    /// if the file system does not support that.
    fn allocate(&mut self, file: FileId, offset_bytes: u64, len_bytes: u64) -> io::Result<bool> {
        self.zero_fill(file, offset_bytes, len_bytes).map(|()| true)
    }
    /// Truncates the file, or extends it with a hole. Does not flush.
    fn set_len(&mut self, file: FileId, len_bytes: u64) -> io::Result<()>;
    /// Returns the length of the file.
    fn len_bytes(&mut self, file: FileId) -> io::Result<u64>;
    /// Reads enough bytes to fill `buf`. Fails with `UnexpectedEof` if the file is too short.
    fn read_at(&mut self, file: FileId, offset_bytes: u64, buf: &mut [u8]) -> io::Result<()>;
    /// Writes the whole buffer.
    fn write_at(&mut self, file: FileId, offset_bytes: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes all bytes of the file durable.
    fn datasync(&mut self, file: FileId) -> io::Result<()>;
    /// Flushes the file and evicts its cached pages, so that the next read comes from the device. The page cache can
    /// differ from the device after a killed process or a failed flush.
    fn sync_and_forget(&mut self, file: FileId) -> io::Result<()>;
    fn close(&mut self, file: FileId);
    /// Renames `from` to `to`, atomically replacing any existing file named `to`.
    fn rename(&mut self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&mut self, name: &str) -> io::Result<()>;
    /// Whether the path of the directory still leads to a file called `name`. If `file` is given, it must be that open
    /// file. Only a real directory can be changed by another process.
    fn is_in_place(&mut self, _name: &str, _file: Option<FileId>) -> io::Result<bool> {
        Ok(true)
    }
    /// Returns the free space on the volume that holds this directory, in bytes.
    fn free_bytes(&mut self) -> io::Result<u64>;
    /// See [`crate::DiskFile::copies_on_write`].
    fn copies_on_write(&mut self) -> bool {
        false
    }
    /// See [`crate::DiskFile::reclaim_space`].
    fn reclaim_space(&mut self) {}
    /// Makes all directory entries durable.
    fn sync_dir(&mut self) -> io::Result<()>;
}
