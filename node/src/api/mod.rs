//! The gRPC and HTTP services of the client, admin and metrics ports.
//!
//! Requests are validated here before they are proposed. The services use types of the Raft core and the log, such as member IDs and
//! entries, but send their requests to the driver through [`Handle`].

mod admin_port;
mod etcd;
pub(crate) mod middleware;
mod monitoring;
mod quorate;
mod reflection;
mod request;
mod response;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::{select_all, try_join_all};
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::etcdserverpb::auth_server::AuthServer;
use quorate_proto::etcdserverpb::cluster_server::ClusterServer;
use quorate_proto::etcdserverpb::kv_server::KvServer;
use quorate_proto::etcdserverpb::lease_server::LeaseServer;
use quorate_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use quorate_proto::etcdserverpb::watch_server::WatchServer;
use quorate_proto::health::v1::health_server::HealthServer;
use quorate_proto::quorate::v1::archive_server::ArchiveServer;
use quorate_proto::quorate::v1::history_server::HistoryServer;
use quorate_proto::quorate::v1::participant_server::ParticipantServer;
use quorate_proto::quorate::v1::quotas_server::QuotasServer;
use quorate_proto::quorate::v1::register_server::RegisterServer;
use quorate_proto::quorate::v1::replica_server::ReplicaServer;
use quorate_proto::quorate::v1::restore_server::RestoreServer;
use quorate_proto::quorate::v1::transactions_server::TransactionsServer;
use quorate_proto::quorate::v1::usage_server::UsageServer;
use quorate_proto::v3electionpb::election_server::ElectionServer;
use quorate_proto::v3lockpb::lock_server::LockServer;
use quorate_state::{Caller, Feature, Limits, Overview};
use tonic::Status;
use tonic::codec::CompressionEncoding;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;

use crate::Args;
use crate::auth::Authenticator;
pub use crate::config::args::ETCD_VERSION;
use crate::engine::handle::{Handle, NodeStatus};
use crate::features::leases::LeaseService;
use crate::features::load::LoadService;
use crate::features::registers::Registers;
use crate::features::tenants::Tenants;
use crate::features::transactions::{Transactions, VoteHoldService};
use crate::features::watch::Hub;
use crate::system::connections::Connections;
use crate::system::tasks;
use crate::tls::{self, AcceptGate, Listener, Mode, Tls};

use etcd::cluster;
use etcd::kv::scans::Scans;
use middleware::budgeted::Budgeted;
use middleware::calls::CallCounts;
use middleware::gate::Gated;
use middleware::gateway::GatewayOptions;
use middleware::server::serve_on;
use monitoring::health::{self, Readiness};
use monitoring::http;
pub(crate) use monitoring::request_log::RequestLogs;
pub(crate) use quorate::fault_admin::FaultAdmin;
use request::record::{OpenRecord, Recorder};
use request::status;

/// The etcd cluster and storage version that the member reports.
pub const ETCD_CLUSTER_VERSION: &str = "3.7.0";
/// Quorate's version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The allowance for a request's framing, as in etcd.
const REQUEST_OVERHEAD_BYTES: usize = 512 << 10;
/// The memory for the buffers and protocol state of an idle client connection.
const CONNECTION_BYTES: usize = 40 << 10;
/// The keepalive interval. The watchers of a client that disappears remain for at most this interval plus the keepalive timeout.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(60);

/// The maximum time for which a starting member delays client connections while it cannot serve them.
const OPENS_WITHIN: Duration = Duration::from_secs(3);
const OPEN_POLL: Duration = Duration::from_millis(20);

/// How long a call that needs a newer cluster version waits for that version. The cluster version rises shortly after the last member
/// starts.
const VERSION_WAIT: Duration = Duration::from_secs(2);
const VERSION_POLL: Duration = Duration::from_millis(100);

/// The bound sockets of the client, admin and metrics ports.
#[derive(Debug)]
pub struct Listeners {
    pub client: Vec<(Listener, Mode)>,
    pub admin: Vec<(Listener, Mode)>,
    pub metrics: Vec<(Listener, Mode)>,
    pub(crate) connections: Connections,
}

/// Limits and intervals of the services.
#[derive(Clone, Debug)]
pub struct Options {
    pub data_dir: std::path::PathBuf,
    pub max_request_bytes: usize,
    /// Origins of the web pages that may call the JSON gateway.
    pub allowed_origins: Vec<String>,
    pub limits: Limits,
    pub election_timeout: Duration,
    /// The interval between progress notifications to an idle watcher that asked for them.
    pub progress_notify_every: Duration,
    /// The systemd socket that is notified when the member starts to accept client connections.
    pub notify_socket: Option<String>,
    /// The limit on learners added through the etcd API. It does not apply to the operator.
    pub learners_max: usize,
    pub authenticator: Arc<Authenticator>,
    /// Whether the operator appears to have started this member. That is assumed if the member runs in a pod and has
    /// `--await-activation` or `--join-urls`.
    pub has_operator: bool,
    pub(crate) request_logs: RequestLogs,
}

impl Options {
    pub(crate) fn from_args(args: &Args, request_logs: RequestLogs) -> Result<Options> {
        Ok(Options {
            request_logs,
            data_dir: args.data_dir.clone(),
            max_request_bytes: args.max_request_bytes,
            allowed_origins: args.cors.clone(),
            limits: Limits { txn_ops_max: args.max_txn_ops, may_replace_keys: true },
            election_timeout: Duration::from_millis(args.election_timeout),
            progress_notify_every: args.watch_progress_notify_interval,
            notify_socket: args.notify_socket.clone(),
            learners_max: args.max_learners,
            authenticator: Arc::new(Authenticator::open(&args.auth)?),
            has_operator: std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
                && (args.await_activation || !args.join_urls.is_empty()),
        })
    }
}

/// The services that exchange messages with peers. For that reason they are created during the member's startup and passed to the API.
#[derive(Debug)]
pub struct Services {
    pub leases: LeaseService,
    pub registers: Registers,
    pub holds: VoteHoldService,
    pub load: Arc<LoadService>,
}

/// A handle to the services that acts on behalf of one caller. Each RPC gets its own copy, so the streams and tasks of the RPC retain
/// the caller's identity. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Api(Arc<Inner>, Caller, Option<Arc<OpenRecord>>);

#[derive(Debug)]
struct Inner {
    handle: Handle,
    options: Options,
    tls: Tls,
    hub: Arc<Hub>,
    leases: LeaseService,
    transactions: Arc<Transactions>,
    registers: Registers,
    load: Arc<LoadService>,
    readiness: Readiness,
    scans: Scans,
    tenants: Arc<Tenants>,
    /// The metrics of the calls on the client port.
    calls: Arc<CallCounts>,
    connections: Connections,
}

/// Whether a learner may serve a call. A learner serves only calls that ask for its local state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ForLearner {
    Allowed,
    Refused,
}

impl Api {
    fn new(handle: Handle, services: Services, options: Options, tls: Tls, connections: Connections) -> Api {
        let Services { leases, registers, holds, load } = services;
        let hub = Hub::start(handle.clone());
        let (readiness, calls) = (Readiness::default(), Arc::default());
        let transactions = Transactions::new(handle.clone(), tls.clone(), holds);
        let inner = Inner {
            handle,
            options,
            tls,
            hub,
            leases,
            registers,
            transactions,
            load,
            readiness,
            scans: Scans::default(),
            tenants: Arc::default(),
            calls,
            connections,
        };
        Api(Arc::new(inner), Caller::Anonymous, None)
    }

    fn caller(&self) -> &Caller {
        &self.1
    }

    fn acting_as(&self, caller: Caller) -> Api {
        Api(self.0.clone(), caller, self.2.clone())
    }

    fn connections(&self) -> &Connections {
        &self.0.connections
    }

    fn handle(&self) -> &Handle {
        &self.0.handle
    }

    fn options(&self) -> &Options {
        &self.0.options
    }

    fn tls(&self) -> &Tls {
        &self.0.tls
    }

    fn hub(&self) -> &Arc<Hub> {
        &self.0.hub
    }

    fn leases(&self) -> &LeaseService {
        &self.0.leases
    }

    fn transactions(&self) -> &Transactions {
        &self.0.transactions
    }

    fn registers(&self) -> &Registers {
        &self.0.registers
    }

    fn load(&self) -> &Arc<LoadService> {
        &self.0.load
    }

    fn tenants(&self) -> &Arc<Tenants> {
        &self.0.tenants
    }

    fn readiness(&self) -> &Readiness {
        &self.0.readiness
    }

    fn calls(&self) -> &Arc<CallCounts> {
        &self.0.calls
    }

    /// Fails if this member cannot serve the call, for example because it was removed or the call requires a leader.
    fn admit(&self, metadata: &MetadataMap, learner: ForLearner) -> Result<(), Status> {
        let status = self.handle().status();
        if !status.is_activated {
            return Err(status::not_activated());
        }
        if status.raft.is_removed {
            return Err(status::removed());
        }
        if learner == ForLearner::Refused && is_learner(&status) {
            return Err(status::not_for_learner());
        }
        if metadata.get("client-api-version").is_some_and(|v| std::str::from_utf8(v.as_encoded_bytes()).is_err()) {
            return Err(status::invalid_client_api_version());
        }
        if requires_leader(metadata) && status.raft.leader.is_none() {
            return Err(status::no_leader());
        }
        Ok(())
    }

    async fn current_overview(&self) -> Result<Arc<Overview>, Status> {
        self.handle().current_overview().await.map_err(status::of_call)
    }

    /// Waits briefly for the cluster version to enable `feature`, and returns the latest state, which may still lack the feature.
    async fn await_feature(&self, feature: Feature) -> Result<Arc<Overview>, Status> {
        let deadline = tokio::time::Instant::now() + VERSION_WAIT;
        loop {
            let overview = self.latest_overview().await?;
            if overview.require(feature).is_ok() || tokio::time::Instant::now() >= deadline {
                return Ok(overview);
            }
            tokio::time::sleep(VERSION_POLL).await;
        }
    }

    fn header(&self, revision: i64) -> ResponseHeader {
        self.note(|record| record.revision = revision);
        let identity = self.handle().identity();
        ResponseHeader {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id.0,
            revision,
            raft_term: self.handle().status().raft.term,
        }
    }
}

fn requires_leader(metadata: &MetadataMap) -> bool {
    metadata.get("hasleader").is_some_and(|value| value.as_encoded_bytes() == b"true")
}

fn is_learner(status: &NodeStatus) -> bool {
    status.raft.committed_config.config.learners.contains(&status.raft.id)
}

/// Serves until a listener fails, or until the member is stopping and the last client has disconnected.
pub async fn serve(handle: Handle, services: Services, options: Options, tls: Tls, listeners: Listeners) -> Result<()> {
    let shared = handle.shared.clone();
    let connections = listeners.connections;
    let api = Api::new(handle, services, options, tls.clone(), connections.clone());
    let probing = tasks::spawn(health::probe(api.clone()));
    let (handle, accept_gate) = AcceptGate::closed();
    tasks::spawn(open(api.clone(), handle));
    tasks::spawn(cluster::ask_for_vote(api.clone()));
    tasks::spawn(api.0.transactions.clone().coordinate());
    tasks::spawn(api.0.transactions.clone().settle_doubts());
    // Base64 encodes three bytes as four.
    let json_bytes_max = api.options().max_request_bytes / 3 * 4 + REQUEST_OVERHEAD_BYTES;
    let gateway = Arc::new(GatewayOptions { json_bytes_max, allowed_origins: api.options().allowed_origins.clone() });
    let recorder = Arc::new(Recorder { logs: api.options().request_logs.clone(), load: api.load().clone() });
    let client = client_routes(&api);
    let admin = admin_port::routes(&api, &listeners.admin, &listeners.client)?;
    let metrics = with_http(Routes::default(), &api);
    let (mut clients, mut others) = (Vec::new(), Vec::new());
    for (what, routes, group, sockets) in [
        ("clients", client, &tls.client, listeners.client),
        ("admin", admin, &tls.admin, listeners.admin),
        ("metrics", metrics, &tls.client, listeners.metrics),
    ] {
        for (socket, mode) in sockets {
            tracing::info!(address = %socket, tls = mode.name(), "serving {what}; {VERSION}, as etcd {ETCD_VERSION}");
            let (routes, shared) = (routes.clone(), shared.clone());
            let is_for_clients = what == "clients";
            // Only calls on the client port are counted in the exported metrics.
            let calls = if is_for_clients { api.calls().clone() } else { Arc::default() };
            let (gateway, recorder, is_admin_port) = (gateway.clone(), recorder.clone(), what == "admin");
            let kv = is_for_clients.then(|| kv_service(&api));
            let routes = Gated { routes, kv, calls, shared: shared.clone(), gateway, recorder, is_admin_port };
            let (accept_gate, slots) = if is_for_clients {
                (accept_gate.clone(), &connections.clients)
            } else {
                (AcceptGate::open(), &connections.others)
            };
            let incoming = tls::incoming(socket, (group.clone(), mode), KEEPALIVE_EVERY, accept_gate, slots.clone());
            if is_for_clients {
                clients.push(tasks::spawn(serve_on(
                    incoming,
                    routes,
                    CONNECTION_BYTES,
                    async move { shared.left().await },
                )));
            } else {
                others.push(tasks::spawn(serve_on(incoming, routes, 0, std::future::pending())));
            }
        }
    }
    others.push(tasks::spawn(async move { Ok(probing.await?) }));
    tokio::select! {
        gone = try_join_all(clients.into_iter().map(|client| async { client.await? })) => gone.map(drop),
        (ended, _, _) = select_all(others) => ended?,
    }
}

/// Starts accepting client connections once this member can serve them. Until then, clients with several endpoints use other members
/// instead of waiting for this member. After [`OPENS_WITHIN`], connections are accepted even if the member cannot serve them, so that
/// clients get an error.
async fn open(api: Api, accept_gate: tokio::sync::watch::Sender<bool>) {
    let serves = async {
        loop {
            let is_no_voter = health::why_no_voter(&api.handle().status()).is_some();
            if is_no_voter || api.handle().linearizable_overview().await.is_ok() {
                return;
            }
            tokio::time::sleep(OPEN_POLL).await;
        }
    };
    let mut serves = std::pin::pin!(futures::future::maybe_done(serves));
    tokio::select! { () = &mut serves => {}, () = tokio::time::sleep(OPENS_WITHIN) => {}, () = api.handle().shared.left() => {} }
    accept_gate.send_replace(true);
    if let Some(socket) = &api.options().notify_socket
        && let Err(error) = crate::system::notify::ready(socket)
    {
        tracing::warn!("cannot send the readiness notification to NOTIFY_SOCKET={socket}: {error}");
    }
    serves.await;
    // Scripts and test frameworks written for etcd wait for this log message.
    tracing::info!("ready to serve client requests");
}

/// Wraps a generated service in the memory budgets and access rules.
macro_rules! server {
    ($server:ident, $api:expr) => {
        server!($server, $api, 0)
    };
    ($server:ident, $api:expr, $decode_min:expr) => {{
        let api: &Api = $api;
        let decode_max = usize::max(api.options().max_request_bytes + REQUEST_OVERHEAD_BYTES, $decode_min);
        let service = move |api: Api| {
            $server::new(api)
                .max_decoding_message_size(decode_max)
                .max_encoding_message_size(response::wire::MESSAGE_BYTES_MAX)
                .accept_compressed(CompressionEncoding::Gzip)
                .accept_compressed(CompressionEncoding::Deflate)
                .send_compressed(CompressionEncoding::Gzip)
                .send_compressed(CompressionEncoding::Deflate)
        };
        Budgeted { service: Arc::new(service), api: api.clone(), message_bytes_max: decode_max }
    }};
}

fn kv_service(api: &Api) -> Budgeted<KvServer<Api>> {
    server!(KvServer, api)
}

fn client_routes(api: &Api) -> Routes {
    let routes = Routes::new(kv_service(api))
        .add_service(server!(WatchServer, api))
        .add_service(server!(ClusterServer, api))
        .add_service(server!(MaintenanceServer, api))
        .add_service(server!(AuthServer, api))
        .add_service(server!(LeaseServer, api))
        .add_service(server!(LockServer, api))
        .add_service(server!(ElectionServer, api))
        .add_service(server!(TransactionsServer, api))
        .add_service(server!(ParticipantServer, api))
        .add_service(server!(RegisterServer, api))
        .add_service(server!(QuotasServer, api))
        .add_service(server!(ArchiveServer, api))
        .add_service(server!(HistoryServer, api))
        .add_service(server!(RestoreServer, api))
        .add_service(server!(ReplicaServer, api, quorate::replica::REQUEST_BYTES_MAX))
        .add_service(server!(UsageServer, api))
        .add_service(server!(HealthServer, api));
    with_http(reflection::add_to(routes, api), api)
}

fn with_http(routes: Routes, api: &Api) -> Routes {
    Routes::from(routes.into_axum_router().merge(http::router(api.clone())).fallback(http::unknown_path)).prepare()
}
