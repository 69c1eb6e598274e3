//! The integration tests of this crate, linked as one binary.
#![allow(clippy::unwrap_used, reason = "a test may fail by panicking, in its helpers too")]

mod access;
mod apply_work;
mod auth;
mod codec;
mod common;
mod histories;
mod model;
mod quotas;
mod reads;
mod replica;
mod restore;
mod scripts;
mod sessions;
mod snapshot;
mod store;
mod transactions;
mod usage;
