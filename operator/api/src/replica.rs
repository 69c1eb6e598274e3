//! `spec.replica` and `status.replica`. These fields describe a replica cluster, the source that it replicates, and
//! switchovers between the replica and its source.

use kube_derive::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::repository::BackupRepository;
use crate::rules;
use crate::{Resources, ScratchVolume, SecretRef};

#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.role == 'Primary' || has(self.source)")
        .message("spec.replica.source is required while role is Replica; name the cluster or repository to follow"),
    validation = Rule::new("!has(self.delay) || !self.delay.matches('[1-9]') || !has(self.source) || !has(self.source.etcd)")
        .message("spec.replica.delay cannot be used with an etcd source; remove it")
)]
pub struct ClusterReplica {
    /// Whether this cluster accepts writes (Primary) or follows its source (Replica). To switch over, exchange the
    /// roles of the two clusters, in any order. A replica becomes the primary only after the old primary has handed
    /// over all writes, or after you request a failover with the annotation quorate.dev/failover.
    pub role: ReplicaRole,
    /// The source that this cluster follows while it is a replica. On a primary, set this to the replica that takes
    /// over in a switchover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<ReplicaSource>,
    /// How long the replica waits before it applies each write from a Quorate cluster or a repository, such as 1h.
    /// Defaults to no delay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20), transform = rules::duration)]
    pub delay: Option<String>,
    /// Permits a switchover although this cluster has quorum registers, which are not replicated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leave_registers: bool,
    /// Resources of the follower pod, which copies the source. Defaults to small requests and the limits of a member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// Downloads the snapshot of an etcd source to a temporary volume instead of the node's disk. Other sources need no
    /// space, and ignore this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scratch_volume: Option<Box<ScratchVolume>>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaRole {
    Primary,
    Replica,
}

#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("(has(self.clusterName) ? 1 : 0) + (has(self.quorate) ? 1 : 0) + (has(self.etcd) ? 1 : 0) + (has(self.repository) ? 1 : 0) == 1")
        .message("spec.replica.source: set exactly one of clusterName, quorate, etcd and repository"),
    validation = Rule::new("has(self.repository) ? has(self.path) : !has(self.path) && !has(self.history)")
        .message("spec.replica.source: repository needs a path such as shop/orders, and path and history need repository")
)]
pub struct ReplicaSource {
    /// A ConsistentCluster in this namespace. The operator supplies its addresses and credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 40))]
    pub cluster_name: Option<String>,
    /// A Quorate cluster in another namespace or at another site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorate: Option<RemoteCluster>,
    /// An etcd cluster of version 3.5.22 or later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<RemoteCluster>,
    /// The repository of a ConsistentScheduledBackup that archives the log of the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository: Option<Box<BackupRepository>>,
    /// The source cluster's folder in the repository, which is the source's NAMESPACE/NAME. Only with repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub path: Option<String>,
    /// Selects one backup history in the folder. This field is needed if unrelated clusters have used the folder. Only
    /// with repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub history: Option<String>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct RemoteCluster {
    /// Client URLs, such as https://orders.example.com:2379.
    #[schemars(length(min = 1, max = 9), inner(length(min = 1, max = 300)))]
    pub endpoints: Vec<String>,
    /// A Secret in this namespace with ca.crt and, if the source requires a client certificate, tls.crt and tls.key. It
    /// can be a copy of the Secret of a ConsistentUser. If the source has authentication enabled, the user needs the
    /// role root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_secret_ref: Option<SecretRef>,
    /// A Secret in this namespace with the username and password of a user that has the role root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<SecretRef>,
    /// The name to expect in the certificates of the source. Defaults to the host of each endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub tls_server_name: Option<String>,
}

/// The role of the cluster (primary, replica or demoted), as its members have stored it.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ObservedRole {
    #[default]
    Primary,
    Replica,
    /// A former primary that has stopped accepting writes, and does not follow its successor yet.
    Demoted,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ClusterReplicaStatus {
    /// Primary accepts writes. Replica follows a source. Demoted has stopped accepting writes, and does not follow its
    /// successor yet.
    pub role: ObservedRole,
    /// The source that the replica follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The revision that this cluster has reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// The newest revision that the replica has seen at its source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_revision: Option<i64>,
    /// The replica has every write that its source acknowledged before this time. A failover can lose later writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_time: Option<String>,
    /// The age of completeTime, including spec.replica.delay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_seconds: Option<i64>,
    /// On a primary, the status.clusterID of the replica that would take over in a switchover. Not set while no replica
    /// is ready to take over.
    #[serde(default, rename = "successorClusterID", skip_serializing_if = "Option::is_none")]
    pub successor_cluster_id: Option<String>,
    /// The pod that copies the source. Its log has the details of a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follower_pod: Option<String>,
    /// Set while spec.replica.role is Primary but the source has not handed over and does not respond. To make this
    /// cluster the primary without the source, set the annotation quorate.dev/failover to this value. The value expires
    /// when it is used, when the source responds, or when the spec is edited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover_token: Option<String>,
    /// Set while the cluster cannot follow its source with the data that it has. To discard that data and copy the
    /// source again, set the annotation quorate.dev/reseed to this value. The value expires when it is used or the spec
    /// is edited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reseed_token: Option<String>,
}
