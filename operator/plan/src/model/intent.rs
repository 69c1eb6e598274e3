//! The user's intent, parsed and validated once. Later code reads a `ValidatedCluster` and never the spec.
//!
//! The schema and CEL rules reject most mistakes, but stored objects can predate a rule, and local mode has no API
//! server. An invalid spec is rejected as a whole, with the field, the value and the remedy, and the last valid spec
//! stays in effect.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_api::ConditionReason as Reason;
use quorate_api::user::{ClusterAuthentication, NamespaceGrant};
use quorate_api::{
    Approval, BackupLocation, ChangePolicy, ClientService, ConsistentCluster, DataOrigin, DataStatus, EndpointServices,
    FailureDomainKey, ImagePullPolicy, IssuerRef, Metadata, NetworkPeer, NetworkPolicyMode, Options, PodAntiAffinity,
    PodDisruptionBudget, PodTemplate, PrivateKeyAlgorithm, ReclaimPolicy, Requests, ResourceAmounts, RestoredData,
    StoredIdentity, TlsMode, names, units,
};
use quorate_member::sizing::{self, MemberLimits, Sizing};
use serde_json::Value;

use super::changes::FieldChange;
use super::defaults::Defaults;
use super::inventory::ObjectGroup;
use super::replica::ReplicaIntent;

/// What the operator should do with one ConsistentCluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "only one value exists per reconcile pass, and it is passed by reference")]
pub enum Intent {
    Run(ValidatedCluster),
    /// A deletion timestamp is set. Deletion proceeds without a quorum, while paused, and with an invalid spec.
    Delete(DeletionPolicy),
    /// The spec is invalid, and no earlier valid spec is known.
    Refused(RefusedSpec),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletionPolicy {
    pub identity: ClusterIdentity,
    pub volumes: ReclaimPolicy,
    /// When the deletion was requested, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The resource has the finalizer of `--cascade=orphan`.
    pub is_orphaning: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedSpec {
    pub identity: ClusterIdentity,
    /// One message for each invalid field, with its name, its value and the remedy. Never empty.
    pub problems: Vec<String>,
    /// The spec to use for certificate renewal, if its TLS settings are valid. Renewal must continue while the rest of
    /// the spec is invalid, or the certificates would expire.
    pub certified: Option<Box<ValidatedCluster>>,
}

/// Identifies one ConsistentCluster and its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterIdentity {
    pub name: String,
    pub namespace: String,
    /// UID of the resource, for owner references and preconditions.
    pub uid: String,
    pub generation: i64,
    /// This field and the following fields are copied from [`StoredIdentity`].
    pub lineage: String,
    pub incarnation: u64,
    pub origin: DataOrigin,
    pub recovery: Option<String>,
    pub restored: Option<Box<RestoredData>>,
    pub participant_hashes: Vec<String>,
    /// `spec.commonLabels`. Empty until the spec is validated.
    pub common_labels: BTreeMap<String, String>,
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
            restored: None,
            participant_hashes: Vec::new(),
            common_labels: BTreeMap::new(),
        }
    }

    pub fn of(cluster: &ConsistentCluster) -> ClusterIdentity {
        let StoredIdentity { resource: uid, lineage, incarnation, origin, recovery, restored, participant_hashes } =
            StoredIdentity::of(cluster);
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
            restored,
            participant_hashes,
            common_labels: BTreeMap::new(),
        }
    }

    /// The token that the members of this cluster and incarnation share. Members check it at startup, when joining and
    /// between peers.
    pub fn token(&self) -> String {
        names::token(&self.lineage, self.incarnation)
    }

    pub fn group(&self) -> ObjectGroup {
        ObjectGroup { lineage: self.lineage.clone(), incarnation: self.incarnation }
    }

    pub(crate) fn stored(&self) -> StoredIdentity {
        let ClusterIdentity {
            uid: resource, lineage, incarnation, origin, recovery, restored, participant_hashes, ..
        } = self.clone();
        StoredIdentity { resource, lineage, incarnation, origin, recovery, restored, participant_hashes }
    }
}

/// A valid spec, in the units that the planner uses. Only validation can construct this type.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValidatedCluster {
    pub identity: ClusterIdentity,
    /// The desired number of voters, 0 to 9. With 0, all members are stopped.
    pub replicas: usize,
    /// The members' image. Once defaults are applied, it is set even if the spec omits it.
    pub image: String,
    pub is_image_open: bool,
    /// The image of the operator that created the cluster, if known. Members run it unless the spec names an image.
    pub founding_image: Option<String>,
    pub image_pull_policy: Option<ImagePullPolicy>,
    /// The names of the Secrets with which the kubelet pulls the image.
    pub image_pull_secrets: Vec<String>,
    /// The highest cluster version that members may enable.
    pub max_cluster_version: Option<String>,
    pub paused: bool,
    pub approval: Approval,
    /// The hash of the plan that the user approved.
    pub approved: Option<String>,
    pub progress_deadline_ms: u64,
    /// The kinds of failure domain, the widest first.
    pub domains: Vec<FailureDomainKey>,
    pub apart: PodAntiAffinity,
    /// How long a member may be unreachable before it is replaced. None disables replacement.
    pub replace_after_ms: Option<u64>,
    /// The same for a member that is much slower than its peers.
    pub replace_slow_after_ms: Option<u64>,
    pub storage: StorageIntent,
    pub timing: TimingIntent,
    /// The maximum size of the state in bytes. None selects the members' default.
    pub quota_bytes: Option<u64>,
    /// The maximum size of a request in bytes. None selects the members' default.
    pub max_request_bytes: Option<u64>,
    pub options: Options,
    pub pods: PodTemplate,
    /// The members' resource requests, including the default requests once defaults are applied.
    pub requests: ResourceAmounts,
    pub limits: ResourceAmounts,
    pub budget: PodDisruptionBudget,
    /// The version of the defaults that this cluster was created under.
    pub defaults: Defaults,
    pub tls: TlsIntent,
    pub authentication: Option<ClusterAuthentication>,
    pub network: NetworkIntent,
    /// Cluster settings that differ from their default, by name. They do not affect the pod template.
    pub settings: BTreeMap<&'static str, String>,
    /// The transaction participants. The operator applies them as cluster settings, so they do not affect the pod
    /// template.
    pub transactions: TransactionsIntent,
    /// The user's one-time requests, from annotations. They do not affect the pod template.
    pub asked: Requests,
    /// The digest of the CA that the user wants rotated.
    pub rotate_ca: Option<String>,
    /// The backup from `spec.bootstrap.restore`.
    pub restore: Option<BackupLocation>,
    /// `spec.replica`. It does not affect the members' pod template.
    pub replica: Option<ReplicaIntent>,
    /// The value of `names::ANNOTATION_ADOPT`.
    pub adopt: Option<String>,
    /// Whether the operator has revoked a login of this cluster.
    pub has_revoked_logins: bool,
    pub last_known: LastKnown,
    /// This spec as JSON, for `status.lastValidSpec`.
    pub json: Value,
    /// `None` if the spec has not changed, or if no earlier spec is known.
    pub history: Option<Box<SpecVersions>>,
    /// If set, the resource has another spec, which is not applied in full.
    pub held: Option<HeldEdit>,
    /// Settings that are valid but probably not intended.
    pub warnings: Vec<String>,
}

/// The versions of a spec that is being changed, as JSON, from the oldest to the newest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpecVersions {
    /// What all members had before the change in progress.
    pub applied: Value,
    /// What the operator followed in its last pass.
    pub accepted: Value,
    /// What the resource has now.
    pub edited: Value,
}

/// Why an edit of the spec is not applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HeldEdit {
    Invalid(Vec<String>),
    /// The edit would make writes fail.
    Unsafe(String),
    /// The edit would stop members that lose their data when they stop.
    LosesData(String),
}

/// Facts from the previous status. They stand in while no member can report them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LastKnown {
    pub dataset_id: Option<String>,
    pub cluster_id: Option<String>,
    /// The incarnation of the data.
    pub incarnation: Option<i64>,
    pub data: Option<DataStatus>,
    pub has_unsafe_edit: bool,
    pub cluster_version: Option<String>,
    pub participant_hashes: Vec<String>,
}

impl LastKnown {
    pub(crate) fn of(cluster: &ConsistentCluster) -> LastKnown {
        cluster.status.as_ref().map_or_else(LastKnown::default, |status| LastKnown {
            dataset_id: status.dataset_id.clone(),
            cluster_id: status.cluster_id.clone(),
            incarnation: status.incarnation,
            data: status.data.clone(),
            has_unsafe_edit: status.conditions.iter().any(|found| found.reason == Reason::UnsafeEdit.as_str()),
            cluster_version: status.cluster_version.clone(),
            participant_hashes: status.participant_hashes.clone(),
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageIntent {
    pub size_bytes: u64,
    /// `spec.storage.size`, as the user wrote it.
    pub size: String,
    /// The size of new claims. If volumes can only grow, this value is raised to the size of the largest existing
    /// volume when the defaults are applied.
    pub new_size: String,
    pub class: Option<String>,
    pub change: ChangePolicy,
    pub on_cluster_delete: ReclaimPolicy,
    pub removed_member: ReclaimPolicy,
    /// The labels and annotations that new claims get in addition to the operator's own.
    pub metadata: Metadata,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimingIntent {
    pub heartbeat_ms: u64,
    /// The minimum election timeout. The maximum is twice as long.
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

/// The number of worker threads of a member that starts with this CPU limit.
pub fn worker_threads_at(cpu_limit: &str) -> Option<usize> {
    Some(sizing::worker_threads(usize::try_from(units::cpu_millis(cpu_limit)? / 1_000).ok()?))
}

impl ValidatedCluster {
    /// The sizing of an empty member with a volume of `volume_bytes`. Without a memory
    /// limit, the member depends on its node, which is assumed to have enough memory.
    pub fn sizing(&self, volume_bytes: u64) -> Sizing {
        let limits = MemberLimits {
            memory_bytes: self.memory_limit().unwrap_or(u64::MAX / 2),
            is_memory_dedicated: true,
            volume_bytes,
            quota_bytes: self.quota_bytes,
        };
        Sizing::of(limits, 0)
    }

    /// Returns a warning if the storage quota does not fit in the memory limit or the volumes.
    pub(crate) fn quota_shortfall(&self) -> Option<(Reason, String)> {
        let sizing = Some(self.sizing(self.storage.size_bytes)).filter(Sizing::is_quota_too_large)?;
        let quota = format!("a quota of {}Mi (spec.options.quotaBackendBytes)", sizing.quota_bytes >> 20);
        Some(match self.limits.memory.as_deref().filter(|_| sizing.quota_bytes > sizing.data_by_memory) {
            Some(limit) => (
                Reason::MemoryBelowQuota,
                format!(
                    "members may use {limit} of memory, but {quota} needs 1.5 times its size, so writes will fail before the quota is \
                 reached; raise spec.resources.limits.memory, or lower the quota"
                ),
            ),
            None => (
                Reason::VolumeBelowQuota,
                format!(
                    "volumes of {} hold {}Mi of data, which is less than {quota}, so writes will fail before the quota is reached; raise \
                 spec.storage.size, or lower the quota",
                    self.storage.size,
                    sizing.data_by_volume >> 20
                ),
            ),
        })
    }

    /// The number of worker threads of a member, which changes only when it restarts. `None` if it depends on the node.
    pub fn worker_threads(&self) -> Option<usize> {
        self.limits.cpu.as_deref().and_then(worker_threads_at)
    }

    /// The changes in the resource that are held.
    pub(crate) fn held_changes(&self) -> Vec<FieldChange> {
        self.history.as_ref().map_or_else(Vec::new, |history| FieldChange::between(&self.json, &history.edited))
    }

    /// The accepted changes that may not have reached every member.
    pub(crate) fn unfinished_changes(&self) -> Vec<FieldChange> {
        self.history.as_ref().map_or_else(Vec::new, |history| FieldChange::between(&history.applied, &self.json))
    }

    pub fn quorum(&self) -> usize {
        self.replicas / 2 + 1
    }

    pub fn grants(&self) -> &[NamespaceGrant] {
        self.authentication.as_ref().map_or(&[], |authentication| &authentication.grants)
    }

    /// The members' memory limit in bytes.
    pub(crate) fn memory_limit(&self) -> Option<u64> {
        self.limits.memory.as_deref().and_then(units::size_bytes)
    }

    /// The host names of the endpoint Services. Empty if the cluster has none.
    pub fn endpoint_hosts(&self) -> Vec<String> {
        let services = names::endpoint_services(&self.identity.name).into_iter().filter(|_| self.network.has_endpoints);
        services.map(|service| format!("{service}.{}.svc", self.identity.namespace)).collect()
    }
}

/// The TLS settings of the client and peer listeners.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TlsIntent {
    pub client: ListenerIntent,
    pub peer: ListenerIntent,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListenerIntent {
    /// The mode in the spec, if it has one.
    pub asked: Option<TlsMode>,
    /// The TLS mode that the listener will have once the transition is complete.
    pub goal: TlsMode,
    /// The TLS mode for a member that starts now. During a transition it may be `Preferred`.
    pub mode: TlsMode,
    pub source: CertificateSource,
    /// The key algorithm that the operator requests from cert-manager.
    pub key_algorithm: PrivateKeyAlgorithm,
    /// Additional DNS names and IP addresses for the members' certificates.
    pub extra_names: Vec<String>,
    /// The name of the Secret that holds the certificate revocation lists.
    pub revocation_list: Option<String>,
    /// The Secret with the CAs whose client certificates need no role.
    pub additional_ca: Option<String>,
}

/// The issuer of a listener's certificates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum CertificateSource {
    #[default]
    Operator,
    /// cert-manager, through Certificates that the operator creates.
    CertManager(IssuerRef),
    /// A Secret that the user maintains.
    Secret(String),
}

impl TlsIntent {
    /// The mode of the admin listener: the stricter of the client and peer modes.
    pub fn admin(&self) -> TlsMode {
        self.client.mode.max(self.peer.mode)
    }

    /// Whether a transition between modes is in progress.
    pub fn is_moving(&self) -> bool {
        [&self.client, &self.peer].into_iter().any(|listener| listener.mode != listener.goal)
    }

    /// Whether the certificates are known to contain a role name, such as `peer` or `client`. Certificates that the
    /// user provides may lack a role name.
    pub fn has_roles(&self) -> bool {
        [&self.client, &self.peer].into_iter().all(|listener| !matches!(listener.source, CertificateSource::Secret(_)))
    }
}

/// Which clients may connect to members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkIntent {
    pub asked: Option<NetworkPolicyMode>,
    /// Whether a NetworkPolicy is required.
    pub has_policy: bool,
    pub allow_from: Vec<NetworkPeer>,
    pub monitoring_from: Vec<NetworkPeer>,
    pub client_service: ClientService,
    pub endpoints_asked: Option<EndpointServices>,
    /// Whether endpoint Services are required.
    pub has_endpoints: bool,
}

impl NetworkIntent {
    /// Whether the client Service is reachable from outside the Kubernetes cluster, and the spec does not restrict
    /// which clients may connect.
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

/// The valid part of `spec.transactions`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TransactionsIntent {
    pub clusters: BTreeSet<ClusterKey>,
    /// The settings of participants outside Kubernetes, by name.
    pub external: BTreeMap<String, ParticipantSettings>,
    pub allowed_namespaces: BTreeSet<String>,
}

/// The cluster settings that describe one participant.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ParticipantSettings {
    pub(crate) urls: String,
    /// The participant's cluster name followed by its CA certificates in PEM, or `None` without TLS.
    pub(crate) certificates: Option<String>,
}

impl TransactionsIntent {
    pub fn is_empty(&self) -> bool {
        *self == TransactionsIntent::default()
    }

    /// Returns the other clusters that may connect to this cluster's members, and the namespaces in which every cluster
    /// may connect.
    pub fn callers(&self) -> (impl Iterator<Item = &ClusterKey>, impl Iterator<Item = &String>) {
        (self.clusters.iter(), self.allowed_namespaces.iter())
    }
}
