//! Runs a cluster under enforced NetworkPolicies: those that the operator generates, and those of the manual.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::backups;
use super::common::{beside, edit, up};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, text};
use crate::poll;

const PROBE: &str = "policy-probe";

pub async fn network_policies(suite: &Cluster) -> Result<String> {
    let mut site = Cluster { args: suite.args.clone(), api: suite.api.clone() };
    site.args.namespace = format!("{}-policies", suite.args.namespace);
    suite.kubectl(&["create", "namespace", &site.args.namespace], None).await?;
    let outcome = async {
        enforce(suite, "start").await?;
        let policies = start_cluster(&site).await?;
        check_ports(&site, suite).await?;
        check_backups(&site).await?;
        check_selectors(&site, &policies).await
    };
    let outcome = outcome.await;
    if outcome.is_err() {
        site.print_evidence().await;
    }
    enforce(suite, "stop").await?;
    suite.mine(&["delete", "pod", PROBE, "--ignore-not-found"]).await?;
    suite.kubectl(&["delete", "namespace", &site.args.namespace], None).await?;
    outcome.map(|()| String::new())
}

/// Starts or stops the controller on the nodes of the locally built image. The published image always enforces
/// policies.
async fn enforce(cluster: &Cluster, verb: &str) -> Result<()> {
    let script = format!("[ ! -e /usr/local/bin/pod-network ] || /opt/network-policies/enforce {verb}");
    for node in cluster.nodes().await? {
        let done = cluster.node(&["exec", &node, "sh", "-c", &script]).await;
        done.context("cannot run the NetworkPolicy controller, which xtask installs only with --all")?;
    }
    Ok(())
}

/// Denies all traffic in the namespace, applies the manual's policies, and creates a cluster. Returns those policies.
async fn start_cluster(site: &Cluster) -> Result<Vec<Value>> {
    let manual = std::fs::read_to_string(site.args.manifest.with_file_name("../docs/operate/network.md"))?;
    let blocks = manual.split("```").filter_map(|block| block.strip_prefix("yaml\n"));
    let blocks = blocks.filter(|block| block.contains("kind: NetworkPolicy"));
    let policies = blocks.map(yaml_serde::from_str).collect::<Result<Vec<Value>, _>>()?;
    let policy = |name: &str, spec: Value| json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name}, "spec": spec});
    let unrestricted = json!({"matchLabels": {"app": "unrestricted"}});
    let own = [
        policy("deny", json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]})),
        policy("unrestricted", json!({"podSelector": unrestricted, "policyTypes": ["Egress"], "egress": [{}]})),
        beside(NAME, 3, json!({"size": "1Gi"})),
    ];
    site.apply(&json!({"apiVersion": "v1", "kind": "List", "items": ([&policies[..], &own].concat())})).await?;
    up(site, NAME).await?;
    Ok(policies)
}

async fn check_ports(site: &Cluster, outside: &Cluster) -> Result<()> {
    let container = json!({"name": "probe", "image": "quorate.dev/busybox:1.35", "command": ["sleep", "3600"]});
    let spec = json!({"containers": [container], "terminationGracePeriodSeconds": 0});
    for namespace in [site, outside] {
        namespace.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": PROBE}, "spec": spec})).await?;
    }
    let member = text(site.owned("pods").await?.first().context("there is no member")?, "/status/podIP");
    // Consecutive expectations for a pod differ, so that outdated firewall rules cannot satisfy them.
    await_ports(site, "app=shop", NAME, "2379").await?;
    await_ports(site, "app=other", &member, "").await?;
    await_ports(site, "app=unrestricted", &member, "2379").await?;
    await_ports(site, "app.kubernetes.io/name=prometheus", &member, "2379 2382").await?;
    await_ports(site, "app.kubernetes.io/name=quorate-operator", &member, "2379").await?;
    await_ports(outside, "app.kubernetes.io/name=prometheus", &member, "").await?;
    check_operator_port(outside, &spec).await?;

    let peers =
        json!([{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": outside.args.namespace}}}]);
    edit(site, NAME, json!({"network": {"allowFrom": peers, "monitoringFrom": peers}})).await?;
    await_ports(outside, "app=other", &member, "2379 2382").await?;
    await_ports(site, "app=unrestricted", &member, "").await
}

/// Only Prometheus in the operator's own namespace may reach the operator's port.
async fn check_operator_port(outside: &Cluster, probe_spec: &Value) -> Result<()> {
    let mut home = Cluster { args: outside.args.clone(), api: outside.api.clone() };
    home.args.namespace.clone_from(&outside.args.operator_namespace);
    let selector = "--selector=app.kubernetes.io/name=quorate-operator";
    let operator = home.mine(&["get", "pods", selector, "--output=jsonpath={.items[0].status.podIP}"]).await?;
    home.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": PROBE}, "spec": probe_spec})).await?;
    let outcome = async {
        await_ports(&home, "app.kubernetes.io/name=prometheus", &operator, "8080").await?;
        await_ports(&home, "app.kubernetes.io/name=other", &operator, "").await?;
        await_ports(outside, "app.kubernetes.io/name=prometheus", &operator, "").await
    };
    let outcome = outcome.await;
    home.mine(&["delete", "pod", PROBE]).await?;
    outcome
}

/// Labels the probe pod of a namespace, and waits until it can connect to exactly these ports of `host`.
async fn await_ports(from: &Cluster, label: &str, host: &str, expected: &str) -> Result<()> {
    from.mine(&["label", "--overwrite", "pod", PROBE, label]).await?;
    let script =
        format!("echo $(for port in 2379 2380 2381 2382 8080; do nc -w 3 {host} $port -e true && echo $port; done)");
    let what = format!("a pod with {label} in {} to reach only the ports [{expected}]", from.args.namespace);
    poll::until(&what, LIMIT, POLL, async || {
        let open = from.mine(&["exec", PROBE, "--", "sh", "-c", &script]).await?;
        ensure!(open.trim() == expected, "it reaches [{}]", open.trim());
        Ok(())
    })
    .await
}

/// Backup pods must reach the members, and the operator must reach the archiver.
async fn check_backups(site: &Cluster) -> Result<()> {
    backups::apply(site, &std::fs::read_to_string(site.args.manifest.with_file_name("backups/volume.yaml"))?).await?;
    for condition in ["--for=condition=Ready", "--for=condition=Archiving"] {
        site.mine(&["wait", condition, "qcsb/orders-volume", "--timeout=140s"]).await?;
    }
    Ok(())
}

/// Applies the additional rule of Amazon's VPC CNI: an egress rule must match the selector of each Service.
async fn check_selectors(site: &Cluster, policies: &[Value]) -> Result<()> {
    let services = site.owned("services").await?;
    for policy in policies {
        let labels = policy.pointer("/spec/egress/1/to/0/podSelector/matchLabels").and_then(Value::as_object);
        let labels = labels.context("the second rule of the policy selects no pods")?;
        for selector in services.iter().filter_map(|service| service.pointer("/spec/selector")) {
            ensure!(
                labels.iter().all(|(key, value)| selector[key] == *value),
                "EKS would block the Service of {selector}"
            );
        }
    }
    Ok(())
}
