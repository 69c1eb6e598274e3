//! The connection to the API server: configuration, deadlines and throttling.

pub mod config;
pub(crate) mod dry_run;
pub(super) mod request;
#[cfg(test)]
pub(super) mod scripted;
pub(super) mod throttle;
