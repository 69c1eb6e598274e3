//! Backups: the state of one moment in one file, in the format of etcd's snapshots.
//!
//! The file is a bbolt database followed by the SHA-256 of its bytes. It has etcd's buckets for versions, leases and the
//! compact revision, and a [`BackupExtension`] with its origin, settings, registers and transactions. [`Backup`] produces
//! it page by page, so a member needs no disk space for it. [`BackupFile`] reads one and trusts nothing in it.

mod bolt;
mod contents;
pub mod directory;
mod extension;
mod file;
mod key_hash;
mod pages;
pub mod partial;
mod records;
mod users;

pub use contents::Contents;
pub use extension::{BackupExtension, BackupOrigin};
pub use file::{BackupError, BackupFile, Living, SavedVersion, lease_warning};
pub use key_hash::KeyHash;
pub use partial::write;
pub use records::{Backup, STORAGE_VERSION, stored};
pub use users::{permission_from_wire, permission_to_wire};

/// The fuzzing entry point: whatever the reader accepts must install as a state that survives a checkpoint.
///
/// # Panics
/// If it does not.
#[doc(hidden)]
pub fn fuzz(bytes: &[u8]) {
    use quorate_state::{Machine, RestorePlan};
    let Ok(file) = BackupFile::read(Box::new(bytes.to_vec()), bytes.len() as u64, true) else { return };
    let Ok((image, source)) = file.living().and_then(|living| Ok((living.image()?, living.source()))) else { return };
    if let Ok(machine) = Machine::restored(image, &RestorePlan { source, ..RestorePlan::default() }, 1) {
        Machine::restore(machine.view().snapshot_chunks(b"")).expect("an installed state can be loaded again");
    }
}
