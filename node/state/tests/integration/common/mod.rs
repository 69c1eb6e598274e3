//! What several test binaries share.

pub mod commands;
pub mod model;
pub mod rng;
