//! The operating system: clock, memory and file descriptor limits, durable files.

pub(crate) mod clock;
pub(crate) mod connections;
pub(crate) mod durable_file;
pub(crate) mod durations;
pub(crate) mod ids;
pub mod memory;
pub(crate) mod notify;
pub(crate) mod text;
pub(crate) mod threads;
