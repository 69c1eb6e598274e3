//! What a member reports about itself and its cluster.

use std::collections::{BTreeMap, BTreeSet};

use super::member::{ClusterId, ConfigId, MemberId};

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

/// The members' answer to `Auth.AuthStatus`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthenticationReport {
    pub enabled: bool,
    /// Changes with every change to users and roles.
    pub revision: u64,
}
