//! What the planner may know: facts read by a shell, each with its identity and, where it matters, its age.
//!
//! Only facts live here. A shell fills these types and decides nothing: who leads, what is lost and what a margin is follow
//! in `view`. The same types describe StatefulSets and claims, or processes and directories.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_api::TlsMode;

use crate::defaults::Defaults;
use crate::participants::Neighbours;
use crate::recovery::NamespaceInventory;
use crate::step::Step;

/// ClusterIdentity of a member in the cluster's configuration. Never used twice, never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl fmt::Display for MemberId {
    /// Hexadecimal without leading zeros, as etcd's tools print it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// ClusterIdentity of a Raft cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// Names one committed configuration. Every membership call is a compare-and-set on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ConfigId {
    pub incarnation: u64,
    pub term: u64,
    pub index: u64,
}

impl fmt::Display for ConfigId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.incarnation, self.term, self.index)
    }
}

/// One reading of everything, taken in one pass: objects first, members' reports after them, so that a report is never older than
/// the record it is joined with.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Observation {
    /// What could not be read this time ("member records: timeout"). Not empty: nothing is decided from absences.
    pub unread: Vec<String>,
    pub objects: SharedObjects,
    /// Every record carrying this cluster's UID and incarnation, in any order; the planner sorts by name.
    pub records: Vec<MemberRecord>,
    /// Every volume carrying this cluster's UID and incarnation, whether or not its record exists.
    pub volumes: Vec<Volume>,
    /// At most one answer per record, of this pass. A member that did not answer is absent here.
    pub reports: Vec<MemberReport>,
    /// A linearizable round made in this pass; absent when nobody could be asked.
    pub probe: Option<Probe>,
    /// Absent if no member could be asked, or below cluster version 0.3.
    pub authentication: Option<crate::AuthenticationReport>,
    /// How certificates stand; absent where nobody speaks TLS.
    pub tls: Option<TlsReport>,
    /// What did not last when it was tried a moment ago.
    pub put_off: Vec<PutOff>,
    /// The other clusters, for transactions with them; absent where nobody knows of any.
    pub neighbours: Option<Neighbours>,
    /// Input of adoption and recovery; absent in local mode.
    pub inventory: Option<NamespaceInventory>,
}

/// A step that was refused, or that somebody undid each time. It is tried again later; until then others go on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutOff {
    pub step: Step,
    pub why: String,
}

/// How certificates stand. Says nothing secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsReport {
    /// None is well.
    pub fault: Option<String>,
    /// An exchange of the authority is under way, or a mode is on its way: why it is not done.
    pub waits: Option<String>,
    /// What was exchanged in this pass.
    pub rotated: Vec<String>,
    /// When the first certificate in use ends, in seconds since the Unix epoch.
    pub not_after: Option<i64>,
}

/// Objects that belong to the cluster as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SharedObjects {
    /// Hash stamped on the shared objects when all of them exist as last applied, see `Intent::objects_hash`.
    pub applied_hash: Option<String>,
    /// Records that lack a Service of their own, by name: nobody could reach their members.
    pub unserved: Vec<String>,
    /// Hash stamped on the NetworkPolicy; absent when there is none of ours.
    pub policy_hash: Option<String>,
    /// What the cluster was founded under, as the peer Service or the NetworkPolicy says it; absent without both.
    pub defaults: Option<Defaults>,
    /// The namespace the operator runs in; empty where that means nothing.
    pub home: String,
    /// The image the operator runs; empty where nobody said it.
    pub operator_image: String,
    /// The image of the operator that founded the cluster, as the peer Service says it.
    pub founding_image: Option<String>,
    /// The durable *bootstrapped* marker on an owned object (never only in status): the cluster's id.
    pub bootstrapped: Option<ClusterId>,
    /// `minAvailable` of the existing PodDisruptionBudget; absent when there is none.
    pub budget_min_available: Option<u32>,
    /// The finalizer on the ConsistentCluster itself, which holds its deletion until `Finish`.
    pub finalizer: Presence,
    /// The namespace is being deleted, with everything in it.
    pub namespace_ends: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Presence {
    #[default]
    Absent,
    Present,
}

/// One member record: a StatefulSet with `replicas` 0 or 1 (a directory in local mode).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberRecord {
    pub name: String,
    pub uid: String,
    /// Opaque; sent back as a precondition.
    pub resource_version: String,
    /// Annotation; absent until the committed configuration holds this record's member.
    pub member_id: Option<MemberId>,
    /// How its pod starts; absent before `StartMember`, and then it never ran.
    pub start: Option<StartAs>,
    /// Hash of the template the *next* pod of this record gets.
    pub template_hash: String,
    pub running: Running,
    /// Durable mark: this member leaves. Written before anything is taken away.
    pub retirement: Option<Retirement>,
    /// A deletion timestamp is set: somebody deleted the record, which means "retire and replace this member".
    pub deletion: Deletion,
    /// Milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// What the next pod of this record speaks.
    pub tls_modes: TlsModes,
    /// Why its pod was refused, as the API server says it, or has not started, as the scheduler or the kubelet does.
    pub refused: Option<String>,
    pub pod: Option<Pod>,
}

/// What a process speaks on its ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TlsModes {
    pub client: TlsMode,
    pub peer: TlsMode,
}

impl TlsModes {
    /// The operator speaks with it as the stricter of both asks for.
    pub fn admin(self) -> TlsMode {
        self.client.max(self.peer)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Running {
    /// `replicas: 0`
    Stopped,
    /// `replicas: 1`
    Started,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deletion {
    No,
    Requested,
}

/// How a member's process is told to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartAs {
    /// May make a new cluster of one on an empty disk; refuses clients until it is activated.
    Seed,
    /// Joins or rejoins under a known id; an empty disk is refused unless it is a learner that never ran.
    Member,
}

/// The mark of a member that leaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retirement {
    /// Absent when the record never had a member.
    pub member_id: Option<MemberId>,
    /// Configuration the decision was made on.
    pub config_at: ConfigId,
    pub reason: RetireReason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RetireReason {
    /// The spec asks for fewer voters.
    ScaleIn,
    /// A learner is no longer wanted, or did not catch up before its deadline.
    Abandoned,
    /// Its volume or identity is gone for good.
    Lost,
    /// Somebody deleted its record.
    RecordDeleted,
    /// Somebody removed it from the configuration by hand.
    RemovedByHand,
    /// Somebody asked for another member in its place.
    Requested,
    /// Its volume is larger than wanted, or of another class.
    VolumeChange,
    /// Nobody heard it for longer than `spec.repair.replaceUnhealthyAfter`.
    Unreachable,
}

impl RetireReason {
    pub const ALL: [RetireReason; 8] = [
        RetireReason::ScaleIn,
        RetireReason::Abandoned,
        RetireReason::Lost,
        RetireReason::RecordDeleted,
        RetireReason::RemovedByHand,
        RetireReason::Requested,
        RetireReason::VolumeChange,
        RetireReason::Unreachable,
    ];

    /// As written in the annotation.
    pub fn as_str(self) -> &'static str {
        match self {
            RetireReason::ScaleIn => "ScaleIn",
            RetireReason::Abandoned => "Abandoned",
            RetireReason::Lost => "Lost",
            RetireReason::RecordDeleted => "RecordDeleted",
            RetireReason::RemovedByHand => "RemovedByHand",
            RetireReason::Requested => "Requested",
            RetireReason::VolumeChange => "VolumeChange",
            RetireReason::Unreachable => "Unreachable",
        }
    }

    pub fn parse(text: &str) -> Option<RetireReason> {
        RetireReason::ALL.into_iter().find(|r| r.as_str() == text)
    }
}

/// Part of the reason for a refused `GrowVolume` that no retry can change.
pub const NOT_EXPANDABLE: &str = "the storage class cannot expand volumes";
/// What the scheduler says of a pod that no node takes.
pub const UNSCHEDULABLE: &str = "Unschedulable";
/// What is told instead if its volume keeps the pod from some nodes.
pub const VOLUME_ELSEWHERE: &str = "VolumeNodeAffinityConflict";

/// The pod (or process) of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    pub uid: String,
    pub phase: PodPhase,
    pub readiness: PodReadiness,
    pub termination: Termination,
    /// When it is to have ended, if it was told to, in milliseconds since the Unix epoch.
    pub ends_ms: Option<u64>,
    /// Why the member does not run, as its container or the scheduler says ("ImagePullBackOff", "Unschedulable", "CrashLoopBackOff").
    pub waiting_reason: Option<String>,
    /// The member's process came up and has not ended since, as far as its node told.
    pub has_started: bool,
    /// How often the member's process ended and was started again.
    pub restarts: u32,
    /// How it ended the last time ("OOMKilled").
    pub last_exit: Option<String>,
    /// Why the operator got no answer from the member's admin port; none where it answers, or does not listen yet.
    pub out_of_reach: Option<String>,
    /// Its record's template asks for it to be made anew, as `kubectl rollout restart` leaves it.
    pub is_restart_asked: bool,
    /// Hash of the template this pod was made from.
    pub template_hash: String,
    pub image: String,
    pub node: Option<String>,
    pub zone: Option<String>,
    /// Milliseconds since the Unix epoch.
    pub created_ms: u64,
    pub tls_modes: TlsModes,
}

impl Pod {
    /// Whether Kubernetes sends clients of the Service to it.
    pub fn is_behind_service(&self) -> bool {
        self.readiness == PodReadiness::Ready && self.termination == Termination::No
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodPhase {
    Pending,
    Running,
    /// Ended, with or without success.
    Ended,
    /// The node does not answer.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodReadiness {
    Ready,
    NotReady,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Termination {
    No,
    /// A deletion timestamp is set; the process may still run.
    Terminating,
}

/// One volume (a PersistentVolumeClaim, or a data directory).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    /// Also the record's name: a volume serves one record.
    pub record: String,
    pub name: String,
    pub uid: String,
    pub resource_version: String,
    /// Stamp: UID of the record it was made for. A volume with another stamp is not this record's.
    pub record_uid: String,
    /// What the claim asks for: growing is asked for once. A world without sizes says what is wanted.
    pub size_bytes: u64,
    /// What the spec wanted when it was made, or grown by the operator; absent where nobody noted it.
    pub asked_bytes: Option<u64>,
    /// What it got, as far as that is told.
    pub capacity_bytes: Option<u64>,
    /// Since when it has grown while its file system waits to be mounted anew, in milliseconds since the Unix epoch.
    pub remount_since_ms: Option<u64>,
    /// Storage class of the claim; absent where there is none.
    pub class: Option<String>,
    /// The spec named the class when the claim was created.
    pub is_class_explicit: bool,
    pub deletion: Deletion,
}

/// A member's own report about itself, of this pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberReport {
    /// The record whose pod answered.
    pub record: String,
    /// UID of that pod.
    pub pod_uid: String,
    /// Time since the answer was given, when the observation ended.
    pub age_ms: u64,
    pub cluster_id: ClusterId,
    pub member_id: MemberId,
    /// Incarnation of the data. It rises with every restore, independently of `config_at` and of `ClusterIdentity`.
    pub incarnation: u64,
    pub version: String,
    /// Empty if the members have not agreed on one.
    pub cluster_version: String,
    pub role: Role,
    pub term: u64,
    pub leader_id: Option<MemberId>,
    pub commit_index: u64,
    pub applied_index: u64,
    pub last_index: u64,
    /// How long it has taken neither an entry nor a part of a snapshot, as far as anybody looked on.
    pub idle_ms: u64,
    pub pending_entries: u64,
    /// Follower: since the leader's last report.
    pub leader_contact_age_ms: u64,
    pub elections: u64,
    /// Leader: index of its own no-op.
    pub own_term_index: u64,
    pub own_term_committed: bool,
    pub own_term_applied: bool,
    /// Leader: since it became leader of this term; 0 where it does not tell.
    pub led_ms: u64,
    /// Leader: since a majority last confirmed it.
    pub quorum_confirmed_age_ms: u64,
    pub config_at: ConfigId,
    pub change_in_flight: bool,
    pub joint: bool,
    /// Of the committed configuration.
    pub members: Vec<ConfigMember>,
    /// Leader only.
    pub progress: Vec<MemberProgress>,
    pub failover_count: u64,
    pub last_failover_ms: u64,
    pub activated: bool,
    /// What its readiness endpoint says.
    pub ready: bool,
    pub not_ready_reason: String,
    /// Why it may not speak (rot, identity); empty when sound.
    pub fault: String,
    /// Its disk is nearly full: as a leader it refuses what grows.
    pub disk_low: bool,
    /// Damaged parts of its log that are not repaired.
    pub rot_open: u64,
    /// Leader: how the cluster stands by its replication policy.
    pub replication: Option<ReplicationHealth>,
    /// What its audits found as the leader that must never be; empty for nothing.
    pub consistency_violation: String,
    /// Since its last audit as the leader; `u64::MAX`: never. None where it does not tell.
    pub audit_age_ms: Option<u64>,
    /// The cluster's settings as far as it has applied, without those at their default. None where not all members can have any.
    pub settings: Option<BTreeMap<String, String>>,
    /// Of transactions across clusters; absent where it does not tell.
    pub transactions: Option<TransactionsReport>,
}

/// Transactions across clusters that are not over, as a member knows them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TransactionsReport {
    /// Prepared here for another cluster, which has not told the end yet.
    pub in_doubt: u64,
    /// Since when the oldest of them is in doubt, in milliseconds since the Unix epoch.
    pub in_doubt_since_ms: Option<u64>,
    /// Coordinated here, and not over in every cluster.
    pub open: u64,
    /// When the oldest of them began.
    pub open_since_ms: Option<u64>,
    /// Since when the newest of all these is in doubt or open.
    pub newest_ms: Option<u64>,
    /// The participants that all of these need.
    pub awaited: BTreeSet<String>,
}

/// Whether everybody is there whom the replication policy asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicationHealth {
    pub policy: String,
    pub is_satisfied: bool,
    /// Writes are acknowledged without those that are missing; otherwise they wait for them.
    pub is_degraded: bool,
    /// Failure domains.
    pub missing: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    PreCandidate,
    Learner,
    Removed,
}

impl Role {
    pub const ALL: [Role; 6] =
        [Role::Leader, Role::Follower, Role::Candidate, Role::PreCandidate, Role::Learner, Role::Removed];

    /// As the admin service and the status spell it.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Leader => "Leader",
            Role::Follower => "Follower",
            Role::Candidate => "Candidate",
            Role::PreCandidate => "PreCandidate",
            Role::Learner => "Learner",
            Role::Removed => "Removed",
        }
    }

    pub fn parse(text: &str) -> Option<Role> {
        Role::ALL.into_iter().find(|r| r.as_str() == text)
    }
}

/// One member of a committed configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigMember {
    pub id: MemberId,
    pub name: String,
    pub is_learner: bool,
    /// Old half of a joint configuration only.
    pub is_outgoing: bool,
}

/// What the leader knows of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberProgress {
    pub member_id: MemberId,
    /// Durable at that member, verified in the leader's term.
    pub matched: u64,
    /// Since its last answer; `u64::MAX`: never in this term.
    pub last_ack_age_ms: u64,
    /// Heard within the election timeout.
    pub active: bool,
    pub snapshotting: bool,
    /// What it lacks of the leader's log, and the age of the oldest entry among that; None where the leader does not tell.
    pub behind_bytes: Option<u64>,
    pub behind_ms: Option<u64>,
}

/// Outcome of a linearizable round through the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    pub age_ms: u64,
    /// The read index, or what went wrong.
    pub outcome: Result<u64, String>,
}
