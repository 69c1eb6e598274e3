//! Writes and removes large files in small steps. The write-ahead log shares the disk, and its flushes must not wait
//! behind gigabytes of other I/O.

use std::io;
use std::time::Instant;

use quorate_log::{DiskPath, DiskVolume, FileLocking, OpenFile, OpenMode};

/// The number of bytes by which a file is truncated at a time while it is being removed.
pub(super) const SHRINK_BYTES: u64 = 4 << 20;

/// A file that is flushed periodically while it is written.
#[derive(Debug)]
pub(super) struct FlushingFile {
    file: OpenFile,
    unflushed_bytes: usize,
    /// If a flush has failed, the file may read back correctly although it is not on the device.
    pub has_failed_flush: bool,
}

impl FlushingFile {
    pub fn new(file: OpenFile) -> FlushingFile {
        FlushingFile { file, unflushed_bytes: 0, has_failed_flush: false }
    }

    /// Appends `bytes`, and flushes after about every `flush_bytes`.
    pub fn append(&mut self, bytes: &[u8], flush_bytes: usize) -> io::Result<()> {
        for piece in bytes.chunks(flush_bytes) {
            self.file.write_all(piece)?;
            self.unflushed_bytes += piece.len();
            if self.unflushed_bytes >= flush_bytes {
                self.file.sync_data().inspect_err(|_| self.has_failed_flush = true)?;
                self.unflushed_bytes = 0;
            }
        }
        Ok(())
    }

    pub fn sync_all(&mut self) -> io::Result<()> {
        self.file.sync_all().inspect_err(|_| self.has_failed_flush = true)
    }
}

/// The files of a directory, or the path itself if it is not a directory.
fn files_at(path: &DiskPath) -> Vec<DiskPath> {
    path.list().unwrap_or_else(|_| vec![path.clone()])
}

pub(super) fn total_bytes(paths: &[DiskPath]) -> u64 {
    paths.iter().flat_map(files_at).filter_map(|file| Some(file.stat().ok()?.len_bytes)).sum()
}

/// Unlinks obsolete chains and run files immediately, and then frees their space gradually. Blocks while a snapshot
/// transfer reads the files.
pub(super) fn remove_gradually(paths: &[DiskPath]) {
    let mut files = Vec::new();
    for path in paths {
        let large =
            files_at(path).into_iter().filter(|file| file.stat().is_ok_and(|found| found.len_bytes > SHRINK_BYTES));
        files.extend(large.filter_map(|file| Some((file.open(OpenMode::Update).ok()?, path.volume()))));
        super::remove(path);
    }
    for (file, volume) in files {
        // Closing the file frees whatever space `shrink` has not freed.
        if let Err(error) = shrink(&file, volume) {
            tracing::debug!("cannot truncate an old checkpoint file in steps, so it is freed at once: {error}");
        }
    }
}

/// Truncates an unlinked file in steps. After each step it sleeps for as long as the step took, so that other writers
/// can use the disk.
fn shrink(file: &OpenFile, volume: &dyn DiskVolume) -> io::Result<()> {
    let metadata = file.stat()?;
    // Do not truncate a file that another hard link still refers to, for example in a copy of the data directory.
    if metadata.links > 0 {
        return Ok(());
    }
    // Wait for readers to finish. Every `RunReader` holds a shared lock on its file.
    file.lock(FileLocking::AwaitExclusive)?;
    let mut bytes = metadata.len_bytes;
    while bytes > 0 {
        let began = Instant::now();
        bytes = bytes.saturating_sub(SHRINK_BYTES);
        file.set_len(bytes)?;
        file.sync_all()?;
        volume.pause(began.elapsed());
    }
    Ok(())
}
