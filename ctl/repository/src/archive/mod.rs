//! Reads, scans and prunes the log archive in a repository. The crate [`quorate_archive`] defines the archive format,
//! and decides which objects to restore and which to delete.

mod changes;
mod damage;
mod folder;
mod listing;
mod plan;
mod readable;
mod reader;
mod replay;
mod retention;
mod scan;
mod seed;
mod succession;
mod times;
mod verify;
mod writers;

use quorate_archive::ArchiveError;

use crate::error::{FailureReason, RepositoryError};

pub use folder::ArchiveFolder;
pub use readable::UnreadableRanges;
pub use reader::ArchiveReader;
pub use replay::write_backup;
pub use scan::{LogScan, LogScanner};
pub use seed::ArchivedBase;
pub use succession::HistorySuccession;
pub use verify::{ArchiveVerification, ReplayScope};

impl From<ArchiveError> for RepositoryError {
    fn from(error: ArchiveError) -> RepositoryError {
        let reason = match error {
            ArchiveError::OutsideWindow(_) => FailureReason::TargetOutsideWindow,
            ArchiveError::Gap { .. } => FailureReason::LogGap,
            ArchiveError::Damaged(_) => FailureReason::Corrupt,
            ArchiveError::TwoWriters(_) | ArchiveError::ForeignBackup { .. } => FailureReason::AmbiguousHistory,
            ArchiveError::Newer(_) => FailureReason::UnsupportedFormat,
            ArchiveError::NoCut(_) => FailureReason::Failed,
        };
        reason.error(error.to_string())
    }
}
