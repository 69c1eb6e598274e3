//! A member's data directory: starting from it, checking it, and its files other than the log and the registers.
//!
//! All access goes through a [`quorate_log::DiskVolume`], so the simulator runs this code on its own disks. The backup
//! commands read a stopped member's files through [`survivor`].

pub mod check;
pub mod checkpoints;
pub mod durable_file;
pub mod ends;
pub mod etcd;
pub mod files;
pub mod halted;
pub mod layout;
#[cfg(feature = "survivor")]
pub mod loss;
pub mod small_files;
pub mod start;
pub mod starts;
#[cfg(feature = "survivor")]
pub mod survivor;
pub mod swap;
pub mod usage;
pub mod versions;
pub mod vote_promise;
