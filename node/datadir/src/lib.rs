//! The files of a member's data directory, other than the write-ahead log and the registers.
//!
//! The running member reads and writes these files. The backup commands read a stopped member's files through
//! [`survivor`].

pub mod checkpoints;
pub mod durable_file;
pub mod etcd;
pub mod halted;
pub mod layout;
pub mod loss;
pub mod starts;
pub mod survivor;
pub mod swap;
pub mod versions;
pub mod vote_promise;
