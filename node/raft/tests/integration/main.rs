//! The integration tests of this crate, linked as one binary.
#![allow(clippy::unwrap_used, reason = "a test may fail by panicking, in its helpers too")]

mod chaos;
mod codec;
mod early_elections;
mod net;
mod random;
mod retention;
mod script;
mod scripts;
mod smoke;
