//! The integration tests of this crate, linked as one binary.

mod exhaustive;
mod resolution;
mod textbook;
mod world;
