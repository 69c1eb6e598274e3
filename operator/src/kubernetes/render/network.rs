//! Renders the NetworkPolicy for a cluster's members. Ingress is denied unless listed, and egress is unrestricted. No
//! I/O.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::{
    IPBlock, NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use quorate_api::{NetworkPeer, TlsMode, names};
use quorate_plan::{Defaults, ValidatedCluster};

use super::objects;
use super::objects::{ADMIN_PORT, CLIENT_PORT, METRICS_PORT, PEER_PORT};

/// Label that the API server puts on every namespace.
const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";
const APP_NAME: &str = "app.kubernetes.io/name";
/// The name label of the operator's pods, as the chart sets it.
const OPERATOR: &str = "quorate-operator";
/// The name label that the Prometheus operator and Helm charts set on their pods.
const PROMETHEUS: &str = "prometheus";

/// Renders a cluster's policy. `home` is the operator's namespace, and `hash` identifies the inputs.
pub fn policy(cluster: &ValidatedCluster, home: &str, hash: &str) -> NetworkPolicy {
    let identity = &cluster.identity;
    let network = &cluster.network;
    let mut metadata = objects::owned_meta(identity, names::network_policy(&identity.name));
    let founded = cluster.defaults.number().map(|number| (names::ANNOTATION_DEFAULTS, number));
    let stamps = [(names::ANNOTATION_OBJECTS_HASH, hash)].into_iter().chain(founded);
    metadata.annotations = Some(stamps.map(|(key, value)| (key.to_owned(), value.to_owned())).collect());
    let members = pods(None, Some(objects::pod_selector(identity)));
    // In a NetworkPolicy, an empty peer list allows all sources.
    let unnamed = || if network.is_open() { Vec::new() } else { vec![pods(None, Some(BTreeMap::new()))] };
    let mut clients = given(&network.allow_from).unwrap_or_else(unnamed);
    if !clients.is_empty() {
        clients.extend(participants(cluster));
        clients.extend(
            cluster.grants().iter().map(|grant| pods(Some(labels([(NAMESPACE_NAME, &*grant.namespace)])), None)),
        );
    }
    let monitoring = given(&network.monitoring_from).unwrap_or_else(|| default_monitoring(cluster.defaults, home));
    // With client TLS, metrics use a separate port. While the TLS mode is being changed, members may serve metrics on
    // either port.
    let metrics: &[i32] = match cluster.tls.client.mode {
        TlsMode::Disabled if cluster.tls.admin() == TlsMode::Disabled => &[CLIENT_PORT],
        TlsMode::Disabled | TlsMode::Preferred => &[METRICS_PORT, CLIENT_PORT],
        TlsMode::Required => &[METRICS_PORT],
    };
    NetworkPolicy {
        metadata,
        spec: Some(NetworkPolicySpec {
            pod_selector: Some(selector(objects::pod_selector(identity))),
            policy_types: Some(vec!["Ingress".to_owned()]),
            ingress: Some(vec![
                rule(&[PEER_PORT], vec![members]),
                rule(&[CLIENT_PORT], clients),
                rule(&[ADMIN_PORT], vec![operator_pods(home)]),
                rule(metrics, monitoring),
            ]),
            egress: None,
        }),
    }
}

/// Returns the sources that may read metrics if the spec names none. Any pod can give itself a label, so only the
/// namespace restricts them. Older clusters keep admitting every namespace, so that their monitoring keeps working.
fn default_monitoring(defaults: Defaults, home: &str) -> Vec<NetworkPolicyPeer> {
    let prometheus = |namespaces| pods(namespaces, Some(labels([(APP_NAME, PROMETHEUS)])));
    if defaults >= Defaults::V6 {
        vec![prometheus(None), prometheus(Some(labels([(NAMESPACE_NAME, home)])))]
    } else {
        vec![prometheus(Some(BTreeMap::new()))]
    }
}

/// Returns the NetworkPolicy peers for the members of the other clusters that participate in transactions. These
/// members are admitted regardless of `allowFrom`.
fn participants(cluster: &ValidatedCluster) -> Vec<NetworkPolicyPeer> {
    let ours = (names::LABEL_MANAGED_BY, names::MANAGED_BY);
    let (clusters, namespaces) = cluster.transactions.callers();
    let of_clusters = clusters.map(|key| {
        let members = labels([ours, (names::LABEL_CLUSTER, key.name.as_str())]);
        pods(Some(labels([(NAMESPACE_NAME, key.namespace.as_str())])), Some(members))
    });
    let of_namespaces =
        namespaces.map(|name| pods(Some(labels([(NAMESPACE_NAME, name.as_str())])), Some(labels([ours]))));
    of_clusters.chain(of_namespaces).collect()
}

/// Returns the operator's namespace as it appears in an existing NetworkPolicy.
pub fn home(policy: &NetworkPolicy) -> Option<String> {
    let rules = policy.spec.as_ref()?.ingress.as_ref()?;
    let admin = rules
        .iter()
        .find(|rule| rule.ports.iter().flatten().any(|port| port.port == Some(IntOrString::Int(ADMIN_PORT))))?;
    admin.from.as_ref()?.first()?.namespace_selector.as_ref()?.match_labels.as_ref()?.get(NAMESPACE_NAME).cloned()
}

pub(crate) fn operator_pods(home: &str) -> NetworkPolicyPeer {
    pods(Some(labels([(NAMESPACE_NAME, home)])), Some(labels([(APP_NAME, OPERATOR)])))
}

pub(crate) fn rule(ports: &[i32], from: Vec<NetworkPolicyPeer>) -> NetworkPolicyIngressRule {
    let port = |port: &i32| NetworkPolicyPort {
        port: Some(IntOrString::Int(*port)),
        protocol: Some("TCP".to_owned()),
        ..NetworkPolicyPort::default()
    };
    NetworkPolicyIngressRule { from: Some(from), ports: Some(ports.iter().map(port).collect()) }
}

/// Converts the spec's peers. Returns `None` for an empty list, which a NetworkPolicy would treat as allowing all
/// sources.
fn given(peers: &[NetworkPeer]) -> Option<Vec<NetworkPolicyPeer>> {
    let peer = |peer: &NetworkPeer| {
        let NetworkPeer { namespace_selector, pod_selector, cidr } = peer;

        match cidr {
            Some(cidr) => NetworkPolicyPeer {
                ip_block: Some(IPBlock { cidr: cidr.clone(), ..IPBlock::default() }),
                ..NetworkPolicyPeer::default()
            },
            None => NetworkPolicyPeer {
                namespace_selector: objects::as_written(namespace_selector),
                pod_selector: objects::as_written(pod_selector),
                ip_block: None,
            },
        }
    };
    (!peers.is_empty()).then(|| peers.iter().map(peer).collect())
}

pub(crate) fn pods(
    namespaces: Option<BTreeMap<String, String>>,
    pods: Option<BTreeMap<String, String>>,
) -> NetworkPolicyPeer {
    NetworkPolicyPeer { namespace_selector: namespaces.map(selector), pod_selector: pods.map(selector), ip_block: None }
}

pub(crate) fn selector(labels: BTreeMap<String, String>) -> LabelSelector {
    LabelSelector { match_labels: (!labels.is_empty()).then_some(labels), ..LabelSelector::default() }
}

fn labels<const N: usize>(of: [(&str, &str); N]) -> BTreeMap<String, String> {
    of.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}
