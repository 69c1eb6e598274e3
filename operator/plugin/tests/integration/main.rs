//! The integration tests of this crate, linked as one binary.

mod ask;
mod docs;
mod reference;
mod requests;
mod screens;
