//! Evaluates the rendered NetworkPolicy against a table of connections, with Kubernetes semantics: a policy denies all
//! traffic to the selected pods unless a rule allows it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use quorate_api::{
    ConsistentCluster, ConsistentClusterSpec, Labels, NetworkPeer, NetworkPolicyMode, ServiceType, TlsMode,
};
use quorate_operator::kubernetes::render::objects::{self, RecordFacts};
use quorate_operator::kubernetes::render::{network, pod as member_pod};
use quorate_plan::{Defaults, Intent, Observation, ValidatedCluster};

const HOME: &str = "quorate-system";

fn cluster(change: impl FnOnce(&mut ConsistentClusterSpec)) -> ValidatedCluster {
    let mut cluster = ConsistentCluster::new("orders", ConsistentClusterSpec::default());
    cluster.metadata.namespace = Some("shop".to_owned());
    cluster.metadata.uid = Some("2f1c".to_owned());
    change(&mut cluster.spec);
    match Intent::of(&cluster).with_defaults(&Observation::default()) {
        Intent::Run(cluster) => cluster,
        other => panic!("{other:?}"),
    }
}

/// The source of a connection.
struct From {
    namespace: &'static str,
    labels: &'static [(&'static str, &'static str)],
    ip: &'static str,
}

const fn pod(namespace: &'static str, labels: &'static [(&'static str, &'static str)]) -> From {
    From { namespace, labels, ip: "10.244.1.7" }
}

const MEMBER: &[(&str, &str)] =
    &[("quorate.dev/cluster-uid", "2f1c"), ("app.kubernetes.io/managed-by", "quorate"), ("quorate.dev/voter", "true")];
const NAMESAKE: &[(&str, &str)] = &[("quorate.dev/cluster-uid", "9d3e"), ("app.kubernetes.io/managed-by", "quorate")];
const OPERATOR: &[(&str, &str)] = &[("app.kubernetes.io/name", "quorate-operator")];
const PROMETHEUS: &[(&str, &str)] = &[("app.kubernetes.io/name", "prometheus")];
const SHOP: &[(&str, &str)] = &[("app", "shop")];

fn pairs(labels: &[(&str, &str)]) -> BTreeMap<String, String> {
    labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
}

fn selects(selector: &LabelSelector, labels: &BTreeMap<String, String>) -> bool {
    assert!(selector.match_expressions.is_none(), "this evaluator supports only matchLabels");
    selector.match_labels.iter().flatten().all(|(key, value)| labels.get(key) == Some(value))
}

fn is_within(ip: &str, cidr: &str) -> bool {
    let (network, bits) = cidr.split_once('/').expect("a network has a length");
    let bits: u32 = bits.parse().expect("a length is a number");
    match (ip.parse().expect("an address"), network.parse().expect("an address")) {
        (IpAddr::V4(ip), IpAddr::V4(network)) => {
            let mask = u32::MAX.checked_shl(32 - bits).unwrap_or(0);
            u32::from(ip) & mask == u32::from(network) & mask
        }
        _ => false,
    }
}

fn is_peer(peer: &NetworkPolicyPeer, own: &str, from: &From) -> bool {
    if let Some(block) = &peer.ip_block {
        return is_within(from.ip, &block.cidr);
    }
    let namespace = pairs(&[("kubernetes.io/metadata.name", from.namespace)]);
    let in_namespace = match &peer.namespace_selector {
        Some(selector) => selects(selector, &namespace),
        None => own == from.namespace,
    };
    in_namespace && peer.pod_selector.as_ref().is_none_or(|selector| selects(selector, &pairs(from.labels)))
}

fn lets_through(rule: &NetworkPolicyIngressRule, own: &str, from: &From, port: i32) -> bool {
    let ports = rule.ports.iter().flatten().any(|p| p.port == Some(IntOrString::Int(port)) && p.end_port.is_none());
    let any_port = rule.ports.as_ref().is_none_or(Vec::is_empty);
    let anybody = rule.from.as_ref().is_none_or(Vec::is_empty);
    (ports || any_port) && (anybody || rule.from.iter().flatten().any(|peer| is_peer(peer, own, from)))
}

fn may(policy: &NetworkPolicy, from: &From, port: i32) -> bool {
    let spec = policy.spec.as_ref().expect("a policy has a spec");
    let own = policy.metadata.namespace.as_deref().expect("the policy has a namespace");
    let member = spec.pod_selector.as_ref().expect("the policy selects pods");
    assert!(selects(member, &pairs(MEMBER)), "the policy selects the members");
    assert!(!selects(member, &pairs(NAMESAKE)), "the policy does not select another cluster's members");
    assert_eq!(spec.policy_types.as_deref(), Some(&["Ingress".to_owned()][..]));
    spec.ingress.iter().flatten().any(|rule| lets_through(rule, own, from, port))
}

/// Each row lists whether the source may reach the client, peer, admin and metrics ports.
fn check(cluster: &ValidatedCluster, rows: &[(&str, From, [bool; 4])]) {
    let policy = network::policy(cluster, HOME, "h");
    for (who, from, wanted) in rows {
        let found = [2379, 2380, 2381, 2382].map(|port| may(&policy, from, port));
        assert_eq!(&found, wanted, "{who}: client, peer, admin, metrics");
        assert!(!may(&policy, from, 8080), "{who}: an unused port");
    }
}

#[test]
fn the_default_network_policy_admits_the_same_namespace_the_peers_and_the_operator() {
    let rows = [
        ("a pod of the namespace", pod("shop", SHOP), [true, false, false, false]),
        ("a member of the cluster", pod("shop", MEMBER), [true, true, false, false]),
        ("a member of another cluster in the namespace", pod("shop", NAMESAKE), [true, false, false, false]),
        ("a pod with the members' labels in another namespace", pod("other", MEMBER), [false, false, false, false]),
        ("a pod of another namespace", pod("other", SHOP), [false, false, false, false]),
        ("the operator", pod(HOME, OPERATOR), [false, false, true, false]),
        ("another pod in the operator's namespace", pod(HOME, SHOP), [false, false, false, false]),
        ("a pod with the operator's label in another namespace", pod("other", OPERATOR), [false, false, false, false]),
        ("a Prometheus in the namespace", pod("shop", PROMETHEUS), [true, false, false, true]),
        ("a Prometheus beside the operator", pod(HOME, PROMETHEUS), [false, false, false, true]),
        ("a pod with the label of Prometheus in another namespace", pod("other", PROMETHEUS), [false; 4]),
        ("somebody outside", From { namespace: "", labels: &[], ip: "192.0.2.9" }, [false, false, false, false]),
    ];
    check(&cluster(|_| {}), &rows);
}

#[test]
fn policy_admits_monitoring_to_the_port_that_serves_metrics() {
    let plain = cluster(|spec| {
        (spec.tls.client.mode, spec.tls.peer.mode) = (Some(TlsMode::Disabled), Some(TlsMode::Disabled));
    });
    check(&plain, &[("a Prometheus", pod(HOME, PROMETHEUS), [true, false, false, false])]);
    let between = cluster(|spec| spec.tls.client.mode = Some(TlsMode::Preferred));
    check(&between, &[("a Prometheus", pod(HOME, PROMETHEUS), [true, false, false, true])]);
    for cluster in [plain, between] {
        check(&cluster, &[("a pod of an unlisted namespace", pod("other", PROMETHEUS), [false; 4])]);
    }
}

#[test]
fn a_cluster_of_an_earlier_release_still_admits_prometheus_from_any_namespace() {
    let mut older = cluster(|_| {});
    older.defaults = Defaults::parse(Some("5"));
    check(&older, &[("a Prometheus", pod("monitoring", PROMETHEUS), [false, false, false, true])]);
    assert_ne!(older.policy_hash(HOME), cluster(|_| {}).policy_hash(HOME));
}

#[test]
fn allow_from_replaces_the_default_namespace_rule() {
    let labels = |labels: &[(&str, &str)]| Some(Labels { match_labels: pairs(labels), ..Labels::default() });
    let listed = cluster(|spec| {
        spec.network.allow_from = vec![
            NetworkPeer { pod_selector: labels(SHOP), ..NetworkPeer::default() },
            NetworkPeer {
                namespace_selector: labels(&[("kubernetes.io/metadata.name", "billing")]),
                ..NetworkPeer::default()
            },
            NetworkPeer { cidr: Some("192.0.2.0/24".to_owned()), ..NetworkPeer::default() },
        ];
        spec.network.monitoring_from =
            vec![NetworkPeer { namespace_selector: labels(&[]), pod_selector: labels(&[("app", "vm")]), cidr: None }];
    });
    let rows = [
        ("a pod that is named", pod("shop", SHOP), [true, false, false, false]),
        ("another pod of the namespace", pod("shop", &[("app", "cart")]), [false, false, false, false]),
        ("a pod with that label in another namespace", pod("other", SHOP), [false, false, false, false]),
        ("any pod of a listed namespace", pod("billing", &[("app", "x")]), [true, false, false, false]),
        ("a listed network", From { namespace: "", labels: &[], ip: "192.0.2.9" }, [true, false, false, false]),
        ("an adjacent network", From { namespace: "", labels: &[], ip: "192.0.3.9" }, [false, false, false, false]),
        ("a listed metrics collector", pod("any", &[("app", "vm")]), [false, false, false, true]),
        ("the default one", pod(HOME, PROMETHEUS), [false, false, false, false]),
        ("the operator still", pod(HOME, OPERATOR), [false, false, true, false]),
    ];
    check(&listed, &rows);
}

#[test]
fn external_clients_reach_only_the_client_port() {
    let outside = || From { namespace: "", labels: &[], ip: "192.0.2.9" };
    let exposed = |allow_from: Vec<NetworkPeer>| {
        cluster(move |spec| {
            spec.network.client_service.kind = Some(ServiceType::LoadBalancer);
            spec.network.allow_from = allow_from;
        })
    };
    check(&exposed(Vec::new()), &[("somebody outside", outside(), [true, false, false, false])]);
    let listed = exposed(vec![NetworkPeer { cidr: Some("10.0.0.0/8".to_owned()), ..NetworkPeer::default() }]);
    check(&listed, &[("a pod that is not listed", outside(), [false, false, false, false])]);
    assert_ne!(
        exposed(Vec::new()).policy_hash(HOME),
        cluster(|_| {}).policy_hash(HOME),
        "the hash changes, so the policy is rewritten"
    );
}

#[test]
fn policy_records_the_operator_namespace_and_exists_only_if_enabled() {
    assert_eq!(network::home(&network::policy(&cluster(|_| {}), HOME, "h")).as_deref(), Some(HOME));
    assert!(cluster(|_| {}).policy_hash(HOME).is_some());
    let off = cluster(|spec| spec.network.policy = Some(NetworkPolicyMode::Disabled));
    assert_eq!(off.policy_hash(HOME), None);
}

/// Users copy this policy into namespaces that deny egress by default.
#[test]
fn documented_egress_policy_allows_peer_traffic() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operate/network.md");
    let page = std::fs::read_to_string(page).expect("the page exists");
    let text = page.split("```yaml\n").find(|block| block.contains("[Egress]")).expect("the page contains the policy");
    let documented: NetworkPolicy =
        yaml_serde::from_str(text.split("```").next().unwrap_or_default()).expect("a NetworkPolicy");
    let documented = documented.spec.expect("the policy has a spec");
    let facts =
        RecordFacts { name: "orders-b", start: None, template_hash: "", is_voter: true, others: &[], succeeds: None };
    let made = serde_json::to_value(member_pod::template(&cluster(|_| {}), facts)).expect("plain data");
    let selects = |selector: Option<&LabelSelector>| {
        let mut labels = selector.and_then(|s| s.match_labels.as_ref()).into_iter().flatten();
        labels.all(|(key, value)| made["metadata"]["labels"][key] == value.as_str())
    };
    assert!(selects(documented.pod_selector.as_ref()));
    let rules = documented.egress.unwrap_or_default();
    let is_for =
        |port: i32| move |ports: &[NetworkPolicyPort]| ports.iter().any(|p| p.port == Some(IntOrString::Int(port)));
    let find = |port: i32| rules.iter().find(|rule| rule.ports.as_deref().is_some_and(is_for(port)));
    assert!(find(53).is_some_and(|rule| rule.to.is_none()), "DNS is allowed to any destination");
    let peers = find(objects::PEER_PORT).and_then(|rule| rule.to.as_ref()).expect("members are named");
    assert!(peers.iter().all(|peer| selects(peer.pod_selector.as_ref())));
}

/// Amazon's VPC CNI allows egress to a Service only if the rule's pod selector matches the Service's selector.
#[test]
fn the_egress_rules_of_the_manual_match_the_selectors_of_the_services() {
    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operate/network.md");
    let manual = std::fs::read_to_string(manual).unwrap();
    let blocks = manual.split("```").filter_map(|block| block.strip_prefix("yaml\n"));
    let policies = blocks.filter(|block| block.contains("kind: NetworkPolicy"));
    let rules =
        policies.flat_map(|block| yaml_serde::from_str::<NetworkPolicy>(block).unwrap().spec.unwrap().egress.unwrap());
    let targets: Vec<_> = rules.filter_map(|rule| rule.to).flatten().filter_map(|peer| peer.pod_selector).collect();
    assert_eq!(targets.len(), 3);

    let cluster = cluster(|_| ());
    let [_, client, _] = objects::services(&cluster, "hash");
    let member = objects::member_service(&cluster.identity, "orders-b7xk2", "uid");
    let endpoint = objects::endpoint_service(&cluster.identity, "orders-endpoint-0", "orders-b7xk2");
    for service in [client, member, endpoint] {
        let selector = service.spec.unwrap().selector.unwrap();
        assert!(targets.iter().all(|target| selects(target, &selector)), "{selector:?}");
    }
}
