//! Health checks, metrics, and the logs and spans of requests.

mod diagnosis;
pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod metrics;
pub(crate) mod page;
mod quotas;
pub(crate) mod replication;
pub(crate) mod request_log;
mod role;
#[cfg(feature = "spans")]
pub(crate) mod spans;

use std::sync::Arc;

use crate::api::middleware::calls::CallCounts;
use crate::api::monitoring::health::Readiness;
use crate::features::registers::Registers;
use crate::features::watch::Hub;
use crate::system::connections::Connections;
use crate::tls::Tls;

/// Serves the gRPC health service and the HTTP endpoints for health and metrics.
#[derive(Clone)]
pub(crate) struct MonitoringApi {
    pub readiness: Arc<Readiness>,
    pub hub: Arc<Hub>,
    pub registers: Registers,
    /// The metrics of the calls on the client port.
    pub calls: Arc<CallCounts>,
    pub connections: Connections,
    pub tls: Tls,
}
