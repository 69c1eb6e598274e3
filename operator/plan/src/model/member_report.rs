//! What a member reports about itself and its cluster.

use std::collections::{BTreeMap, BTreeSet};

use super::member::{ClusterId, ConfigId, MemberId};

/// A member's response to the status request of this pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberReport {
    /// The record whose pod answered.
    pub record: String,
    /// UID of that pod.
    pub pod_uid: String,
    /// The age of the response when the observation ended.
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
    /// How long the operator has seen it receive neither a log entry nor a snapshot chunk.
    pub idle_ms: u64,
    /// How long the operator has seen log entries wait for the disk without any becoming durable.
    pub flush_wait_ms: u64,
    /// Leader only: how long the operator has seen log entries wait for a majority without any being committed.
    pub commit_wait_ms: u64,
    pub pending_entries: u64,
    /// Follower: since the leader's last report.
    pub leader_contact_age_ms: u64,
    pub elections: u64,
    /// Leader: index of its own no-op.
    pub own_term_index: u64,
    pub own_term_committed: bool,
    pub own_term_applied: bool,
    /// Leader: since it became leader of this term. 0 for members that do not report it.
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
    /// The result of its readiness check.
    pub ready: bool,
    pub not_ready_reason: String,
    /// Why it must not take part in the cluster, such as corruption or a lost identity. Empty if there is no fault.
    pub fault: String,
    /// Its disk is nearly full. If it leads, it refuses writes that add data.
    pub disk_low: bool,
    /// Damaged parts of its log that are not repaired.
    pub rot_open: u64,
    /// Leader: whether the replication policy can be met.
    pub replication: Option<ReplicationHealth>,
    /// The latest violation that its audits found while it led. Empty if there is none.
    pub consistency_violation: String,
    /// Time since its last audit as the leader, or `u64::MAX` if there was none. None for members that do not report it.
    pub audit_age_ms: Option<u64>,
    /// The cluster settings that it has applied, without those at their default. None below cluster version 0.1.
    pub settings: Option<BTreeMap<String, String>>,
    /// None for members that do not report transactions.
    pub transactions: Option<TransactionsReport>,
    /// None if the request failed, or if the member is too old to serve alarms on its admin port.
    pub alarms: Option<AlarmReport>,
}

/// The active alarms, as one member knows them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AlarmReport {
    /// The members that NOSPACE alarms name. If there is any, the reporting member refuses puts.
    pub no_space: Vec<MemberId>,
    /// The members that CORRUPT alarms name.
    pub corrupt: Vec<MemberId>,
    /// An administrator raised a CORRUPT alarm, which stops all writes. The auditor's alarm only quarantines the named member.
    pub is_write_protected: bool,
    pub size_bytes: u64,
    pub quota_bytes: u64,
}

/// The unfinished cross-cluster transactions, as one member knows them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TransactionsReport {
    /// Prepared here for another cluster, which has not sent the outcome yet.
    pub in_doubt: u64,
    /// Since when the oldest of them is in doubt, in milliseconds since the Unix epoch.
    pub in_doubt_since_ms: Option<u64>,
    /// Coordinated here, and not yet finished in every cluster.
    pub open: u64,
    /// When the oldest of them began.
    pub open_since_ms: Option<u64>,
    /// When the newest of all these began or became in doubt.
    pub newest_ms: Option<u64>,
    /// The participants that all of these need.
    pub awaited: BTreeSet<String>,
}

/// Whether the replicas that the replication policy requires are available.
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
    /// It responded within the election timeout.
    pub active: bool,
    pub snapshotting: bool,
    /// The size of the log entries that it lacks, and the age of the oldest one. None if the leader does not report them.
    pub behind_bytes: Option<u64>,
    pub behind_ms: Option<u64>,
}

/// The outcome of a linearizable read through the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    pub age_ms: u64,
    /// The read index, or what went wrong.
    pub outcome: Result<u64, String>,
}

/// The members' answer to `Auth.AuthStatus`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthenticationReport {
    pub enabled: bool,
    /// Changes with every change to users and roles.
    pub revision: u64,
}
