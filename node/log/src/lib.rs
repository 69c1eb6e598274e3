//! The write-ahead log of one member.
//!
//! `FORMAT.md` describes the on-disk format. The crate also defines the [`DiskVolume`] on which all files of a member
//! lie, so that production and the simulator (`FaultyDisk`) run the same code. The log must not use the network or the
//! clock, or interpret entries. Segment files are not recycled.

mod directory;
mod disk;
mod durable_end;
mod error;
#[cfg(feature = "test-support")]
pub mod faulty;
pub mod format;
mod identity;
mod log;
mod real;
mod recover;
mod repair;
mod reserve;
mod salvage;
mod scrub;
mod segment;
mod volume;

pub use directory::DiskDirectory;
pub use disk::{Disk, FileId};
pub use durable_end::{DurableEnd, END_NAME};
pub use error::{DirectoryOwner, ErrorVerdict, LogError, is_shortage};
#[cfg(feature = "test-support")]
pub use faulty::FaultyDisk;
pub use identity::{Boot, LINEAGE_MAX, Lineage};
pub use log::{ExaminedLog, Log, META_NAME, Options, SEGMENT_BYTES_DEFAULT, VolumeSpace, segment_id_of};
pub use real::{DiskCall, DiskCalls};
pub use recover::has_history;
pub use repair::{ASIDE_SUFFIX, MissingEntries, Repair, RepairNote, RepairStatus};
pub use reserve::{RESERVE_NAME, ZEROED_RESERVE_NAME, incompressible};
pub use salvage::{LogDamage, LogLoss, SalvagedLog, salvage_log};
pub use scrub::{Scrub, Scrubbed};
pub use volume::{DiskFile, DiskPath, DiskVolume, FileLocking, FileStat, OpenFile, OpenMode, unless_absent};
