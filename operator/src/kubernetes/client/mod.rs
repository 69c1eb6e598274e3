//! The connection to the API server: configuration, deadlines and throttling.

pub mod config;
pub(crate) mod dry_run;
pub(super) mod request;
pub(super) mod throttle;
