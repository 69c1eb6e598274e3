//! CAs and permissions of transaction participants in other clusters.
//!
//! The CAs of a participant cluster authenticate only the members of that cluster, and those members may call only the
//! `Participant` service. These CAs must never be consulted on the peer or admin port.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::{Arc, Weak};

use anyhow::{Context, Result, ensure};
use arc_swap::ArcSwap;
use bytes::Bytes;
use quorate_trust::{ClientVerifier, TrustStore, normalize_pem};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::expiry::{self, CertificateDates, CertificateUse};
use super::protocols::TlsProtocols;
use super::roles::{Called, Role, Rule};
use super::{ListenerGroup, Stream};

/// The maximum number of CAs per participant cluster. Several CAs are allowed so that a CA can be rotated.
const CAS_MAX: usize = 8;
const CLUSTER_BYTES_MAX: usize = 253;
/// The only service that a member of another cluster may call.
const SERVICE: &str = "/quorate.v1.Participant/";

/// The identity and rights of the caller on a connection.
#[derive(Clone, Debug)]
pub(crate) enum CallRights {
    All,
    /// A caller with the same rights as `All`, identified by the common name of its verified certificate.
    Named(Bytes),
    /// A member of another cluster, identified by that cluster's participant name. The caller loses its rights when the
    /// participant is removed from the settings.
    Participant(Weak<str>),
}

impl CallRights {
    pub fn may_call(&self, path: &str) -> bool {
        match self {
            CallRights::All | CallRights::Named(_) => true,
            CallRights::Participant(stands) => stands.strong_count() > 0 && path.starts_with(SERVICE),
        }
    }
}

/// Another cluster, as the setting `participant-tls/NAME` describes it.
struct Participant {
    /// The role that the certificates of the other cluster's members must have.
    members: Rule,
    callers: ClientVerifier,
    called: Arc<Called>,
    dates: Vec<CertificateDates>,
    /// The participant's name. Each connection holds a weak reference to this value. A connection therefore keeps its
    /// rights when the participant's CAs are rotated, and loses them when the participant is removed.
    stands: Arc<str>,
}

impl Participant {
    /// Parses `CLUSTER PEM`: the other cluster's `--tls-cluster` name, followed by its CA certificates.
    fn parse(name: &str, text: &str) -> Result<Participant> {
        let (cluster, pem) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        ensure!(
            (1..=CLUSTER_BYTES_MAX).contains(&cluster.len()) && !cluster.starts_with('-') && !cluster.contains('/'),
            "the value must start with the other cluster's --tls-cluster name"
        );
        let cas: Result<Vec<CertificateDer<'static>>, _> =
            CertificateDer::pem_slice_iter(&normalize_pem(pem.as_bytes())).collect();
        let cas = cas.context("the text after the cluster name is not valid PEM")?;
        ensure!(
            (1..=CAS_MAX).contains(&cas.len()),
            "found {} CA certificates after the cluster name: give 1 to {CAS_MAX}, in PEM format",
            cas.len()
        );
        let source = format!("the setting participant-tls/{name}");
        let dates = expiry::of_bundle(&cas, &source, CertificateUse::Optional, super::unix_seconds());
        let trusted = TrustStore::new(cas).context("invalid CA certificate")?;
        let rule =
            |role| Rule { role, cluster: Some(cluster.to_owned()), common_names: Vec::new(), participants: None };
        Ok(Participant {
            members: rule(Role::Peer),
            callers: ClientVerifier::new(trusted.clone()),
            called: Arc::new(Called::new(trusted, rule(Role::Server))),
            dates,
            stands: name.into(),
        })
    }

    fn vouches_for(&self, leaf: &CertificateDer<'_>, chain: &[CertificateDer<'_>], now: UnixTime) -> bool {
        self.callers.verify_client_cert(leaf, chain, now).is_ok() && self.members.check_certificate(leaf).is_ok()
    }
}

/// Validates the value of a `participant-tls/NAME` setting.
///
/// # Errors
/// Fails if the cluster name or the CA certificates are invalid.
pub(crate) fn check_participant(text: &str) -> Result<(), String> {
    Participant::parse("", text).map(drop).map_err(|error| format!("{error:#}"))
}

/// The current settings, raw and parsed, by participant name.
#[derive(Default)]
struct KnownParticipants {
    texts: BTreeMap<String, String>,
    by_name: BTreeMap<String, Participant>,
}

/// All participant clusters that are configured with TLS.
#[derive(Default)]
pub(crate) struct Participants(ArcSwap<KnownParticipants>);

impl fmt::Debug for Participants {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.load().by_name.keys()).finish()
    }
}

impl Participants {
    /// Applies the current settings. A value that cannot be parsed grants no access. Such a value was presumably
    /// written by a newer release.
    pub fn set<'a>(&self, settings: impl Iterator<Item = (&'a str, &'a str)>) {
        let texts: BTreeMap<String, String> = settings.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
        let known = self.0.load();
        if known.texts == texts {
            return;
        }
        let read = |(name, text): (&String, &String)| {
            let read =
                Participant::parse(name, text).inspect_err(|error| tracing::warn!(name, "participant-tls: {error:#}"));
            let mut participant = read.ok()?;
            let before = known.by_name.get(name);
            if let Some(before) = before.filter(|before| before.members.cluster == participant.members.cluster) {
                participant.stands = before.stands.clone();
            }
            Some((name.clone(), participant))
        };
        let by_name = texts.iter().filter_map(read).collect();
        self.0.store(Arc::new(KnownParticipants { texts, by_name }));
    }

    /// Returns participant rights if the certificate belongs to a member of a participant cluster.
    pub fn caller(&self, leaf: &CertificateDer<'_>, chain: &[CertificateDer<'_>], now: UnixTime) -> Option<CallRights> {
        let all = self.0.load();
        let found = all.by_name.values().find(|participant| participant.vouches_for(leaf, chain, now))?;
        Some(CallRights::Participant(Arc::downgrade(&found.stands)))
    }

    /// The participants' CAs whose expiry matters at `now`.
    pub(super) fn dates(&self, now: i64) -> Vec<CertificateDates> {
        let known = self.0.load();
        known.by_name.values().flat_map(|one| &one.dates).filter(|one| now <= one.matters_until).cloned().collect()
    }

    /// Whether the participant `name` has TLS settings.
    pub fn knows(&self, name: &str) -> bool {
        self.0.load().by_name.contains_key(name)
    }

    /// Performs a handshake with a member of the participant `name`, presenting this member's peer certificate.
    pub async fn secured(&self, name: &str, own: &ListenerGroup, stream: TcpStream, host: &str) -> io::Result<Stream> {
        let servers = self.0.load().by_name.get(name).map(|participant| participant.called.clone());
        let servers = servers.ok_or_else(|| {
            io::Error::other("the other cluster is no longer configured as a transaction participant")
        })?;
        secured(servers, own, stream, host).await
    }
}

async fn secured(servers: Arc<Called>, own: &ListenerGroup, stream: TcpStream, host: &str) -> io::Result<Stream> {
    let protocols = TlsProtocols::newest(true);
    let mut config = ClientConfig::builder_with_provider(protocols.provider.clone())
        .with_protocol_versions(protocols.versions)
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(servers)
        .with_no_client_auth();
    if let Some(own) = own.loaded().ok().and_then(|loaded| loaded.client.clone()) {
        config.client_auth_cert_resolver = own.client_auth_cert_resolver.clone();
    }
    config.resumption = Resumption::disabled();
    config.alpn_protocols = protocols.alpn.iter().map(|protocol| protocol.to_vec()).collect();
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
    Stream::secured(TlsConnector::from(Arc::new(config)).connect(name, stream).await?.into(), None)
}
