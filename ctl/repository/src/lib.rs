//! Backups in object storage or a directory. `docs/reference/backup-repository.md` describes the format.
//!
//! [`Repository`] stores checksummed and optionally encrypted objects. An [`Inventory`] lists the backups in a repository. Choosing a
//! backup to restore and applying a [`RetentionPolicy`] are pure functions of the inventory.

mod archive;
mod backends;
mod backups;
mod common_cut;
mod connector;
mod directory;
mod envelope;
mod error;
mod inventory;
mod keys;
mod manifest;
mod options;
mod parts;
mod prune;
mod restore_points;
mod retention;
mod scan;
mod scratch;
mod selection;
mod service;
mod store;
mod verify;

pub use archive::{
    ArchiveOptions, ArchiveReader, ArchivedBase, Archiver, ArchiverStatus, BackupScan, BaseDownload, ClusterLogClient,
    CutCluster, ReplayedBackup, render_metric, save_cut,
};
pub use error::{FailureReason, RepositoryError, Result};
pub use inventory::{BackupHealth, Inventory, StoredBackup};
pub use manifest::{BackupManifest, BackupName, HistoryId};
pub use options::RepositoryOptions;
pub use parts::{PartWriter, StoredParts};
pub use prune::PruneOutcome;
pub use restore_points::{HistoryWindow, RestorePoint, RestorePoints, RestoreSelector};
pub use retention::RetentionPolicy;
pub use scan::BackupState;
pub use scratch::Scratch;
pub use store::{Repository, StoredObject};
pub use verify::Verifier;

/// Runs file or CPU work off the runtime, so that timeouts and signals are still handled.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| FailureReason::Failed.error(error.to_string()))?
}

fn random<const N: usize>() -> [u8; N] {
    use ring::rand::{SecureRandom, SystemRandom};
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the operating system's random number generator is available");
    bytes
}
