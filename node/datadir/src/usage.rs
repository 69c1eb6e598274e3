//! Measures what uses the space of a data directory.

use quorate_log::{ASIDE_SUFFIX, DiskPath};

use crate::layout::{BEFORE_RECOVERY, CHECKPOINTS, LOG, REGISTERS};

/// The deepest directory that a member creates is a checkpoint among the files of a recovery.
const DEPTH_MAX: usize = 5;

/// The lengths of files, which are more than their space on a volume that compresses.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DirectoryUsage {
    pub checkpoint_bytes: u64,
    /// Includes the log's preallocated files.
    pub log_bytes: u64,
    pub register_bytes: u64,
    /// The path and size of everything that a recovery or a repair has left, and that the member never reads again.
    pub leftovers: Vec<(String, u64)>,
}

fn bytes_at(path: &DiskPath, depth: usize) -> u64 {
    match path.stat() {
        Ok(found) if !found.is_dir => found.len_bytes,
        Ok(_) if depth < DEPTH_MAX => path.list().iter().flatten().map(|entry| bytes_at(entry, depth + 1)).sum(),
        _ => 0,
    }
}

impl DirectoryUsage {
    /// A file that cannot be examined counts as empty.
    pub fn of(data_dir: &DiskPath) -> DirectoryUsage {
        let (entries, log) = (data_dir.list().unwrap_or_default(), data_dir.join(LOG).list().unwrap_or_default());
        let (damaged, log): (Vec<_>, Vec<_>) = log.iter().partition(|file| file.name().ends_with(ASIDE_SUFFIX));
        let replaced = entries
            .iter()
            .filter(|entry| entry.name().split_once('.').is_some_and(|(stem, _)| stem == BEFORE_RECOVERY));
        DirectoryUsage {
            checkpoint_bytes: bytes_at(&data_dir.join(CHECKPOINTS), 0),
            log_bytes: log.into_iter().map(|file| bytes_at(file, 0)).sum(),
            register_bytes: bytes_at(&data_dir.join(REGISTERS), 0),
            leftovers: replaced.chain(damaged).map(|path| (path.display().to_string(), bytes_at(path, 0))).collect(),
        }
    }
}
