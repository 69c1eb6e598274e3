//! Writes and removes large files in small steps. The write-ahead log shares the disk, and its flushes must not wait
//! behind gigabytes of other I/O.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The number of bytes by which a file is truncated at a time while it is being removed.
pub(super) const SHRINK_BYTES: u64 = 4 << 20;

/// A file that is flushed periodically while it is written.
#[derive(Debug)]
pub(super) struct FlushingFile {
    file: File,
    unflushed_bytes: usize,
}

impl FlushingFile {
    pub fn new(file: File) -> FlushingFile {
        FlushingFile { file, unflushed_bytes: 0 }
    }

    /// Appends `bytes`, and flushes after about every `flush_bytes`.
    pub fn append(&mut self, bytes: &[u8], flush_bytes: usize) -> io::Result<()> {
        for piece in bytes.chunks(flush_bytes) {
            self.file.write_all(piece)?;
            self.unflushed_bytes += piece.len();
            if self.unflushed_bytes >= flush_bytes {
                self.file.sync_data()?;
                self.unflushed_bytes = 0;
            }
        }
        Ok(())
    }

    pub fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

/// The files of a directory, or the path itself if it is not a directory.
fn files_at(path: &Path) -> Vec<PathBuf> {
    fs::read_dir(path)
        .map_or_else(|_| vec![path.to_owned()], |entries| entries.flatten().map(|entry| entry.path()).collect())
}

pub(super) fn total_bytes(paths: &[PathBuf]) -> u64 {
    paths.iter().flat_map(|path| files_at(path)).filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

/// Unlinks obsolete chains and run files immediately, and then frees their space gradually. Blocks while a snapshot
/// transfer reads the files.
pub(super) fn remove_gradually(paths: &[PathBuf]) {
    let mut files = Vec::new();
    for path in paths {
        let large =
            files_at(path).into_iter().filter(|file| file.metadata().is_ok_and(|found| found.len() > SHRINK_BYTES));
        files.extend(large.filter_map(|file| OpenOptions::new().write(true).open(file).ok()));
        super::remove(path);
    }
    for file in files {
        // Closing the file frees whatever space `shrink` has not freed.
        if let Err(error) = shrink(&file) {
            tracing::debug!("cannot truncate an old checkpoint file in steps, so it is freed at once: {error}");
        }
    }
}

/// Truncates an unlinked file in steps. After each step it sleeps for as long as the step took, so that other writers
/// can use the disk.
fn shrink(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    // Do not truncate a file that another hard link still refers to, for example in a copy of the data directory.
    if metadata.nlink() > 0 {
        return Ok(());
    }
    // Wait for readers to finish. Every `RunReader` holds a shared lock on its file.
    file.lock()?;
    let mut bytes = metadata.len();
    while bytes > 0 {
        let began = Instant::now();
        bytes = bytes.saturating_sub(SHRINK_BYTES);
        file.set_len(bytes)?;
        file.sync_all()?;
        std::thread::sleep(began.elapsed());
    }
    Ok(())
}
