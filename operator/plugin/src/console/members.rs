//! Connects to the members of one cluster through port-forwards, with the port and certificate that
//! `kubectl quorate ctl` would use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use kube::Api;
use quorate_api::names;
use quorate_client::{ClientConfig, Pem};
use quorate_console::{MemberRequest, MemberResponse};
use quorate_ctl::console::MemberConnections;

use crate::connect::{Connection, causes};
use crate::forward::{ForwardFailure, forward};
use crate::port::MemberPort;

/// How long the port and certificate are cached. They must be read again because the TLS and authentication settings
/// can change while the console runs.
const ACCESS_LIFETIME: Duration = Duration::from_secs(15);

pub(super) struct ClusterMembers {
    /// A connection whose namespace is the cluster's namespace.
    pub connection: Connection,
    pub cluster: String,
    state: Mutex<ForwardState>,
    connections: MemberConnections,
}

#[derive(Default)]
struct ForwardState {
    /// The members in the latest status. The console's page may query only these members.
    names: BTreeSet<String>,
    access: Option<Result<PortAccess, String>>,
    access_read_at: Option<Instant>,
    /// The open port-forwards, by member name and port.
    forwards: BTreeMap<(String, u16), (SocketAddr, ForwardFailure)>,
}

#[derive(Clone)]
struct PortAccess {
    port: u16,
    scheme: &'static str,
    config: ClientConfig,
}

impl ClusterMembers {
    pub fn new(connection: Connection, cluster: String) -> ClusterMembers {
        ClusterMembers { connection, cluster, state: Mutex::default(), connections: MemberConnections::default() }
    }

    pub fn set_names(&self, names: BTreeSet<String>) {
        self.state().names = names;
    }

    pub async fn send(&self, member: &str, request: MemberRequest) -> Result<MemberResponse, String> {
        if !self.state().names.contains(member) {
            return Err(format!("{} has no member {member}", self.cluster));
        }
        let PortAccess { port, scheme, config } = self.access().await?;
        let (address, failure) = self.forward_to(member, port).await.map_err(|error| causes(error.as_ref()))?;
        let sent = self.connections.send(&format!("{scheme}://{address}"), &config, request).await;
        // If the port-forward was refused, report that error. It is more informative than the resulting closed
        // connection.
        let refusal = failure.take();
        sent.map_err(|error| refusal.unwrap_or(error))
    }

    fn state(&self) -> MutexGuard<'_, ForwardState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the port and certificate to use. When the cached values have expired, one request refreshes them while
    /// other requests keep using them. If the refresh fails, the cached values stay in use, because established
    /// port-forwards can keep working during an outage of the API server.
    async fn access(&self) -> Result<PortAccess, String> {
        {
            let mut state = self.state();
            let is_recent = state.access_read_at.is_some_and(|at| at.elapsed() < ACCESS_LIFETIME);
            match &state.access {
                Some(access) if is_recent => return access.clone(),
                _ => state.access_read_at = Some(Instant::now()),
            }
        }
        let read = self.read_access().await.map_err(|error| causes(error.as_ref()));
        let mut state = self.state();
        let access = read.or_else(|error| state.access.take().and_then(Result::ok).ok_or(error));
        state.access.insert(access).clone()
    }

    async fn read_access(&self) -> Result<PortAccess> {
        let port = MemberPort::privileged(&self.connection.found(&self.cluster).await?);
        let mut secret = if port.uses_tls { port.certificate(&self.connection).await? } else { BTreeMap::new() };
        let [ca, cert, key] = ["ca.crt", "tls.crt", "tls.key"].map(|key| Some(Pem::Bytes(secret.remove(key)?.0)));
        let config = ClientConfig { ca, cert, key, ..ClientConfig::default() };
        Ok(PortAccess { port: port.number, scheme: if port.uses_tls { "https" } else { "http" }, config })
    }

    async fn forward_to(&self, member: &str, port: u16) -> Result<(SocketAddr, ForwardFailure)> {
        let key = (member.to_owned(), port);
        let known = self.state().forwards.get(&key).cloned();
        if let Some(known) = known {
            return Ok(known);
        }
        let pods = Api::namespaced(self.connection.client.clone(), &self.connection.namespace);
        let failure = ForwardFailure::default();
        let address = forward(pods, names::pod(member), port, failure.clone()).await?;
        Ok(self.state().forwards.entry(key).or_insert((address, failure)).clone())
    }
}
