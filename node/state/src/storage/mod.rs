//! The data structures that hold the state. They do not apply commands.

pub mod catalog;
mod key_usage;
pub(crate) mod leases;
pub(crate) mod sorted_runs;
pub(crate) mod state;
pub mod store;
pub(crate) mod tree;
