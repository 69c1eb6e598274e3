//! Finds the other clusters that take part in transactions, with their endpoints and CAs.
//!
//! Both clusters must be configured for each other. A participant with a transaction in doubt asks the coordinator for
//! the outcome, so each cluster must be able to reach the other. Otherwise, keys could stay locked indefinitely.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::transactions::PARTICIPANTS_MAX;
use quorate_api::{ConditionReason, ConsistentCluster, TlsMode, names};

use crate::model::intent::{
    CertificateSource, ClusterIdentity, ClusterKey, ParticipantSettings, TransactionsIntent, ValidatedCluster,
};
use crate::model::member::TlsModes;
use crate::model::member_report::MemberReport;
use crate::model::observation::{ClusterAccess, Observation, OtherCluster};

/// The prefixes of the participants' settings. See docs/reference/settings.md.
pub(crate) const PARTICIPANT: &str = "participant/";
pub(crate) const PARTICIPANT_TLS: &str = "participant-tls/";
/// When a backup is restored into a new cluster, each participant's setting is renamed to use this prefix, which marks
/// the participant as unconfirmed. To confirm the participant, write the setting again under its original name.
pub(crate) const UNCONFIRMED: &str = "unconfirmed-participant/";
const CLIENT_PORT: u16 = 2379;
/// The maximum number of participants in the status.
const FOUND_MAX: usize = 2 * PARTICIPANTS_MAX;

impl OtherCluster {
    /// Reads `spec.transactions` of another cluster, even if the rest of its spec is invalid.
    pub fn of(cluster: &ConsistentCluster, access: Option<ClusterAccess>) -> OtherCluster {
        let identity = ClusterIdentity::of(cluster);
        OtherCluster {
            key: key_of(&identity),
            transactions: TransactionsIntent::of(&identity, &cluster.spec.transactions, &mut Vec::new()),
            lineage: identity.lineage,
            is_leaving: cluster.metadata.deletion_timestamp.is_some(),
            access,
        }
    }
}

impl ClusterAccess {
    /// Builds the connection details of a cluster. `cas` holds the CA certificates that the operator manages for the
    /// cluster. Returns `None` if the CAs are needed but not loaded yet.
    pub fn of(cluster: &ValidatedCluster, cas: Option<String>) -> Option<ClusterAccess> {
        let modes = TlsModes { client: cluster.tls.client.mode, peer: cluster.tls.peer.mode };
        let sources = [&cluster.tls.client.source, &cluster.tls.peer.source];
        let is_by_operator = sources.into_iter().all(|source| *source == CertificateSource::Operator);
        let is_known = !is_by_operator || modes.admin() == TlsMode::Disabled || cas.is_some();
        is_known.then(|| ClusterAccess { modes, cas: cas.filter(|_| is_by_operator) })
    }

    fn has_certificates(&self) -> bool {
        self.modes.peer != TlsMode::Disabled && self.cas.is_some()
    }
}

/// A requested participant, and whether it is usable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundParticipant {
    pub name: String,
    pub standing: Standing,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    Ready(ParticipantSettings),
    /// The operator has not reconciled the participant since the operator started, so the existing settings are kept.
    NotSeenYet,
    /// The participant is not usable. The message includes the remedy.
    Lacks(ConditionReason, String),
}

impl TransactionsIntent {
    /// Whether the cluster `own`, which has these transaction settings, accepts transactions with the cluster `other`,
    /// whose settings are `others`.
    fn wants(&self, own: &ClusterKey, other: &ClusterKey, others: &TransactionsIntent) -> bool {
        self.clusters.contains(other)
            || (self.allowed_namespaces.contains(&other.namespace)
                && other.namespace != own.namespace
                && others.clusters.contains(own))
    }
}

fn key_of(identity: &ClusterIdentity) -> ClusterKey {
    ClusterKey { namespace: identity.namespace.clone(), name: identity.name.clone() }
}

/// All participants of this cluster, by name, excluding the cluster itself.
pub(crate) fn participants(cluster: &ValidatedCluster, observed: &Observation) -> Vec<FoundParticipant> {
    let Some(neighbours) = &observed.neighbours else { return Vec::new() };
    let (own, intent) = (key_of(&cluster.identity), &cluster.transactions);
    let wants = |other: &&OtherCluster| other.key != own && intent.wants(&own, &other.key, &other.transactions);
    let by_name = neighbours.others.iter().filter(wants).map(|other| other.key.clone());
    let keys: BTreeSet<ClusterKey> = by_name.chain(intent.clusters.iter().cloned()).collect();
    let found = keys.into_iter().map(|key| {
        let other = neighbours.others.iter().find(|other| other.key == key);
        let standing = match other {
            Some(other) => standing(cluster, &own, neighbours.own.as_ref(), other),
            None => Standing::Lacks(
                ConditionReason::ParticipantMissing,
                format!("there is no ConsistentCluster {key}, or this operator does not watch its namespace; create it, or remove it \
                     from spec.transactions.participants"),
            ),
        };
        FoundParticipant { name: key.seen_from(&own.namespace), standing }
    });
    let external = intent
        .external
        .iter()
        .map(|(name, settings)| FoundParticipant { name: name.clone(), standing: Standing::Ready(settings.clone()) });
    let mut all: Vec<_> = found.chain(external).collect();
    // Sort the clusters that are admitted through `allowedNamespaces` last, so that they cannot displace explicitly
    // named participants.
    let is_let_in = |one: &FoundParticipant| {
        let named = intent.clusters.iter().any(|key| key.seen_from(&own.namespace) == one.name);
        !named && !intent.external.contains_key(&one.name)
    };
    all.sort_by(|a, b| (is_let_in(a), &a.name).cmp(&(is_let_in(b), &b.name)));
    all.truncate(FOUND_MAX);
    for beyond in all.iter_mut().skip(PARTICIPANTS_MAX) {
        let why = format!("only {PARTICIPANTS_MAX} clusters can take part; name fewer, or allow fewer namespaces");
        beyond.standing = Standing::Lacks(ConditionReason::TooManyParticipants, why);
    }
    all
}

fn standing(
    cluster: &ValidatedCluster,
    own: &ClusterKey,
    own_access: Option<&ClusterAccess>,
    other: &OtherCluster,
) -> Standing {
    let key = &other.key;
    if other.is_leaving {
        let why = format!("{key} is being deleted; remove it from spec.transactions.participants");
        return Standing::Lacks(ConditionReason::ParticipantMissing, why);
    }
    if !other.transactions.wants(key, own, &cluster.transactions) {
        return if key.namespace == own.namespace {
            let why = format!("{key} does not name {own}; add it to spec.transactions.participants there");
            Standing::Lacks(ConditionReason::NotMutual, why)
        } else {
            let why = format!(
                "{key} does not allow clusters of namespace {0}; its owner can add {0} to spec.transactions.allowedNamespaces there",
                own.namespace
            );
            Standing::Lacks(ConditionReason::NotAllowed, why)
        };
    }
    let (Some(here), Some(there)) = (own_access, &other.access) else { return Standing::NotSeenYet };
    // Each of the two clusters must be able to reach the other.
    match (protocol((own, here), (key, there)), protocol((key, there), (own, here))) {
        (Ok(there_to), Ok(back)) => {
            let cas = there.cas.as_ref().filter(|_| [there_to, back] != [UrlSchemes::Plain; 2]);
            Standing::Ready(settings_for(key, &other.lineage, there_to, cas))
        }
        (Err(why), _) | (_, Err(why)) => Standing::Lacks(ConditionReason::NoCertificates, why),
    }
}

/// The protocol that one cluster uses to reach another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum UrlSchemes {
    Plain,
    /// During a change of TLS mode, some members accept only HTTP and others only HTTPS.
    Either,
    Secure,
}

impl UrlSchemes {
    /// The URL schemes, in the order in which they are tried.
    fn schemes(self) -> &'static [&'static str] {
        match self {
            UrlSchemes::Plain => &["http"],
            UrlSchemes::Either => &["https", "http"],
            UrlSchemes::Secure => &["https"],
        }
    }
}

/// Returns the URL schemes with which members of `from` can reach members of `to`, or the reason why they cannot reach
/// them.
fn protocol(
    (from, here): (&ClusterKey, &ClusterAccess),
    (to, there): (&ClusterKey, &ClusterAccess),
) -> Result<UrlSchemes, String> {
    let both = here.has_certificates() && there.cas.is_some();
    match there.modes.client {
        TlsMode::Disabled => Ok(UrlSchemes::Plain),
        TlsMode::Preferred => Ok(if both { UrlSchemes::Either } else { UrlSchemes::Plain }),
        TlsMode::Required if both => Ok(UrlSchemes::Secure),
        TlsMode::Required if there.cas.is_none() => Err(format!(
            "{to} requires TLS with certificates that the operator does not issue; use operatorIssued in that cluster's spec.tls"
        )),
        TlsMode::Required => Err(format!(
            "{to} requires TLS, and members of {from} have no certificate by the operator; set spec.tls.peer of {from} to mode Required with \
             operatorIssued"
        )),
    }
}

fn settings_for(key: &ClusterKey, uid: &str, protocol: UrlSchemes, cas: Option<&String>) -> ParticipantSettings {
    // List the leader Service first, because the request must be handled by the leader in any case. The client Service
    // is the fallback.
    let services = [names::leader_service(&key.name), names::client_service(&key.name)];
    let url = |service: &String, scheme: &str| format!("{scheme}://{service}.{}.svc:{CLIENT_PORT}", key.namespace);
    let urls = services.iter().flat_map(|service| protocol.schemes().iter().map(move |scheme| url(service, scheme)));
    let urls = urls.collect::<Vec<_>>().join(",");
    ParticipantSettings { urls, certificates: cas.map(|pem| format!("{uid} {pem}")) }
}

/// The participant that a setting describes, if any.
pub(crate) fn participant_of(setting: &str) -> Option<&str> {
    [PARTICIPANT, PARTICIPANT_TLS].iter().find_map(|prefix| setting.strip_prefix(prefix))
}

/// Whether the operator manages the participant settings. It does if `spec.transactions` is set, or if the operator
/// wrote the existing settings. Manually created settings of a cluster without `spec.transactions` are left unchanged.
/// The operator recognizes its own settings because they list this cluster as a participant, with the URL of its leader
/// Service.
pub(crate) fn are_kept(cluster: &ValidatedCluster, applied: &BTreeMap<String, String>) -> bool {
    let own = key_of(&cluster.identity);
    let service = format!("{}.{}.svc", names::leader_service(&own.name), own.namespace);
    let is_own = |urls: &String| urls.contains(&service);
    !cluster.transactions.is_empty() || applied.get(&format!("{PARTICIPANT}{}", own.name)).is_some_and(is_own)
}

/// Returns the desired settings of all participants, given the current settings in `applied`. The `awaited`
/// participants keep their current settings, because unfinished transactions need them.
pub(crate) fn settings(
    cluster: &ValidatedCluster,
    observed: &Observation,
    applied: &BTreeMap<String, String>,
    awaited: &BTreeSet<String>,
) -> BTreeMap<String, String> {
    let (found, own) = (participants(cluster, observed), key_of(&cluster.identity));
    let here = observed.neighbours.as_ref().and_then(|neighbours| neighbours.own.as_ref());
    let stays = |name: &str| {
        let is_unseen = |one: &FoundParticipant| one.name == name && one.standing == Standing::NotSeenYet;
        let is_known = observed.neighbours.is_some() && (here.is_some() || name != own.name);
        !is_known || awaited.contains(name) || found.iter().any(is_unseen)
    };
    let kept = applied.iter().filter(|(setting, _)| participant_of(setting).is_some_and(stays));
    let mut all: BTreeMap<String, String> = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    let ready = found.into_iter().filter_map(|one| match one.standing {
        Standing::Ready(settings) => Some((one.name, settings)),
        Standing::NotSeenYet | Standing::Lacks(..) => None,
    });
    for (name, settings) in ready {
        put(&mut all, &name, settings);
    }
    // A cluster that has participants is also listed as its own participant. It connects to itself in the same way as
    // to other clusters.
    if let Some(here) = here.filter(|_| !all.is_empty())
        && let Ok(protocol) = protocol((&own, here), (&own, here))
    {
        let cas = here.cas.as_ref().filter(|_| protocol != UrlSchemes::Plain);
        put(&mut all, &own.name, settings_for(&own, &cluster.identity.lineage, protocol, cas));
    }
    all
}

fn participant_hash(name: &str, urls: &str) -> String {
    format!("{:016x}", names::seed(&format!("{name}={urls}")))
}

/// The names and URLs of the participants in the settings that have this prefix.
fn with_prefix<'a>(
    settings: &'a BTreeMap<String, String>,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    settings.iter().filter_map(move |(setting, urls)| Some((setting.strip_prefix(prefix)?, urls.as_str())))
}

/// The value of `status.participantHashes`.
pub(crate) fn participant_hashes(settings: &BTreeMap<String, String>) -> Vec<String> {
    with_prefix(settings, PARTICIPANT).map(|(name, urls)| participant_hash(name, urls)).collect()
}

/// A transaction participant whose settings were restored from a backup. The cluster does not write to this participant
/// until the participant is confirmed.
pub(crate) struct UnconfirmedParticipant<'a> {
    pub name: &'a str,
    pub urls: &'a str,
    /// Whether the cluster was using this participant, with the same URLs, at the time when the operator rebuilt the
    /// cluster. This is always false for a participant that was inherited from another cluster's backup, even if the
    /// cluster is rebuilt later.
    pub was_in_use: bool,
}

pub(crate) fn unconfirmed<'a>(identity: &ClusterIdentity, report: &'a MemberReport) -> Vec<UnconfirmedParticipant<'a>> {
    let found = report.settings.iter().flat_map(|settings| with_prefix(settings, UNCONFIRMED));
    let participant = |(name, urls): (&'a str, &'a str)| {
        let is_known = identity.participant_hashes.contains(&participant_hash(name, urls));
        UnconfirmedParticipant { name, urls, was_in_use: is_known && report.has_initial_data() }
    };
    found.map(participant).collect()
}

/// The CAs that verify the members of other clusters, in PEM, by cluster UID.
pub fn cas_by_cluster(settings: &BTreeMap<String, String>) -> Vec<(String, String)> {
    let known = settings.iter().filter(|(name, _)| name.starts_with(PARTICIPANT_TLS));
    known.filter_map(|(_, value)| value.split_once(' ')).map(|(uid, pem)| (uid.to_owned(), pem.to_owned())).collect()
}

fn put(all: &mut BTreeMap<String, String>, name: &str, settings: ParticipantSettings) {
    let ParticipantSettings { urls, certificates } = settings;
    all.insert(format!("{PARTICIPANT}{name}"), urls);
    let setting = format!("{PARTICIPANT_TLS}{name}");
    match certificates {
        Some(certificates) => drop(all.insert(setting, certificates)),
        None => drop(all.remove(&setting)),
    }
}

impl ClusterKey {
    /// The participant name by which transactions in `namespace` refer to this cluster.
    fn seen_from(&self, namespace: &str) -> String {
        if self.namespace == namespace { self.name.clone() } else { format!("{}.{}", self.name, self.namespace) }
    }
}
