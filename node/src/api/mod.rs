//! The gRPC and HTTP services of the client, admin and metrics ports.
//!
//! Each service has a type, such as `KvApi`, that holds the parts of the member that it uses. `routes` builds these
//! types, and their handlers are methods of `request::Call`. Reads go through `ReadPath` and writes through
//! `WritePath`.
//!
//! The services use types of the Raft core and the log, such as member IDs and entries, but never call the core. They
//! reach it through [`Handle`] and the driver.

mod admin_port;
mod etcd;
pub(crate) mod middleware;
mod monitoring;
mod quorate;
mod reflection;
mod request;
mod response;
mod routes;
pub(crate) mod rpcs;
mod waiting;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::{select_all, try_join_all};
use quorate_state::{Caller, Limits};
use tonic::service::Routes;

use crate::Args;
use crate::auth::Authenticator;
pub use crate::config::args::ETCD_VERSION;
use crate::config::compaction::Retention;
use crate::config::protections::PortProtections;
use crate::engine::handle::{Handle, NodeStatus};
use crate::features::leases::LeaseService;
use crate::features::load::LoadService;
use crate::features::registers::Registers;
use crate::features::transactions::VoteHoldService;
use crate::system::connection_shares::ConnectionShares;
use crate::system::connections::Connections;
use crate::system::memory::budget::CONNECTION_BYTES;
use crate::system::port::PortKind;
use crate::system::tasks;
use crate::tls::{self, AcceptGate, Listener, Mode, Tls};

use etcd::cluster;
pub(crate) use etcd::cluster::add_voter;
use middleware::gate::Gated;
use middleware::gateway::GatewayOptions;
use middleware::rebalancing::ConnectionRebalancer;
use middleware::server::serve_on;
use monitoring::health;
pub(crate) use monitoring::request_log::RequestLogs;
use request::record::Recorder;
use routes::Wiring;
pub(crate) use waiting::{WaitReason, WaitingServer};

/// The etcd cluster and storage version that the member reports.
pub const ETCD_CLUSTER_VERSION: &str = "3.7.0";
/// Quorate's version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The allowance for a request's framing, as in etcd.
const REQUEST_OVERHEAD_BYTES: usize = 512 << 10;
/// The keepalive interval. The watchers of a client that disappears remain for at most this interval plus the keepalive
/// timeout.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(60);

/// The maximum time for which a starting member delays client connections while it cannot serve them.
const OPENS_WITHIN: Duration = Duration::from_secs(3);
const OPEN_POLL: Duration = Duration::from_millis(20);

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
    /// Whether the program runs as `etcd`. Tools such as kubeadm then use `/readyz` as a startup probe, and kill a
    /// member that keeps failing it, so slowness alone must not fail it.
    pub is_named_etcd: bool,
    pub compacts_automatically: bool,
    /// The flags that should be the same on all members, with their values.
    pub(crate) common_flags: Vec<(&'static str, String)>,
    pub(crate) protections: PortProtections,
    pub(crate) request_logs: RequestLogs,
    replay: request::logged_state::ReplayCache,
    #[cfg(feature = "spans")]
    spans: Option<Arc<monitoring::spans::SpanWriter>>,
}

impl Options {
    pub(crate) fn from_args(args: &Args, request_logs: RequestLogs) -> Result<Options> {
        Ok(Options {
            request_logs,
            replay: Arc::default(),
            #[cfg(feature = "spans")]
            spans: monitoring::spans::SpanWriter::start(&args.logging.tracing, &args.name)?.map(Arc::new),
            data_dir: args.data_dir.clone(),
            max_request_bytes: args.max_request_bytes,
            allowed_origins: args.cors.clone(),
            limits: Limits { txn_ops_max: args.max_txn_ops, may_replace_keys: true },
            election_timeout: Duration::from_millis(args.election_timeout),
            progress_notify_every: args.watch_progress_notify_interval,
            notify_socket: args.notify_socket.clone(),
            learners_max: args.max_learners,
            authenticator: Arc::new(Authenticator::new(&args.auth.settings())?),
            has_operator: args.has_operator(),
            is_named_etcd: args.is_named_etcd,
            compacts_automatically: args.compaction.retention()?.is_some(),
            common_flags: common_flags(args)?,
            protections: PortProtections::of(args),
        })
    }

    fn recorder(&self, handle: Handle, load: Arc<LoadService>) -> Arc<Recorder> {
        Arc::new(Recorder {
            handle,
            logs: self.request_logs.clone(),
            load,
            #[cfg(feature = "spans")]
            spans: self.spans.clone(),
        })
    }
}

/// Returns the flags that decide what clients may do, depending on which member leads or is called.
fn common_flags(args: &Args) -> Result<Vec<(&'static str, String)>> {
    let retention = match args.compaction.retention()? {
        Some(Retention::Time(time)) => format!("{}s", time.as_secs()),
        Some(Retention::Revisions(count)) => format!("{count} revisions"),
        None => "0".to_owned(),
    };
    Ok(vec![
        ("--auto-compaction-retention", retention),
        ("--max-learners", args.max_learners.to_string()),
        ("--max-request-bytes", args.max_request_bytes.to_string()),
        ("--max-txn-ops", args.max_txn_ops.to_string()),
        ("--quota-backend-bytes", args.quota_backend_bytes.to_string()),
    ])
}

/// The services that exchange messages with peers. For that reason they are created during the member's startup and
/// passed to the API.
#[derive(Debug)]
pub struct Services {
    pub leases: LeaseService,
    pub registers: Registers,
    pub holds: VoteHoldService,
    pub load: Arc<LoadService>,
}

/// Whether a learner may serve a call. A learner serves only calls that ask for its local state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ForLearner {
    Allowed,
    Refused,
}

fn is_learner(status: &NodeStatus) -> bool {
    status.raft.committed_config.config.learners.contains(&status.raft.id)
}

/// Serves until a listener fails, or until the member is stopping and the last client has disconnected.
pub(crate) async fn serve(
    handle: Handle,
    services: Services,
    options: Options,
    tls: Tls,
    listeners: Listeners,
) -> Result<()> {
    let shared = handle.shared.clone();
    let connections = listeners.connections;
    let wiring = Wiring::new(handle, services, options, tls.clone(), connections.clone());
    let Wiring { handle, options, monitoring, transactions, load, .. } = &wiring;
    let probing = tasks::spawn(health::probe(handle.clone(), monitoring.readiness.clone(), options.is_named_etcd));
    let (opener, accept_gate) = AcceptGate::closed();
    tasks::spawn(open(handle.clone(), options.clone(), opener));
    tasks::spawn(wiring.diagnostics.clone().run());
    tasks::spawn(cluster::ask_for_vote(handle.clone()));
    tasks::spawn(transactions.clone().coordinate());
    tasks::spawn(transactions.clone().resolve_in_doubt());
    // Base64 encodes three bytes as four.
    let json_bytes_max = options.max_request_bytes / 3 * 4 + REQUEST_OVERHEAD_BYTES;
    let gateway = Arc::new(GatewayOptions { json_bytes_max, allowed_origins: options.allowed_origins.clone() });
    let recorder = options.recorder(handle.clone(), load.clone());
    let client = wiring.client_routes(&Caller::Anonymous).add_service(wiring.admin_service(&Caller::Anonymous));
    let client = vec![client; listeners.client.len()];
    let admin = listeners.admin.iter().map(|socket| admin_port::routes(&wiring, socket, &listeners.client));
    let admin = admin.collect::<Result<Vec<_>, _>>()?;
    let metrics = vec![wiring.with_http(Routes::default()); listeners.metrics.len()];
    let budgets = |port| shared.memory.budgets(port).clone();
    let shares = ConnectionShares::new(connections.clients.clone(), budgets(PortKind::Client), CONNECTION_BYTES);
    let rebalancer = options.has_operator.then(|| ConnectionRebalancer::start(handle.clone(), shares.clone()));
    tasks::spawn(answer_after_removal(handle.clone(), waiting::copies_of(&listeners.client)?, tls.clone()));
    let (mut clients, mut others) = (Vec::new(), Vec::new());
    for (what, port, routes, group, sockets, slots) in [
        ("clients", PortKind::Client, client, &tls.client, listeners.client, &connections.clients),
        ("admin", PortKind::Admin, admin, &tls.admin, listeners.admin, &connections.admin),
        ("metrics", PortKind::Metrics, metrics, &tls.client, listeners.metrics, &connections.metrics),
    ] {
        for ((socket, mode), routes) in sockets.into_iter().zip(routes) {
            tracing::info!(address = %socket, tls = mode.name(), "serving {what}; {VERSION}, as etcd {ETCD_VERSION}");
            let shared = shared.clone();
            let is_for_clients = port == PortKind::Client;
            // Only calls on the client port are counted in the exported metrics.
            let calls = if is_for_clients { monitoring.calls.clone() } else { Arc::default() };
            let caller = if port == PortKind::Admin { Caller::System } else { Caller::Anonymous };
            let (gateway, recorder, port_call) =
                (gateway.clone(), recorder.clone(), Arc::new(wiring.call(&caller, ())));
            let kv = is_for_clients.then(|| wiring.kv_service(&Caller::Anonymous));
            let routes = Gated { routes, kv, calls, handle: handle.clone(), gateway, recorder, port, port_call };
            let accept_gate = if is_for_clients { accept_gate.clone() } else { AcceptGate::open() };
            let incoming = tls::incoming(
                socket,
                (group.clone(), mode),
                KEEPALIVE_EVERY,
                accept_gate,
                slots.clone(),
                budgets(port),
            );
            if is_for_clients {
                clients.push(tasks::spawn(serve_on(
                    incoming,
                    routes,
                    Some(shares.clone()),
                    rebalancer.clone(),
                    async move { shared.left().await },
                )));
            } else {
                others.push(tasks::spawn(serve_on(incoming, routes, None, None, std::future::pending())));
            }
        }
    }
    others.push(tasks::spawn(async move { Ok(probing.await?) }));
    tokio::select! {
        gone = try_join_all(clients.into_iter().map(|client| async { client.await? })) => gone.map(drop),
        (ended, _, _) = select_all(others) => ended?,
    }
}

/// Takes over the client port if the member leaves because it was removed. A member that stops closes the port instead.
async fn answer_after_removal(handle: Handle, sockets: Vec<(Listener, Mode)>, tls: Tls) {
    handle.shared.left().await;
    if handle.status().raft.is_removed {
        let _server = WaitingServer::after_removal(sockets, &tls);
        std::future::pending().await
    }
}

/// Starts accepting client connections once this member can serve them. Until then, clients with several endpoints use
/// other members instead of waiting for this member. After [`OPENS_WITHIN`], connections are accepted even if the
/// member cannot serve them, so that clients get an error.
async fn open(handle: Handle, options: Arc<Options>, accept_gate: tokio::sync::watch::Sender<bool>) {
    let serves = async {
        loop {
            let is_no_voter = health::why_no_voter(&handle.status()).is_some();
            if is_no_voter || handle.linearizable_overview().await.is_ok() {
                return;
            }
            tokio::time::sleep(OPEN_POLL).await;
        }
    };
    let mut serves = std::pin::pin!(futures::future::maybe_done(serves));
    tokio::select! { () = &mut serves => {}, () = tokio::time::sleep(OPENS_WITHIN) => {}, () = handle.shared.left() => {} }
    accept_gate.send_replace(true);
    if let Some(socket) = &options.notify_socket
        && let Err(error) = crate::system::notify::ready(socket)
    {
        tracing::warn!("cannot send the readiness notification to NOTIFY_SOCKET={socket}: {error}");
    }
    serves.await;
    if handle.status().raft.is_removed {
        return;
    }
    // Scripts and test frameworks written for etcd wait for this log message.
    tracing::info!("ready to serve client requests");
    // A learner has no readiness probe. It catches up now, so that it can serve local reads if it loses its leader
    // later.
    while let Some(read) = handle.read_needed_after_start().filter(|_| is_learner(&handle.status())) {
        if handle.overview_at(read).await.is_err() {
            tokio::time::sleep(OPEN_POLL).await;
        }
    }
}
