//! Health checks, metrics and the logs of requests.

pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod metrics;
pub(crate) mod page;
mod quotas;
pub(crate) mod request_log;
mod role;
