//! Backups: a point-in-time copy of the state in one file, in etcd's snapshot format.
//!
//! The file is a bbolt database followed by its SHA-256. It has etcd's buckets for key versions, leases and the
//! compacted revision, and a [`BackupExtension`] with the origin, settings, registers and transactions. [`Backup`]
//! generates the file page by page, so a member needs no disk space for it. [`BackupFile`] reads one and treats it as
//! untrusted input.

mod bolt;
mod checksum;
mod compressed;
mod contents;
pub mod directory;
mod extension;
mod file;
mod key_hash;
mod pages;
pub mod partial;
mod records;
mod users;

pub use checksum::PendingChecksum;
pub use contents::Contents;
pub use extension::{BackupExtension, BackupOrigin};
pub use file::{BackupError, BackupFile, LiveKeys, SavedVersion, lease_warning, users_warning};
pub use key_hash::KeyHash;
pub use partial::write;
pub use records::{Backup, STORAGE_VERSION, stored};
pub use users::{permission_from_wire, permission_to_wire};

/// The fuzzing entry point. If the file is accepted and restored, it must be possible to checkpoint the resulting state
/// and to load that checkpoint again.
///
/// # Panics
/// Panics if the restored state cannot be reloaded.
#[cfg(feature = "test-support")]
pub fn fuzz(bytes: &[u8]) {
    use quorate_state::{Machine, RestorePlan};
    let Ok(file) = BackupFile::read(Box::new(bytes.to_vec()), bytes.len() as u64, true) else { return };
    let Ok((image, source)) = file.live_keys().and_then(|live_keys| Ok((live_keys.image()?, live_keys.source())))
    else {
        return;
    };
    if let Ok(machine) = Machine::restored(image, &RestorePlan { source, ..RestorePlan::default() }, 1) {
        Machine::restore(machine.view().snapshot_chunks(b"")).expect("an installed state can be loaded again");
    }
}
