//! The integration tests of this crate, linked as one binary.

mod acks;
mod anomalies;
mod random;
mod watches;
