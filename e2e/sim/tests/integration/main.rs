//! The integration tests of this crate, linked as one binary.

mod blocked_links;
mod full_volumes;
mod promises;
mod seeds;
mod slow_machines;
