//! The integration tests of this crate, linked as one binary.

mod bounds;
mod model;
mod scopes;
mod situations;
