//! The data structures that hold the state. They do not apply commands.

pub mod catalog;
pub(crate) mod leases;
pub(crate) mod state;
pub mod store;
mod tree;
