//! The integration tests of this crate, linked as one binary.

mod exhaustive;
mod textbook;
mod world;
