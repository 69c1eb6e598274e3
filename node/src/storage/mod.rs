//! The files of a data directory, other than the write-ahead log.

pub(crate) mod checkpoints;
pub(crate) mod disk;
pub(crate) mod layout;
pub(crate) mod versions;
pub(crate) mod vote_promise;
