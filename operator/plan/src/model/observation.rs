//! What the planner may know: facts read by a shell, each with its identity and, where it matters, its age.
//!
//! Only facts live here. A shell fills these types and decides nothing: who leads, what is lost and what a margin is follow
//! in `view`. The same types describe StatefulSets and claims, or processes and directories.

use super::defaults::Defaults;
use super::intent::{ClusterKey, TransactionsIntent};
use super::inventory::NamespaceInventory;
use super::member::{ClusterId, MemberRecord, TlsModes, Volume};
use super::member_report::{AuthenticationReport, MemberReport, Probe};
use super::step::Step;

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
    pub authentication: Option<AuthenticationReport>,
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

/// Another ConsistentCluster, as far as transactions with it need it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherCluster {
    pub key: ClusterKey,
    pub lineage: String,
    pub is_leaving: bool,
    pub transactions: TransactionsIntent,
    /// None until the operator has looked after it.
    pub access: Option<ClusterAccess>,
}

/// What the operator knows of all clusters that it looks after.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Neighbours {
    /// Of the cluster itself.
    pub own: Option<ClusterAccess>,
    pub others: Vec<OtherCluster>,
}

/// How members of a cluster are reached, and known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterAccess {
    pub modes: TlsModes,
    /// Whose certificates they show, in PEM; none where somebody else than the operator issues them.
    pub authorities: Option<String>,
}
