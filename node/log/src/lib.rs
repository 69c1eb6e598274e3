//! The write-ahead log of one member.
//!
//! `FORMAT.md` describes the on-disk format. [`Log`] is generic over [`Disk`], so production ([`RealDisk`]) and the
//! simulator (`FaultyDisk`) run the same code. This crate must not use the network or the clock, or interpret entries.
//! Segment files are not recycled.

mod disk;
mod error;
#[cfg(feature = "test-support")]
pub mod faulty;
pub mod format;
mod identity;
mod log;
mod real;
mod recover;
mod repair;
mod salvage;
mod scrub;
mod segment;

pub use disk::{Disk, FileId};
pub use error::{DirectoryOwner, ErrorVerdict, LogError, is_shortage};
#[cfg(feature = "test-support")]
pub use faulty::FaultyDisk;
pub use identity::{Boot, LINEAGE_MAX, Lineage};
pub use log::{Log, META_NAME, Options, RESERVE_NAME, SEGMENT_BYTES_DEFAULT, VolumeSpace};
pub use real::RealDisk;
pub use repair::{ASIDE_SUFFIX, MissingEntries, Repair, RepairNote, RepairStatus};
pub use salvage::{LogDamage, LogLoss, SalvagedLog, salvage_log};
pub use scrub::{Scrub, Scrubbed};
