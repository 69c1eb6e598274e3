//! Scenarios with platform constraints: user IDs assigned by the platform, and a service mesh with strict mutual TLS.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::common::{beside, edit, object, up};
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, conditions, text};
use crate::poll;

/// An admission policy rejects pods that set their own user or group ID. The status must show the policy's message, and
/// changing one field of the spec must be enough to satisfy the policy.
pub async fn own_users(cluster: &Cluster) -> Result<String> {
    let (name, policy) = ("own-users", "quorate-e2e-own-users");
    let is_ours = format!("object.metadata.?labels['quorate.dev/cluster'].orValue('') == '{name}'");
    let leaves_users = "!has(object.spec.securityContext) || (!has(object.spec.securityContext.runAsUser) && \
                        !has(object.spec.securityContext.fsGroup))";
    let rule = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy", "metadata": {"name": policy},
        "spec": {
            "matchConstraints": {"resourceRules": [
                {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]},
            ]},
            "matchConditions": [{"name": "ours", "expression": is_ours}],
            "validations": [{"expression": leaves_users, "message": "users are the platform's to choose"}],
        },
    });
    let binding = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicyBinding",
        "metadata": {"name": policy}, "spec": {"policyName": policy, "validationActions": ["Deny"]},
    });
    cluster.apply(&rule).await?;
    cluster.apply(&binding).await?;
    let outcome = async {
        enforced(cluster, name).await?;
        cluster.apply(&beside(name, 1, json!({"size": "64Mi"}))).await?;
        await_message(cluster, name, "users are the platform's to choose").await?;
        edit(cluster, name, json!({"podTemplate": {"securityContext": {}}})).await?;
        up(cluster, name).await
    };
    let outcome = outcome.await;
    for kind in ["validatingadmissionpolicybinding", "validatingadmissionpolicy"] {
        cluster.kubectl(&["delete", kind, policy], None).await?;
    }
    cluster.mine(&["delete", "consistentcluster", name, "--ignore-not-found", "--timeout=120s"]).await?;
    outcome.map(|()| "podTemplate.securityContext: {}".to_owned())
}

/// Waits until the new policy is enforced, which takes a few seconds.
async fn enforced(cluster: &Cluster, name: &str) -> Result<()> {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "refused-when-it-counts", "labels": {"quorate.dev/cluster": name}},
        "spec": {"securityContext": {"runAsUser": 65532}, "containers": [{"name": "none", "image": "none"}]},
    });
    let path = format!("/api/v1/namespaces/{}/pods?dryRun=All", cluster.args.namespace);
    poll::until("the admission policy to be enforced", LIMIT, POLL, async || {
        ensure!(cluster.api.post(&path, &pod).await.is_err(), "a pod that sets runAsUser was admitted");
        Ok(())
    })
    .await
}

async fn await_message(cluster: &Cluster, name: &str, words: &str) -> Result<()> {
    poll::until(&format!("the status to say {words:?}"), LIMIT, POLL, async || {
        let messages = conditions(&object(cluster, name).await?["status"]);
        ensure!(messages.contains(words), "{messages}");
        Ok(())
    })
    .await
}

const INJECT: &str = "sidecar.istio.io/inject";

/// With strict mutual TLS, a sidecar resets all connections from outside the mesh, including connections from the
/// operator. A pod label keeps a pod out of the mesh. Firewall rules on the nodes simulate the sidecars.
pub async fn mesh(cluster: &Cluster) -> Result<String> {
    let name = "meshed";
    let mut excluded = BTreeSet::new();
    exclude(cluster, name, &mut excluded).await?;
    firewall(cluster, "-A", &RESET).await?;
    let outcome = async {
        cluster.apply(&beside(name, 3, json!({"size": "64Mi"}))).await?;
        await_message(cluster, name, "admin port").await?;
        let template = json!({"podTemplate": {"metadata": {"labels": {INJECT: "false"}}}});
        edit(cluster, name, template).await?;
        poll::until("the cluster to be ready", LIMIT * 2, POLL, async || {
            exclude(cluster, name, &mut excluded).await?;
            let status = object(cluster, name).await?["status"].clone();
            ensure!(status["readyReplicas"] == 3, "{}", conditions(&status));
            Ok(())
        })
        .await
    };
    let outcome = outcome.await;
    firewall(cluster, "-D", &RESET).await?;
    for address in &excluded {
        firewall(cluster, "-D", &pass(address)).await?;
    }
    cluster.mine(&["delete", "consistentcluster", name, "--ignore-not-found", "--timeout=120s"]).await?;
    outcome.map(|()| INJECT.to_owned())
}

/// Firewall rule arguments that imitate a sidecar: the connection is accepted, and then reset at the first data packet.
const RESET: [&str; 11] =
    ["-p", "tcp", "--dport", "2381", "-m", "length", "--length", "80:", "-j", "REJECT", "--reject-with=tcp-reset"];

fn pass(address: &str) -> [&str; 8] {
    ["-d", address, "-p", "tcp", "--dport", "2381", "-j", "ACCEPT"]
}

/// Updates the firewall to allow traffic to pods that have declined a sidecar. Traffic to members of other clusters is
/// also allowed, because those members are outside the mesh.
async fn exclude(cluster: &Cluster, name: &str, excluded: &mut BTreeSet<String>) -> Result<()> {
    let pods = cluster.api.items(&format!("/api/v1/namespaces/{}/pods", cluster.args.namespace)).await?;
    let is_strict = |pod: &Value| {
        text(pod, "/metadata/labels/quorate.dev~1cluster") == name && pod["metadata"]["labels"][INJECT] != "false"
    };
    let addresses = pods.iter().filter(|pod| !is_strict(pod)).map(|pod| text(pod, "/status/podIP"));
    let wanted: BTreeSet<String> = addresses.filter(|address| !address.is_empty()).collect();
    for address in wanted.difference(excluded) {
        firewall(cluster, "-I", &pass(address)).await?;
    }
    for address in excluded.difference(&wanted) {
        firewall(cluster, "-D", &pass(address)).await?;
    }
    *excluded = wanted;
    Ok(())
}

async fn firewall(cluster: &Cluster, verb: &str, rule: &[&str]) -> Result<()> {
    for node in cluster.nodes().await? {
        cluster.filter(&node, verb, rule).await?;
    }
    Ok(())
}
