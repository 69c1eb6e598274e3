//! The operating system: clock, threads, and memory and file descriptor limits.

pub(crate) mod clock;
pub(crate) mod connections;
pub(crate) mod durations;
pub(crate) mod ids;
pub mod memory;
pub(crate) mod notify;
pub(crate) mod threads;
