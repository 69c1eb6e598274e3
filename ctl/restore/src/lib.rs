//! Saves a running cluster to a backup file, and restores a backup file into a running cluster.

mod restore;
mod save;

pub use restore::{RestoreOptions, Restored, restore};
pub use save::{SnapshotRefused, save, save_with_progress};
