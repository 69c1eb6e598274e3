//! The integration tests of this crate, linked as one binary.

mod disk;
mod histories;
mod transfer;
mod world;
