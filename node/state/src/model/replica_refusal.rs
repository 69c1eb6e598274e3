//! Why a cluster refuses a request because of its role.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ReplicaRefusal {
    // This variant and the next three are reasons for rejecting client requests.
    IsReplica,
    IsFenced,
    AwaitsSeed,
    IsCutOff,
    // This variant and all later variants are reasons for rejecting role changes and requests from the follower
    // process.
    NotReplica,
    NotPrimary,
    NotSeeded,
    NotEmpty,
    OtherSource,
    OtherPosition,
    Diverged,
    AwaitsPromotion,
    RevisionDiffers,
    AlreadySeeded,
    SeedIncomplete,
    SeedInvalid,
    SeedOfReplica,
    SeedTooOld,
    SeedDisablesAuth,
    SourceTooOld,
    SourceNewer,
    TransactionsOpen,
    DemotionOutdated,
    OtherSuccessor,
    TokenNotReached,
    TokenNotCurrent,
    TokenSpent,
    CutoverCancelled,
    HasData,
}

impl ReplicaRefusal {
    #[allow(clippy::too_many_lines, reason = "a list of messages")]
    pub fn message(self) -> &'static str {
        match self {
            ReplicaRefusal::IsReplica => {
                "etcdserver: this cluster is a read-only replica: send writes, lease renewals and linearizable reads to the primary, or use a serializable read"
            }
            ReplicaRefusal::IsFenced => {
                "etcdserver: this cluster was demoted and is becoming a read-only replica: send the request to the new primary"
            }
            ReplicaRefusal::AwaitsSeed => {
                "etcdserver: this cluster is a read-only replica that has no copy of its source yet: use the primary, or wait for the initial copy to finish"
            }
            ReplicaRefusal::IsCutOff => {
                "etcdserver: this cluster is a read-only replica that no longer receives the changes of its source: use the primary"
            }
            ReplicaRefusal::NotReplica => {
                "replica: this cluster is not a replica, or follows a different kind of source: check the endpoints and the cluster's role"
            }
            ReplicaRefusal::NotPrimary => "replica: this cluster is already a replica: demote the primary instead",
            ReplicaRefusal::NotSeeded => {
                "replica: the replica has no copy of its source yet: run its follower process first"
            }
            ReplicaRefusal::NotEmpty => {
                "replica: the cluster has data of its own: use an empty cluster, or discard its data explicitly"
            }
            ReplicaRefusal::OtherSource => {
                "replica: the cluster follows another source, or the source was restored or replaced: check the source, or discard the replica's data explicitly"
            }
            ReplicaRefusal::OtherPosition => {
                "replica: the replica is at a different position: read its status and continue from that position"
            }
            ReplicaRefusal::Diverged => {
                "replica: the replica's data differs from the source's data: seed the replica again"
            }
            ReplicaRefusal::AwaitsPromotion => {
                "replica: this cluster is fenced, and the source was not promoted with its token: promote the successor, resume this cluster, or discard its data explicitly"
            }
            ReplicaRefusal::RevisionDiffers => {
                "replica: the cluster is not at the given revision: read its status again before retrying"
            }
            ReplicaRefusal::AlreadySeeded => {
                "replica: the replica already has a copy of its source: request a reseed to replace it"
            }
            ReplicaRefusal::SeedIncomplete => {
                "replica: the upload is incomplete, or another follower process has started a new upload: upload the seed again"
            }
            ReplicaRefusal::SeedInvalid => {
                "replica: the seed snapshot is damaged or is not a copy of this source: take a new snapshot"
            }
            ReplicaRefusal::SeedOfReplica => "replica: the source is itself a replica: follow the primary instead",
            ReplicaRefusal::SeedTooOld => {
                "replica: the seed would lower this cluster's revision or position: take a newer snapshot, use a new cluster, or discard the data explicitly"
            }
            ReplicaRefusal::SeedDisablesAuth => {
                "replica: this cluster has authentication enabled and its source does not, and a replica copies the source's users: enable it on the source, or disable it here"
            }
            ReplicaRefusal::SourceTooOld => {
                "replica: the source is below cluster version 0.4: upgrade the source; if the replica follows a backup repository, also wait for a new base snapshot"
            }
            ReplicaRefusal::SourceNewer => {
                "replica: the source has a higher cluster version: upgrade this cluster first"
            }
            ReplicaRefusal::TransactionsOpen => {
                "replica: the cluster has open cross-cluster transactions: set transactions=refused and wait for them to finish, or resolve them with `quoratectl tx resolve`"
            }
            ReplicaRefusal::DemotionOutdated => {
                "replica: the cluster's role or membership changed after this demotion was requested: read its status, and demote it again if that is still intended"
            }
            ReplicaRefusal::OtherSuccessor => {
                "replica: the demotion names another cluster as its successor: use that cluster, or cancel the switchover"
            }
            ReplicaRefusal::TokenNotReached => {
                "replica: the replica has not applied the demotion yet: keep its follower process running, and try again"
            }
            ReplicaRefusal::TokenNotCurrent => {
                "replica: the handover token does not belong to the current demotion: use the token from the status of the fenced cluster"
            }
            ReplicaRefusal::TokenSpent => {
                "replica: this cluster has already used or declined the handover token: check the roles of both clusters"
            }
            ReplicaRefusal::CutoverCancelled => {
                "replica: another cutover from etcd has begun, so etcd may accept writes again: repeat the cutover"
            }
            ReplicaRefusal::HasData => {
                "replica: this cluster has data that another cluster may also serve: resume this cluster with the handover token, or promote it"
            }
        }
    }

    /// Whether this error rejects an ordinary client request, as opposed to a role change or a request from the
    /// follower process.
    pub fn is_for_clients(self) -> bool {
        self <= ReplicaRefusal::IsCutOff
    }
}
