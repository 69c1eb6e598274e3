//! Decisions that a member makes about a request outside the log: whether to admit it, and from which view to answer a read.
//!
//! Nothing here changes the replicated state. The member and the simulator supply the time and carry the messages.

pub mod access;
pub mod delegation;
pub mod holds;
pub mod provenance;
pub mod query;
pub mod quota;
pub mod rate;
pub mod validation;
mod write_shape;
