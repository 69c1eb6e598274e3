//! Determines the member's liveness and readiness, which are reported over gRPC and HTTP.
//!
//! Liveness never depends on other members: restarting a member because others are down would only make the outage
//! worse.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures::Stream;
use quorate_proto::health::v1::health_check_response::ServingStatus;
use quorate_proto::health::v1::health_server::Health;
use quorate_proto::health::v1::{HealthCheckRequest, HealthCheckResponse};
use quorate_proto::quorate::v1::Diagnosis;
use quorate_raft::RoleName;
use quorate_state::ClusterVersion;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::MonitoringApi;
use super::http::ProbeCounts;
use crate::api::is_learner;
use crate::api::middleware::quarantine;
use crate::api::request::Call;
use crate::engine::handle::{Handle, NodeStatus};
use crate::system::clock;

/// The Raft event loop (the driver) publishes its status many times a second. If it publishes nothing for this long, it
/// is considered hung.
const DRIVER_SILENT_MAX_US: u64 = 10_000_000;
const PROBE_EVERY_NOT_READY: Duration = Duration::from_millis(100);
/// The member is not ready if the linearizable read of its readiness probe takes longer than this, because clients
/// would wait just as long.
const PROBE_LIMIT: Duration = Duration::from_secs(1);

/// The result of the last readiness probe: `None` if the member is ready, otherwise the reason.
#[derive(Debug)]
pub(crate) struct Readiness {
    reason: watch::Sender<Option<Arc<str>>>,
    pub(super) probes: ProbeCounts,
    /// The latest diagnosis of the whole cluster, without its members. It does not affect readiness.
    pub diagnosis: ArcSwapOption<Diagnosis>,
}

impl Default for Readiness {
    fn default() -> Readiness {
        Readiness {
            reason: watch::Sender::new(Some(Arc::from("not probed yet"))),
            probes: ProbeCounts::default(),
            diagnosis: ArcSwapOption::empty(),
        }
    }
}

impl Readiness {
    /// Why this member is not ready; `None` when it is.
    pub(crate) fn reason(&self) -> Option<Arc<str>> {
        self.reason.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.reason.subscribe()
    }

    fn set(&self, found: Option<Arc<str>>) {
        self.reason.send_if_modified(|last| {
            let is_new = *last != found;
            *last = found;
            is_new
        });
    }
}

/// Returns why the liveness check fails, or `None` if it passes.
pub(crate) fn why_not_live(status: &NodeStatus, now_us: u64) -> Option<String> {
    let silent_us = now_us.saturating_sub(status.at_us);
    (silent_us > DRIVER_SILENT_MAX_US)
        .then(|| format!("the Raft event loop has not reported its status for {} ms", silent_us / 1_000))
}

/// Returns the readiness checks that depend only on this member's own status. Each item has the name of a check and, if
/// the check fails, the reason.
pub(crate) fn voter_checks(status: &NodeStatus) -> [(&'static str, Option<&'static str>); 3] {
    [
        ("activated", (!status.is_activated).then_some("waits for the operator to activate it")),
        ("not_removed", status.raft.is_removed.then_some("was removed from the cluster")),
        ("non_learner", is_learner(status).then_some("is a learner")),
    ]
}

/// Returns the reason of the first failing check in [`voter_checks`], if any.
pub(crate) fn why_no_voter(status: &NodeStatus) -> Option<&'static str> {
    voter_checks(status).into_iter().find_map(|(_, reason)| reason)
}

/// Returns why load balancers should send new connections to other members. Only `/readyz` reports this: a gRPC client
/// would stop using its only endpoint if the health service failed. A leader stays ready, because the leader's Service
/// has no other endpoint.
pub(crate) fn why_avoided(status: &NodeStatus) -> Option<String> {
    let mark = status.slow.filter(|_| status.raft.role != RoleName::Leader)?;
    Some(format!("is slow: {}", mark.finding))
}

/// Probes readiness periodically until the process ends. With `allows_slow_reads`, only the request timeout applies.
pub(crate) async fn probe(handle: Handle, readiness: Arc<Readiness>, allows_slow_reads: bool) {
    let limit = if allows_slow_reads { Duration::MAX } else { PROBE_LIMIT };
    loop {
        let found = why_not_ready(&handle, limit).await.map(Arc::from);
        let pause = if found.is_none() { handle.probe_every() } else { PROBE_EVERY_NOT_READY };
        readiness.set(found);
        tokio::time::sleep(pause).await;
    }
}

async fn why_not_ready(handle: &Handle, limit: Duration) -> Option<String> {
    let status = handle.status();
    if let Some(reason) = why_not_live(&status, clock::now().0) {
        return Some(reason);
    }
    if let Some(reason) = why_no_voter(&status).or(status.cut_off) {
        return Some(reason.to_owned());
    }
    if quarantine::applies(&handle.shared) {
        return Some(quarantine::REASON.to_owned());
    }
    match tokio::time::timeout(limit, handle.linearizable_overview()).await {
        Ok(Ok(_)) => None,
        _ if let Some(reason) = why_below_floor(handle) => Some(reason),
        Ok(Err(error)) => Some(format!("a linearizable read failed: {error}")),
        Err(_) => Some(format!("a linearizable read took more than {} ms", limit.as_millis())),
    }
}

/// Explains why this member does not serve, if it has applied its leader's log and is still below the floor.
fn why_below_floor(handle: &Handle) -> Option<String> {
    let (raft, overview) = (&handle.status().raft, handle.overview());
    let is_current = raft.leader.is_some() && overview.applied_term() == raft.term;
    let (version, floor) = (overview.cluster_version(), ClusterVersion::FLOOR);
    (is_current && version < floor).then(|| {
        format!(
            "the cluster is at version {version}, and this member serves from {floor} on. If this lasts, another member \
             is absent, older or held below {floor}: see docs/operate/upgrades.md#upgrade-from-before-07"
        )
    })
}

fn serving(reason: Option<&str>) -> HealthCheckResponse {
    let status = if reason.is_none() { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for Call<MonitoringApi> {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        if !request.get_ref().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(serving(self.readiness.reason().as_deref())))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        if !request.get_ref().service.is_empty() {
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
            let once = futures::stream::once(std::future::ready(Ok(unknown)));
            // For an unknown service, the gRPC health protocol requires the stream to stay open, because the service
            // may be registered later.
            return Ok(Response::new(Box::pin(futures::StreamExt::chain(once, futures::stream::pending()))));
        }
        let mut changes = self.readiness.reason.subscribe();
        changes.mark_changed();
        let stream = futures::stream::unfold(changes, |mut changes| async move {
            changes.changed().await.ok()?;
            let response = serving(changes.borrow_and_update().as_deref());
            Some((Ok(response), changes))
        });
        Ok(Response::new(Box::pin(stream)))
    }
}
