//! The operating system: clock, memory and file descriptor limits, durable files.

pub(crate) mod clock;
pub(crate) mod connections;
pub(crate) mod durable_file;
pub mod memory;
pub(crate) mod notify;
