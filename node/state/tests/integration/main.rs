//! The integration tests of this crate, linked as one binary.

mod audited;
mod codec;
mod common;
mod model;
mod restore;
mod scripts;
mod sessions;
mod snapshot;
mod store;
mod transactions;
