//! `quorate.v1.Diagnostics`: collects the state of every member, and answers the same question from other members.

mod history;
mod locks;

use std::sync::{Arc, Mutex};

use quorate_process::locked;
use quorate_proto::quorate::v1::diagnostics_server::Diagnostics;
use quorate_proto::quorate::v1::top_request::Order;
use quorate_proto::quorate::v1::{DiagnoseRequest, Diagnosis, ListLocksRequest, ListLocksResponse, MemberState};
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::admin::AdminApi;
use super::findings;
use crate::api::ForLearner;
use crate::api::monitoring::{MonitoringApi, metrics};
use crate::api::request::freshness::recent_overview;
use crate::api::request::{Call, Scans};
use crate::features::leases::LeaseService;
use crate::features::load::{LoadService, TopQuery};
use history::MemberHistory;

/// The optional parts of a member's state, as bits of the request to that member.
const HISTORY: u32 = 1;
const METRICS: u32 = 2;
const LEASE_ADDRESSES: u32 = 4;
/// The period over which the load of users is compared.
const LOAD_SECONDS: u32 = 10;

/// Callers other than root are served one at a time, so that they cannot build up a queue that delays an administrator.
static RESTRICTED_CALLS: Semaphore = Semaphore::const_new(1);

#[derive(Clone)]
pub(crate) struct DiagnosticsApi {
    pub admin: Call<AdminApi>,
    pub monitoring: Call<MonitoringApi>,
    pub load: Arc<LoadService>,
    pub leases: LeaseService,
    pub scans: Scans,
    pub history: Arc<Mutex<MemberHistory>>,
}

impl DiagnosticsApi {
    /// Answers the requests of other members, and records this member's history until the process ends.
    pub(crate) async fn run(self) {
        self.load.serve_states(self.clone(), |api, parts| async move { api.own_state(parts) });
        self.record_history().await;
    }

    fn own_state(&self, parts: u32) -> MemberState {
        let status = self.admin.own_status();
        let facts = self.admin.own_facts(&status);
        let mut state = MemberState {
            id: status.member_id,
            name: status.name.clone(),
            role: status.role.clone(),
            version: status.version.clone(),
            term: status.term,
            applied_index: status.applied_index,
            is_ready: status.ready,
            size_bytes: status.db_size_bytes,
            quota_bytes: self.admin.handle().memory().quota_bytes(),
            disk_free_bytes: status.disk_free_bytes,
            flush_us: facts.flush_us,
            findings: facts.findings(),
            ..MemberState::default()
        };
        locked(&self.history).track(&mut state.findings, facts.now_ms);
        if parts & HISTORY != 0 {
            (state.samples, state.events) = locked(&self.history).recorded();
            state.slow_requests = self.admin.options().request_logs.recent_slow();
        }
        if parts & METRICS != 0 {
            state.metrics = metrics::text(&self.monitoring);
        }
        if parts & LEASE_ADDRESSES != 0 {
            state.lease_addresses = self.leases.addresses();
        }
        state
    }

    async fn states(&self, parts: u32) -> Vec<MemberState> {
        self.load.collect_states(self.own_state(parts), parts).await
    }
}

#[tonic::async_trait]
impl Diagnostics for Call<DiagnosticsApi> {
    async fn diagnose(&self, request: Request<DiagnoseRequest>) -> Result<Response<Diagnosis>, Status> {
        self.admit(request.metadata(), ForLearner::Allowed)?;
        let DiagnoseRequest { with_history, with_metrics } = request.into_inner();
        let overview = recent_overview(self.handle()).await;
        let is_root = overview.rights(self.caller()).is_ok_and(|rights| rights.root().is_ok());
        let _turn = if is_root { None } else { RESTRICTED_CALLS.acquire().await.ok() };
        let parts = if with_history { HISTORY } else { 0 } | if with_metrics { METRICS } else { 0 };
        let loads = async { if is_root { self.load.collect(LOAD_SECONDS).await } else { Vec::new() } };
        let (mut members, loads) = tokio::join!(self.states(parts), loads);
        let query = TopQuery {
            order: Order::Requests,
            limit: 100,
            prefix: b"",
            depth: 1,
            only_user: None,
            may_read: &|_| false,
        };
        let findings = findings::of_cluster(&mut members, &query.report(&loads));
        for member in members.iter_mut().filter(|_| !is_root) {
            member.slow_requests.clear();
        }
        Ok(Response::new(Diagnosis {
            verdict: findings::verdict(&findings).into(),
            members,
            findings,
            cluster_id: self.handle().identity().cluster_id,
            cluster_version: overview.cluster_version().to_string(),
        }))
    }

    async fn locks(&self, request: Request<ListLocksRequest>) -> Result<Response<ListLocksResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Allowed)?;
        self.list_locks(request.into_inner()).await.map(Response::new)
    }
}
