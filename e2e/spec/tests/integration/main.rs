//! The integration tests of this crate, linked as one binary.

mod model;
mod scopes;
mod situations;
