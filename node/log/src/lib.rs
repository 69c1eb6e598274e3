//! The durable log of one member: what a promise rests on.
//!
//! `FORMAT.md` draws the bytes. [`Log`] is written against [`Disk`], so production ([`RealDisk`]) and simulator
//! ([`FaultyDisk`]) run the same code. Must not know the network, the clock or what an entry means. Left out in this
//! version: reuse of dropped segments.

mod disk;
mod error;
pub mod faulty;
pub mod format;
mod identity;
mod log;
mod real;
mod recover;
mod repair;
mod scrub;
mod segment;

pub use disk::{Disk, FileId};
pub use error::{DirectoryOwner, ErrorVerdict, LogError, is_shortage};
pub use faulty::FaultyDisk;
pub use identity::{Boot, LINEAGE_MAX, Lineage};
pub use log::{Log, META_NAME, Options, SEGMENT_BYTES_DEFAULT, VolumeSpace};
pub use real::RealDisk;
pub use recover::read_log;
pub use repair::{ASIDE_SUFFIX, MissingEntries, Repair, RepairNote, RepairStatus};
pub use scrub::{Scrub, Scrubbed};
