//! The integration tests of this crate, linked as one binary.

mod ask;
mod docs;
mod follower;
mod reference;
mod requests;
mod screens;
