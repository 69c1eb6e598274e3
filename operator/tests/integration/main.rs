//! The integration tests of this crate, linked as one binary.

mod chart;
mod follower;
mod network;
mod objects;
mod threat_model;
