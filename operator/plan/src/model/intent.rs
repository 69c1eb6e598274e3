//! What the user wants, parsed once. A `ValidatedCluster` is the proof that the spec makes sense; nothing later looks at the spec.
//!
//! Schema and CEL have refused most mistakes already, but objects outlive rules, and local mode has no API server: whatever is
//! wrong is refused here as a whole, with field, value and remedy, and without effect.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_api::user::ClusterAuthentication;
use quorate_api::{
    Approval, BackupLocation, ChangePolicy, ClientService, ConsistentCluster, DataOrigin, FailureDomainKey,
    ImagePullPolicy, IssuerRef, Metadata, NetworkPeer, NetworkPolicyMode, Options, PodAntiAffinity,
    PodDisruptionBudget, PodTemplate, PrivateKeyAlgorithm, ReclaimPolicy, Requests, ResourceAmounts, StoredIdentity,
    TlsMode, names, units,
};

use super::defaults::Defaults;
use super::inventory::ObjectGroup;

/// What is to be done about one ConsistentCluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "there is one per pass, and it is passed by reference")]
pub enum Intent {
    Run(ValidatedCluster),
    /// A deletion timestamp is set. It ends without a quorum, while paused, and whatever the spec says.
    Delete(DeletionPolicy),
    /// The spec is refused as a whole.
    Refused(RefusedSpec),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletionPolicy {
    pub identity: ClusterIdentity,
    pub volumes: ReclaimPolicy,
    /// When the deletion was asked for, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The resource has the finalizer of `--cascade=orphan`.
    pub is_orphaning: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedSpec {
    pub identity: ClusterIdentity,
    /// One sentence per field: name, value, remedy. Never empty.
    pub problems: Vec<String>,
    /// What members' certificates are kept by meanwhile, where that much of the spec makes sense: they end whatever the rest says.
    pub certified: Option<Box<ValidatedCluster>>,
}

/// Which ConsistentCluster this is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterIdentity {
    pub name: String,
    pub namespace: String,
    /// UID of the resource, for owner references and preconditions.
    pub uid: String,
    pub generation: i64,
    /// This field and the following ones are those of [`StoredIdentity`].
    pub lineage: String,
    pub incarnation: u64,
    pub origin: DataOrigin,
    pub recovery: Option<String>,
}

impl ClusterIdentity {
    /// The identity of a cluster that was never adopted or recovered.
    pub fn new(name: &str, namespace: &str, uid: &str, generation: i64) -> ClusterIdentity {
        ClusterIdentity {
            name: name.to_owned(),
            namespace: namespace.to_owned(),
            uid: uid.to_owned(),
            generation,
            lineage: uid.to_owned(),
            incarnation: names::FIRST_INCARNATION,
            origin: DataOrigin::Spec,
            recovery: None,
        }
    }

    pub fn of(cluster: &ConsistentCluster) -> ClusterIdentity {
        let StoredIdentity { resource: uid, lineage, incarnation, origin, recovery } = StoredIdentity::of(cluster);
        let meta = &cluster.metadata;
        ClusterIdentity {
            name: meta.name.clone().unwrap_or_default(),
            namespace: meta.namespace.clone().unwrap_or_else(|| "default".to_owned()),
            uid,
            generation: meta.generation.unwrap_or_default(),
            lineage,
            incarnation,
            origin,
            recovery,
        }
    }

    /// Shared by the members of this cluster and incarnation, checked at start, at joining and between peers.
    pub fn token(&self) -> String {
        names::token(&self.lineage, self.incarnation)
    }

    pub fn group(&self) -> ObjectGroup {
        ObjectGroup { lineage: self.lineage.clone(), incarnation: self.incarnation }
    }

    pub(crate) fn stored(&self) -> StoredIdentity {
        let ClusterIdentity { uid: resource, lineage, incarnation, origin, recovery, .. } = self.clone();
        StoredIdentity { resource, lineage, incarnation, origin, recovery }
    }
}

/// A spec that makes sense, in units the planner works with.
/// Only validation makes one: the type is the proof.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValidatedCluster {
    pub identity: ClusterIdentity,
    /// Voters wanted, 0 to 9; with 0 all are stopped.
    pub replicas: usize,
    /// With defaults, also where the spec leaves it open.
    pub image: String,
    pub is_image_open: bool,
    /// The image of the operator that founded the cluster, which members run while the spec names none; set with the defaults, where it is known.
    pub founding_image: Option<String>,
    pub image_pull_policy: Option<ImagePullPolicy>,
    /// Names of Secrets.
    pub image_pull_secrets: Vec<String>,
    /// The cluster version is not raised above this one.
    pub max_cluster_version: Option<String>,
    pub paused: bool,
    pub approval: Approval,
    /// The plan a person allowed, by its hash.
    pub approved: Option<String>,
    pub progress_deadline_ms: u64,
    /// What fails together, the widest first.
    pub domains: Vec<FailureDomainKey>,
    pub apart: PodAntiAffinity,
    /// How long a member may be silent before it is replaced; nothing for ever.
    pub replace_after_ms: Option<u64>,
    pub storage: StorageIntent,
    pub timing: TimingIntent,
    /// Largest state in bytes; the members' own default when absent.
    pub quota_bytes: Option<u64>,
    /// Largest request in bytes; the members' own default when absent.
    pub max_request_bytes: Option<u64>,
    pub options: Options,
    pub pods: PodTemplate,
    /// With defaults, what those request where the spec says nothing.
    pub requests: ResourceAmounts,
    pub limits: ResourceAmounts,
    pub budget: PodDisruptionBudget,
    /// The version of the defaults that this cluster was created under.
    pub defaults: Defaults,
    pub tls: TlsIntent,
    pub authentication: Option<ClusterAuthentication>,
    pub network: NetworkIntent,
    /// Settings that members have without a restart, by name; those at their default are left out. They change no template.
    pub settings: BTreeMap<&'static str, String>,
    /// With which other clusters it has transactions. Settings as well, and no template.
    pub transactions: TransactionsIntent,
    /// What was asked for beside the spec. It changes no template.
    pub asked: Requests,
    /// The authority that a person wants exchanged, by its digest.
    pub rotate_authority: Option<String>,
    /// `spec.bootstrap.restore`
    pub restore: Option<BackupLocation>,
    /// The value of `names::ANNOTATION_ADOPT`.
    pub adopt: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageIntent {
    pub size_bytes: u64,
    /// As written.
    pub size: String,
    /// What new claims ask for; with defaults, as much as the largest volume there is, where volumes only grow.
    pub new_size: String,
    pub class: Option<String>,
    pub change: ChangePolicy,
    pub on_cluster_delete: ReclaimPolicy,
    pub removed_member: ReclaimPolicy,
    /// On new claims, beside the operator's own.
    pub metadata: Metadata,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimingIntent {
    pub heartbeat_ms: u64,
    /// Shortest silence before an election; the longest is twice that.
    pub election_ms: u64,
}

impl Intent {
    pub fn identity(&self) -> &ClusterIdentity {
        match self {
            Intent::Run(cluster) => &cluster.identity,
            Intent::Delete(policy) => &policy.identity,
            Intent::Refused(refused) => &refused.identity,
        }
    }
}

impl ValidatedCluster {
    /// What is wrong with memory and quota of a cluster whose spec was taken before there was a rule against it.
    pub(crate) fn memory_shortfall(&self) -> Option<String> {
        let limit = self.limits.memory.as_deref()?;
        let (bytes, quota) = (units::size_bytes(limit)?, self.quota_bytes?);
        (bytes.saturating_mul(2) < quota.saturating_mul(3)).then(|| {
            format!(
                "members may use {limit} of memory, but a quota of {}Mi (spec.options.quotaBackendBytes) needs 1.5 times its size, so writes \
                 will fail before the quota is reached; raise spec.resources.limits.memory, or lower the quota",
                quota >> 20
            )
        })
    }

    pub fn quorum(&self) -> usize {
        self.replicas / 2 + 1
    }
}

/// Who speaks TLS.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TlsIntent {
    pub client: ListenerIntent,
    pub peer: ListenerIntent,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListenerIntent {
    /// Of the spec; open when absent.
    pub asked: Option<TlsMode>,
    /// Where it goes.
    pub goal: TlsMode,
    /// What a member that is started now gets: a step on the way.
    pub mode: TlsMode,
    pub source: CertificateSource,
    /// Requested from cert-manager.
    pub key_algorithm: PrivateKeyAlgorithm,
    /// What members' certificates are good for besides their own names.
    pub extra_names: Vec<String>,
}

/// Who issues the certificates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum CertificateSource {
    #[default]
    Operator,
    /// cert-manager, asked by Certificates that we make.
    CertManager(IssuerRef),
    /// Somebody keeps this Secret.
    Secret(String),
}

impl TlsIntent {
    /// How the operator speaks to members: as the stricter of the others.
    pub fn admin(&self) -> TlsMode {
        self.client.mode.max(self.peer.mode)
    }

    /// Some member does not speak yet what it is to speak in the end.
    pub fn is_moving(&self) -> bool {
        [&self.client, &self.peer].into_iter().any(|listener| listener.mode != listener.goal)
    }

    /// Certificates say what they are good for; those that somebody else keeps may not.
    pub fn has_roles(&self) -> bool {
        [&self.client, &self.peer].into_iter().all(|listener| !matches!(listener.source, CertificateSource::Secret(_)))
    }
}

/// Who may reach members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkIntent {
    pub asked: Option<NetworkPolicyMode>,
    /// A NetworkPolicy is to be there.
    pub has_policy: bool,
    pub allow_from: Vec<NetworkPeer>,
    pub monitoring_from: Vec<NetworkPeer>,
    pub client_service: ClientService,
}

impl NetworkIntent {
    /// Clients come from outside, and nobody said from where.
    pub fn is_open(&self) -> bool {
        self.allow_from.is_empty() && self.client_service.is_external()
    }
}

/// Names one ConsistentCluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterKey {
    pub namespace: String,
    pub name: String,
}

impl fmt::Display for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// `spec.transactions`, as far as it makes sense.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TransactionsIntent {
    pub clusters: BTreeSet<ClusterKey>,
    /// Outside Kubernetes, by name: the settings for each.
    pub external: BTreeMap<String, ParticipantSettings>,
    pub allowed_namespaces: BTreeSet<String>,
}

/// What members are told of a participant.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ParticipantSettings {
    pub(crate) urls: String,
    /// `CLUSTER PEM`; nothing where nobody speaks TLS.
    pub(crate) certificates: Option<String>,
}

impl TransactionsIntent {
    pub fn is_empty(&self) -> bool {
        *self == TransactionsIntent::default()
    }

    /// Whose pods connect to members: clusters, and namespaces in which any cluster may.
    pub fn callers(&self) -> (impl Iterator<Item = &ClusterKey>, impl Iterator<Item = &String>) {
        (self.clusters.iter(), self.allowed_namespaces.iter())
    }
}
