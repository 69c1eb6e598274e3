//! The integration tests of this crate, linked as one binary.

mod disk;
mod handover;
mod histories;
mod world;
