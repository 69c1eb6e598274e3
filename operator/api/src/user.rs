//! The `ConsistentUser` resource and `spec.authentication` of a cluster.
#![allow(clippy::duplicated_attributes, reason = "several printer columns have the same type")]

use std::collections::BTreeMap;

use kube_derive::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::pods::Metadata;
use crate::quantity;
use crate::rules;
use crate::status::Condition;

/// Annotation on a ConsistentUser. Each new value rotates the credentials once.
pub const ANNOTATION_ROTATE: &str = "quorate.dev/rotate";
/// On the ConsistentCluster, written by the operator: the most recent logins that were revoked because their user or
/// grant was removed, separated by commas. The operator deletes them again if a restore brings them back.
pub const ANNOTATION_REVOKED: &str = "quorate.dev/revoked-logins";
/// Label on a user's Secret: the name of the ConsistentUser.
pub const LABEL_USER: &str = "quorate.dev/user";

#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[x_kube(
    validation = Rule::new("self.enabled || !has(self.grants) || size(self.grants) == 0")
        .message("spec.authentication.grants cannot limit users while authentication is disabled; set enabled to true, or remove the grants")
)]
pub struct ClusterAuthentication {
    /// Whether clients must authenticate, for example as a ConsistentUser. A change restarts no member.
    pub enabled: bool,
    /// The keys that transactions coordinated by other clusters may access while authentication is enabled. By default,
    /// none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub participants: Vec<ParticipantGrant>,
    /// The other namespaces whose ConsistentUsers may use this cluster, and their limits. Removing an entry revokes its
    /// users.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["namespace"]))]
    pub grants: Vec<NamespaceGrant>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceGrant {
    /// The namespace of the ConsistentUsers. The cluster's NetworkPolicy admits its pods.
    #[schemars(length(min = 1, max = 47), pattern(r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub namespace: String,
    /// The keys that these users may be given access to.
    #[schemars(length(max = 16))]
    pub permissions: Vec<DeclaredPermission>,
    /// Limits for all users of the namespace together. A user's own quota applies in addition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = rules::remove_all)]
    pub quota: Option<UserQuota>,
    /// How many ConsistentUsers of the namespace are served, the oldest first. Defaults to 16.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32))]
    pub max_users: Option<i32>,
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
    category = "quorate",
    namespaced,
    doc = "A user of a ConsistentCluster. The operator keeps its credentials in a Secret.",
    status = "ConsistentUserStatus",
    derive = "PartialEq",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterName"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason"),
    printcolumn(name = "Quota", type_ = "string", json_path = ".status.conditions[?(@.type==\"WithinQuota\")].reason"),
    printcolumn(name = "Secret", type_ = "string", json_path = ".status.secretName"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 50")
        .message("metadata.name can have at most 50 characters, because it is part of a certificate's common name; choose a shorter name")
)]
#[x_kube(
    validation = Rule::new("self.clusterName == oldSelf.clusterName")
        .message("spec.clusterName cannot change; create another ConsistentUser"),
    validation = Rule::new("has(self.clusterNamespace) == has(oldSelf.clusterNamespace) && (!has(self.clusterNamespace) || self.clusterNamespace == oldSelf.clusterNamespace)")
        .message("spec.clusterNamespace cannot change; create another ConsistentUser"),
    validation = Rule::new("has(self.secretName) == has(oldSelf.secretName) && (!has(self.secretName) || self.secretName == oldSelf.secretName)")
        .message("spec.secretName cannot change; create another ConsistentUser")
)]
#[serde(rename_all = "camelCase")]
pub struct ConsistentUserSpec {
    /// Name of the ConsistentCluster.
    #[schemars(length(min = 1, max = 40))]
    pub cluster_name: String,
    /// Namespace of the ConsistentCluster. Defaults to this namespace. A cluster in another namespace must list this
    /// one in spec.authentication.grants, which limits the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), pattern(r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub cluster_namespace: Option<String>,
    /// The keys that the user may access. The user has the union of all listed permissions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub permissions: Vec<DeclaredPermission>,
    /// Grants the role root: all keys, compaction, snapshots, membership and user management.
    #[serde(default)]
    pub superuser: bool,
    /// How the user authenticates. Defaults to Certificate if the operator issues the cluster's client certificates,
    /// and to Password otherwise. The JSON API needs Password. A change rotates the credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<LoginMethod>,
    /// Name of the Secret that the operator creates. Defaults to NAME-credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: Option<String>,
    /// Additional labels and annotations of the Secret.
    #[serde(default, skip_serializing_if = "Metadata::is_empty")]
    pub secret_metadata: Metadata,
    /// Other names for the keys of the Secret, for programs that expect particular names.
    #[serde(default, skip_serializing_if = "SecretKeys::is_default")]
    pub secret_keys: SecretKeys,
    #[serde(default)]
    pub rotation: CredentialRotation,
    /// Limits on the cluster resources that the user may consume. An empty quota sets no limits and only reports the
    /// usage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<UserQuota>,
}

/// The names of the keys in a user's Secret. They must differ from each other.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct SecretKeys {
    /// The key of the members' certificate authorities. Defaults to ca.crt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SECRET_KEY_PATTERN))]
    pub ca: Option<String>,
    /// The key of the client certificate. Defaults to tls.crt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SECRET_KEY_PATTERN))]
    pub certificate: Option<String>,
    /// The key of the private key. Defaults to tls.key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SECRET_KEY_PATTERN))]
    pub private_key: Option<String>,
    /// The key of the URL of the cluster's Service. Defaults to endpoints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SECRET_KEY_PATTERN))]
    pub endpoints: Option<String>,
    /// The key of the comma-separated URLs of the endpoint Services. Defaults to member-endpoints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SECRET_KEY_PATTERN))]
    pub member_endpoints: Option<String>,
    /// The key of the user name. Defaults to username.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SECRET_KEY_PATTERN))]
    pub username: Option<String>,
    /// The key of the password. Defaults to password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SECRET_KEY_PATTERN))]
    pub password: Option<String>,
}

const SECRET_KEY_PATTERN: &str = r"^\.?[-_a-zA-Z0-9][-._a-zA-Z0-9]*$";

impl SecretKeys {
    fn is_default(&self) -> bool {
        *self == SecretKeys::default()
    }

    /// Returns the default name and the chosen name of each key.
    pub fn names(&self) -> [(&'static str, &str); 7] {
        let SecretKeys { ca, certificate, private_key, endpoints, member_endpoints, username, password } = self;
        [
            ("ca.crt", ca),
            ("tls.crt", certificate),
            ("tls.key", private_key),
            ("endpoints", endpoints),
            ("member-endpoints", member_endpoints),
            ("username", username),
            ("password", password),
        ]
        .map(|(default, chosen)| (default, chosen.as_deref().unwrap_or(default)))
    }
}

/// Limits on the cluster resources that a user may consume. A resource without a value is unlimited. Deletes and lease
/// renewals are never refused.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct UserQuota {
    /// The key prefixes to which bytes, historyBytes and registerBytes apply. These limits count all keys under the
    /// prefixes, regardless of which user wrote them. Defaults to the prefixes that the user may write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), inner(length(max = 1024)))]
    pub prefixes: Option<Vec<String>>,
    /// Total size of the current keys and values, such as 100Mi. Each key counts an additional 256 bytes.
    #[serde(default, deserialize_with = "quantity::read_optional", skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "quantity::size")]
    pub bytes: Option<String>,
    /// Total size of the replaced and deleted versions that have not been compacted. When this limit is exceeded, puts
    /// are refused until the next compaction. In clusters created by release 0.6 or later, it defaults to bytes, but at
    /// least 1Mi.
    #[serde(default, deserialize_with = "quantity::read_optional", skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "quantity::size")]
    pub history_bytes: Option<String>,
    /// Size of the registers.
    #[serde(default, deserialize_with = "quantity::read_optional", skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "quantity::size")]
    pub register_bytes: Option<String>,
    /// Puts per second on each member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub writes_per_second: Option<i64>,
    /// Bytes put per second on each member, such as 1Mi.
    #[serde(default, deserialize_with = "quantity::read_optional", skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "quantity::size")]
    pub write_bytes_per_second: Option<String>,
    /// Number of leases, including the leases that client libraries grant for request IDs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub leases: Option<i64>,
    /// Number of sessions. A session is a lease under which the cluster stores request IDs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub sessions: Option<i64>,
    /// Number of writes that wait for their replicas under a rollback policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub pending_writes: Option<i64>,
    /// Number of open transactions across clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub transactions: Option<i64>,
    /// Number of watchers on each member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub watchers: Option<i64>,
    /// Number of lock and election calls that wait on each member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub lock_waiters: Option<i64>,
    /// If true, the limits are not enforced. Requests that exceed a limit are only counted in the members' metrics, and
    /// are neither refused nor delayed.
    #[serde(default)]
    pub report_only: bool,
}

/// A user's quota as the cluster last reported it.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct UserQuotaStatus {
    /// The limits in force, under the names of spec.quota. Sizes are in bytes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<String, i64>,
    /// The current usage, with the same field names as spec.quota. The operator reads it about every 15 seconds. The
    /// usage of rates, watchers and lock waiters is reported only in the members' metrics.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub used: BTreeMap<String, i64>,
    /// Whether the limits are only reported and not enforced.
    #[serde(default)]
    pub report_only: bool,
    /// When a change of the limits or the usage was last recorded.
    #[serde(default)]
    pub last_update_time: String,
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
    /// Time between automatic rotations, such as 30d. It must be at least 1m, and at least as long as gracePeriod. By
    /// default, credentials are not rotated automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20), transform = rules::duration)]
    pub interval: Option<String>,
    /// How long replaced credentials stay valid. 0s revokes them immediately. Defaults to 10m. Only the four most
    /// recently replaced credentials stay valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20), transform = rules::duration)]
    pub grace_period: Option<String>,
}

/// The credentials and the quota of the user, as the operator last applied them.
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
    /// The limits and usage of spec.quota, or of the quota in the namespace's grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<UserQuotaStatus>,
    /// Ready is True when the cluster and the Secret match the spec. Stalled is True while an edit is needed.
    /// WithinQuota is False while the user has reached a limit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}
