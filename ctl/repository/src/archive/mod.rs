//! Transfers the log archive between a cluster and a repository. The crate [`quorate_archive`] defines the archive format, and decides
//! which objects to restore and which to delete.

mod archiver;
mod changes;
mod clock;
mod cut;
mod folder;
mod maintenance;
mod readable;
mod reader;
mod replay;
mod retention;
mod scan;
mod shipping;
mod source;
mod status;

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_archive::ArchiveError;

use crate::error::{FailureReason, RepositoryError};

pub use archiver::{ArchiveOptions, Archiver};
pub use cut::{CutCluster, save_cut};
pub use reader::{ArchiveReader, ArchivedBase};
pub use replay::ReplayedBackup;
pub use source::{BaseDownload, ClusterLogClient};
pub use status::{ArchiverStatus, BackupScan, render_metric};

impl From<ArchiveError> for RepositoryError {
    fn from(error: ArchiveError) -> RepositoryError {
        let reason = match error {
            ArchiveError::OutsideWindow(_) => FailureReason::TargetOutsideWindow,
            ArchiveError::Gap { .. } => FailureReason::LogGap,
            ArchiveError::Damaged(_) => FailureReason::Corrupt,
            ArchiveError::Newer(_) => FailureReason::UnsupportedFormat,
            ArchiveError::NoCut(_) => FailureReason::Failed,
        };
        reason.error(error.to_string())
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
