//! Shared test helpers.

pub mod commands;
pub mod model;
pub mod rng;
