//! Finds the writable server among the hosts of `database.url`, and connects to it as libpq would.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::net::lookup_host;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::config::AdapterConfig;
use crate::url::TlsMode;

/// The default time limit for the handshake with one address. It applies only if there are other addresses to try.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const ONLY_ADDRESS_TIMEOUT: Duration = Duration::from_secs(9);
const DEFAULT_PORT: u16 = 5432;

/// One address of one host. A Unix socket has no IP address.
#[derive(Clone, PartialEq, Eq, Debug)]
struct ServerAddress {
    host: Host,
    port: u16,
    ip: Option<IpAddr>,
}

impl std::fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.host {
            Host::Tcp(name) => write!(f, "{name} port {}", self.port),
            Host::Unix(directory) => write!(f, "{} port {}", directory.display(), self.port),
        }
    }
}

/// Dropping a connection closes its socket, which rolls back a transaction that is not prepared.
pub struct ServerConnection {
    pub client: Client,
    driver: AbortHandle,
}

impl Drop for ServerConnection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

pub struct Connector {
    config: Arc<AdapterConfig>,
    /// The address of the last successful connection. It is tried first, so that an unresponsive host delays only the
    /// first connection.
    last_used: Mutex<Option<ServerAddress>>,
    generation: AtomicU64,
}

impl Connector {
    pub fn new(config: &Arc<AdapterConfig>) -> Arc<Connector> {
        Arc::new(Connector { config: config.clone(), last_used: Mutex::default(), generation: AtomicU64::new(0) })
    }

    /// Returns a counter that `retire_connections` increments. A connection that was opened at an earlier value must
    /// not be reused.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Prevents the reuse of all existing connections. Call this when their server has stopped responding.
    pub fn retire_connections(&self) {
        self.generation.fetch_add(1, Ordering::Relaxed);
    }

    /// Tries each address in turn, under its own time limit.
    pub async fn connect(&self) -> Result<ServerConnection> {
        let database = &self.config.database;
        let (mode, tls) = (database.tls_mode(), crate::tls::connector(database)?);
        let password = database.password_file.as_deref().map(crate::text::read).transpose()?;
        let last_used = self.last_used.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let configured_limit = database.url.parameters.get_connect_timeout().copied();
        let (mut hosts, mut failures) = (hosts(&database.url.parameters), Vec::new());
        hosts.sort_by_key(|one| last_used.as_ref().is_none_or(|last| (&last.host, last.port) != (&one.host, one.port)));
        let limit = |addresses: usize| {
            let is_only = hosts.len() == 1 && addresses == 1;
            configured_limit.unwrap_or(if is_only { ONLY_ADDRESS_TIMEOUT } else { CONNECT_TIMEOUT })
        };
        for host in &hosts {
            let mut addresses = within(limit(1), resolve(host)).await.unwrap_or_else(|error| {
                failures.push(format!("{host}: {error:#}"));
                Vec::new()
            });
            addresses.sort_by_key(|address| Some(address) != last_used.as_ref());
            for address in &addresses {
                let mut parameters = for_address(&database.url.parameters, address);
                if let Some(password) = &password {
                    parameters.password(password.trim_end_matches('\n'));
                }
                // libpq never uses TLS on a Unix socket.
                let mode = if address.ip.is_some() { mode } else { TlsMode::Disable };
                match within(limit(addresses.len()), handshake(parameters, mode, &tls)).await {
                    Ok(connection) => {
                        *self.last_used.lock().unwrap_or_else(PoisonError::into_inner) = Some(address.clone());
                        return Ok(connection);
                    }
                    Err(error) => failures.push(format!("{address}: {error:#}")),
                }
            }
        }
        failures.dedup();
        bail!("cannot connect to database.url: {}", failures.join("; "))
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(limit, work).await.ok().with_context(|| format!("no response within {limit:?}"))?
}

/// Returns the hosts in their configured order. `ip` is set only for hosts with a `hostaddr`.
fn hosts(parameters: &Config) -> Vec<ServerAddress> {
    let (names, ips, ports) = (parameters.get_hosts(), parameters.get_hostaddrs(), parameters.get_ports());
    let host = |at: usize| {
        let ip = ips.get(at).copied();
        let host = names.get(at).cloned().or_else(|| ip.map(|ip| Host::Tcp(ip.to_string())))?;
        Some(ServerAddress { host, port: ports.get(at).or(ports.first()).copied().unwrap_or(DEFAULT_PORT), ip })
    };
    (0..).map_while(host).collect()
}

async fn resolve(server: &ServerAddress) -> Result<Vec<ServerAddress>> {
    let (Host::Tcp(name), None) = (&server.host, server.ip) else { return Ok(vec![server.clone()]) };
    let found = lookup_host((name.as_str(), server.port)).await?;
    Ok(found.map(|address| ServerAddress { ip: Some(address.ip()), ..server.clone() }).collect())
}

/// Returns a copy of `all` that has `address` as its only host. The parameters are copied because a `Config` has no way
/// to remove hosts.
fn for_address(all: &Config, address: &ServerAddress) -> Config {
    let mut one = Config::new();
    match &address.host {
        Host::Tcp(name) => one.host(name),
        Host::Unix(directory) => one.host_path(directory),
    };
    one.port(address.port)
        .target_session_attrs(TargetSessionAttrs::ReadWrite)
        .application_name(all.get_application_name().unwrap_or("quorate-postgres"))
        .ssl_negotiation(all.get_ssl_negotiation())
        .channel_binding(all.get_channel_binding())
        .keepalives(all.get_keepalives())
        .keepalives_idle(all.get_keepalives_idle());
    address.ip.map(|ip| one.hostaddr(ip));
    all.get_user().map(|user| one.user(user));
    all.get_password().map(|password| one.password(password));
    all.get_dbname().map(|name| one.dbname(name));
    all.get_options().map(|options| one.options(options));
    all.get_tcp_user_timeout().map(|limit| one.tcp_user_timeout(*limit));
    all.get_keepalives_interval().map(|interval| one.keepalives_interval(interval));
    all.get_keepalives_retries().map(|retries| one.keepalives_retries(retries));
    one
}

/// Connects to one server. If the attempt fails, the TLS mode `allow` retries with TLS, and the mode `prefer` retries
/// without TLS.
async fn handshake(mut parameters: Config, mode: TlsMode, tls: &MakeRustlsConnect) -> Result<ServerConnection> {
    let attempts: &[SslMode] = match mode {
        TlsMode::Disable => &[SslMode::Disable],
        TlsMode::Allow => &[SslMode::Disable, SslMode::Prefer],
        TlsMode::Prefer => &[SslMode::Prefer, SslMode::Disable],
        TlsMode::Require | TlsMode::VerifyCa | TlsMode::VerifyFull => &[SslMode::Require],
    };
    let mut failures = Vec::new();
    for attempt in attempts {
        match parameters.ssl_mode(*attempt).connect(tls.clone()).await {
            Ok((client, connection)) => {
                return Ok(ServerConnection { client, driver: tokio::spawn(connection).abort_handle() });
            }
            Err(error) => failures.push(format!("{:#}", anyhow::Error::new(error))),
        }
    }
    failures.dedup();
    bail!("{}", failures.join(", then "))
}
