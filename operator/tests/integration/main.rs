//! The integration tests of this crate, linked as one binary.

mod chart;
mod follower;
mod network;
mod objects;
mod released_pods;
mod threat_model;
