//! `spec.transactions`: the other clusters with which this cluster runs transactions. Members apply changes to this
//! field without a restart.

use kube_derive::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of participants, and of allowed namespaces.
pub const PARTICIPANTS_MAX: usize = 15;

/// The other clusters that can share transactions with this cluster. A transaction takes effect in all of its clusters
/// or in none.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ClusterTransactions {
    /// The other clusters. Each of them must list this cluster as a participant too, or allow this cluster's namespace.
    /// The condition ParticipantsReady reports missing configuration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 15))]
    pub participants: Vec<ParticipantRef>,
    /// Other namespaces whose clusters may list this cluster as a participant without being listed in this cluster's
    /// participants. Clusters in the same namespace must always list each other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 15), inner(length(min = 1, max = 63)), extend("x-kubernetes-list-type" = "set"))]
    pub allowed_namespaces: Vec<String>,
}

impl ClusterTransactions {
    pub fn is_default(&self) -> bool {
        *self == ClusterTransactions::default()
    }
}

/// Either a ConsistentCluster, or a cluster outside Kubernetes with its endpoints.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.tls) || has(self.endpoints)")
        .message("spec.transactions.participants: tls is only for clusters with endpoints, because the operator knows the certificates of a ConsistentCluster; remove it")
)]
pub struct ParticipantRef {
    /// Name of the ConsistentCluster, or any name for a cluster outside Kubernetes. Transactions refer to the
    /// participant by this name, or by NAME.NAMESPACE if it is in another namespace.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,
    /// Namespace of the ConsistentCluster. Defaults to the namespace of this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub namespace: Option<String>,
    /// Client URLs of a cluster outside Kubernetes, such as https://10.0.0.1:2379.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 9), inner(length(min = 1, max = 300)))]
    pub endpoints: Vec<String>,
    /// How the members of a cluster outside Kubernetes are authenticated. Required if its endpoints begin with
    /// https://.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<ParticipantCertificates>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ParticipantCertificates {
    /// The value of --tls-cluster on the members of that cluster.
    #[schemars(length(min = 1, max = 63))]
    pub cluster: String,
    /// The CA certificates that sign the certificates of those members, in PEM.
    #[serde(rename = "authorities")]
    #[schemars(length(min = 1, max = 4000))]
    pub cas: String,
}
