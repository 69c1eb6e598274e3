//! The connection to the API server: configuration, deadlines and throttling.

pub mod config;
pub(super) mod request;
pub(super) mod throttle;
