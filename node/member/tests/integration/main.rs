//! The integration tests of this crate, linked as one binary.

mod bench;
mod rationing;
mod replication;
mod requests;
mod resting;
mod sizing_table;
mod slowness;
mod space;
mod version_floor;
