//! The `ConsistentUser` resource and `spec.authentication` of a cluster.
#![allow(clippy::duplicated_attributes, reason = "several printer columns have the same type")]

use kube_derive::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::pods::Metadata;
use crate::status::Condition;
use crate::units;

/// Annotation on a ConsistentUser. Each new value rotates the credentials once.
pub const ANNOTATION_ROTATE: &str = "quorate.dev/rotate";
/// Label on a user's Secret: the name of the ConsistentUser.
pub const LABEL_USER: &str = "quorate.dev/user";

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterAuthentication {
    /// Whether clients must authenticate, for example as a ConsistentUser. A change restarts no member. Requires cluster version 0.3.
    pub enabled: bool,
    /// The keys that transactions coordinated by other clusters may access while authentication is enabled. By default, none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub participants: Vec<ParticipantGrant>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
pub struct ParticipantGrant {
    /// The coordinating cluster, as status.participants names it.
    #[schemars(length(min = 1, max = 127))]
    pub name: String,
    /// Restricts the grant to one ConsistentUser of that cluster. By default, it applies to all of its clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 50))]
    pub user: Option<String>,
    /// The keys in this cluster that the transactions may access.
    #[schemars(length(max = 64))]
    pub permissions: Vec<DeclaredPermission>,
}

#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[x_kube(validation = Rule::new("has(self.prefix) != has(self.key)").message("set exactly one of prefix and key"))]
pub struct DeclaredPermission {
    /// Selects the keys that start with this text. It has no wildcards. The empty string selects all keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub prefix: Option<String>,
    /// Selects a single key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub key: Option<String>,
    /// Read includes watches, and Write includes deletion. Locks and elections need ReadWrite.
    pub access: DeclaredAccess,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeclaredAccess {
    Read,
    Write,
    ReadWrite,
}

/// A user of a ConsistentCluster. The operator keeps its credentials in a Secret.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[kube(
    group = "quorate.dev",
    version = "v1alpha1",
    kind = "ConsistentUser",
    plural = "consistentusers",
    shortname = "qcu",
    namespaced,
    doc = "A user of a ConsistentCluster. The operator keeps its credentials in a Secret.",
    status = "ConsistentUserStatus",
    derive = "PartialEq",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterName"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason"),
    printcolumn(name = "Secret", type_ = "string", json_path = ".status.secretName"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 50")
        .message("metadata.name can have at most 50 characters, because it is part of a certificate's common name; choose a shorter name")
)]
#[x_kube(
    validation = Rule::new("self.clusterName == oldSelf.clusterName")
        .message("spec.clusterName cannot change; create another ConsistentUser"),
    validation = Rule::new("has(self.secretName) == has(oldSelf.secretName) && (!has(self.secretName) || self.secretName == oldSelf.secretName)")
        .message("spec.secretName cannot change; create another ConsistentUser")
)]
#[serde(rename_all = "camelCase")]
pub struct ConsistentUserSpec {
    /// Name of the ConsistentCluster in this namespace.
    #[schemars(length(min = 1, max = 40))]
    pub cluster_name: String,
    /// The keys that the user may access. Permissions add up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub permissions: Vec<DeclaredPermission>,
    /// Grants the role root: all keys, compaction, snapshots, membership and user management.
    #[serde(default)]
    pub superuser: bool,
    /// How the user authenticates. Defaults to Certificate if the operator issues the cluster's client certificates, and to Password
    /// otherwise. The JSON API needs Password. A change rotates the credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<LoginMethod>,
    /// Name of the Secret that the operator creates. Defaults to NAME-credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: Option<String>,
    /// Additional labels and annotations of the Secret.
    #[serde(default, skip_serializing_if = "Metadata::is_empty")]
    pub secret_metadata: Metadata,
    #[serde(default)]
    pub rotation: CredentialRotation,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginMethod {
    Certificate,
    Password,
}

/// When credentials are replaced. To rotate them now, give the annotation quorate.dev/rotate a new value.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct CredentialRotation {
    /// Time between automatic rotations, such as 30d. At least 1m and at least gracePeriod. By default, there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20), regex(pattern = units::DURATION_PATTERN))]
    pub interval: Option<String>,
    /// How long replaced credentials stay valid. 0s revokes them immediately. Defaults to 10m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20), regex(pattern = units::DURATION_PATTERN))]
    pub grace_period: Option<String>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("default" = {"observedGeneration": -1}))]
pub struct ConsistentUserStatus {
    /// The generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The Secret that holds the credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_name: Option<String>,
    /// The current user name in the cluster. It changes with each rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    /// When the current credentials were created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_rotation_time: Option<String>,
    /// When the last of the replaced credentials will be revoked. Absent after that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_valid_until: Option<String>,
    /// Ready is True when the cluster and the Secret match the spec.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}
