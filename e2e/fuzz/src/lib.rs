//! Fuzz targets for the decoders of untrusted bytes, with their seeds and corpus. `README.md` explains how to run them.

pub mod corpus;
mod mem;
pub mod seeds;
pub mod targets;
#[cfg(test)]
mod tests;
