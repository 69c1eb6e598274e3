//! Identifiers, and a member as its platform sees it: record, pod and volume.

use std::fmt;

use quorate_api::TlsMode;

/// Part of the reason for a refused `GrowVolume` that no retry can change.
pub const NOT_EXPANDABLE: &str = "the storage class cannot expand volumes";
/// What the scheduler says of a pod that no node takes.
pub const UNSCHEDULABLE: &str = "Unschedulable";
/// What is told instead if its volume keeps the pod from some nodes.
pub const VOLUME_ELSEWHERE: &str = "VolumeNodeAffinityConflict";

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

/// A record as it was read. Writes are made against this UID and resource version, or not at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordRef {
    pub name: String,
    pub uid: String,
    pub resource_version: String,
}

/// A volume as it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeRef {
    pub name: String,
    pub uid: String,
    pub resource_version: String,
}

pub(crate) fn record_ref(record: &MemberRecord) -> RecordRef {
    RecordRef { name: record.name.clone(), uid: record.uid.clone(), resource_version: record.resource_version.clone() }
}

pub(crate) fn volume_ref(volume: &Volume) -> VolumeRef {
    VolumeRef { name: volume.name.clone(), uid: volume.uid.clone(), resource_version: volume.resource_version.clone() }
}
