//! Decisions that a member makes about a request outside the log: whether to admit it, and from which view to answer a
//! read.
//!
//! This module does not change the replicated state. The member and the simulator supply the time and send the
//! messages.

pub mod access;
pub mod apply_time;
pub mod delegation;
pub mod holds;
pub mod provenance;
pub mod query;
pub mod quota;
pub mod rate;
pub mod validation;
mod write_shape;
