//! The integration tests of this crate, linked as one binary.

mod blocked_links;
mod promises;
mod seeds;
mod slow_machines;
