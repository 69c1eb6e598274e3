//! Objects that are edited by hand, and pods that admission changes.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::common::{
    beside, edit, event, follower, in_namespace, pods, ready_reason, reason_of, restarting, up, warning,
};
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, condition, conditions, text};
use crate::poll;

async fn field(cluster: &Cluster, object: &str, pointer: &str) -> Result<Value> {
    let whole: Value = serde_json::from_str(&cluster.mine(&["get", object, "-o", "json"]).await?)?;
    Ok(whole.pointer(pointer).cloned().unwrap_or_default())
}

/// Each edit is undone, and none restarts or replaces a member.
pub async fn edits(cluster: &Cluster) -> Result<String> {
    let (member, before) = (text(&follower(cluster).await?, "/metadata/name"), pods(cluster).await?);
    let [set, pod, claim, service] =
        &["statefulset/@", "pod/@-0", "pvc/@-data", "service/@"].map(|name| name.replace('@', &member));
    let edits: [(&str, &str, Value); 16] = [
        (set, "/spec/replicas", json!(3)),
        (set, "/spec/updateStrategy", json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 1}})),
        (set, "/spec/template/spec/containers/0/readinessProbe", Value::Null),
        (set, "/spec/template/metadata/labels/quorate.dev~1incarnation", json!("9")),
        (set, "/metadata/finalizers", Value::Null),
        (set, "/metadata/annotations/quorate.dev~1member-id", json!("abc")),
        (pod, "/metadata/labels/quorate.dev~1voter", json!("false")),
        (claim, "/metadata/annotations/quorate.dev~1record-uid", json!("other")),
        (service, "/spec/publishNotReadyAddresses", json!(false)),
        (service, "/spec/internalTrafficPolicy", json!("Local")),
        ("service/orders", "/spec/ports/0/targetPort", json!(9)),
        ("service/orders-peer", "/spec/ports/0/port", json!(9)),
        ("service/orders-leader", "/spec/selector", json!({"app": "other"})),
        ("endpointslice/orders-leader", "/ports/0/name", json!("other")),
        ("networkpolicy/orders", "/spec/policyTypes", json!(["Ingress", "Egress"])),
        ("pdb/orders", "/spec/unhealthyPodEvictionPolicy", json!("AlwaysAllow")),
    ];
    for (object, pointer, value) in edits {
        let intact = field(cluster, object, pointer).await?;
        let patch = json!([{"op": "add", "path": pointer, "value": value}]).to_string();
        cluster.mine(&["patch", object, "--type=json", "-p", &patch]).await?;
        poll::until(&format!("{pointer} of {object} to be restored"), LIMIT, POLL, async || {
            let now = field(cluster, object, pointer).await?;
            ensure!(now == intact, "{now}");
            Ok(())
        })
        .await?;
    }
    poll::until("only the original pods to run", LIMIT, POLL, async || {
        ensure!(pods(cluster).await? == before, "the pods have changed");
        Ok(())
    })
    .await?;
    let status = cluster.status().await?;
    ensure!(condition(&status, "Drifted") != "True", "{}", conditions(&status));
    event(cluster, &format!("involvedObject.name={NAME}"), "ObjectRestored").await
}

/// `DrainBlocked` is True exactly when Kubernetes refuses an eviction.
pub async fn drains(cluster: &Cluster) -> Result<String> {
    let pod = format!("{}-0", text(&follower(cluster).await?, "/metadata/name"));
    let path = format!("/api/v1/namespaces/{}/pods/{pod}/eviction?dryRun=All", cluster.args.namespace);
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
    let agree = async |is_blocked: bool| {
        poll::until("the status and Kubernetes to agree", LIMIT, POLL, async || {
            let (status, answer) = (cluster.status().await?, cluster.api.post(&path, &eviction).await);
            let both = [condition(&status, "DrainBlocked") == "True", answer.is_err()];
            ensure!(both == [is_blocked; 2], "{answer:?}; {}", conditions(&status));
            Ok(())
        })
        .await
    };
    agree(false).await?;
    cluster.mine(&["create", "pdb", "second", "--selector=quorate.dev/voter=true", "--min-available=1"]).await?;
    let blocked = agree(true).await;
    cluster.mine(&["delete", "pdb", "second"]).await?;
    blocked.and(agree(false).await).map(|()| String::new())
}

/// A LimitRange gives new pods too little memory. The only member keeps running until the limit is raised.
pub async fn limit_range(suite: &Cluster) -> Result<String> {
    let cluster = &in_namespace(suite, "limited").await?;
    let mut manifest = beside(NAME, 1, json!({"size": "256Mi"}));
    manifest["spec"]["resources"] = json!({"requests": {"memory": "8Mi"}});
    cluster.apply(&manifest).await?;
    up(cluster, NAME).await?;
    let range = |memory: &str| {
        let limits = json!([{"type": "Container", "default": {"memory": memory}}]);
        json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "small"}, "spec": {"limits": limits}})
    };
    cluster.apply(&range("8Mi")).await?;
    let before = pods(cluster).await?;
    edit(cluster, NAME, json!({"podTemplate": restarting("limited")})).await?;
    let why = ready_reason(cluster, NAME, "ReconcileFailed").await?;
    ensure!(why.contains("memory limit of 8Mi") && pods(cluster).await? == before, "{why}");
    cluster.apply(&range("256Mi")).await?;
    ready_reason(cluster, NAME, "Reconciled").await?;
    let reported = warning(cluster, &format!("involvedObject.name={NAME}"), "Drifted").await?;
    ensure!(reported.contains("memory limit of 256Mi"), "{reported}");
    cluster.kubectl(&["delete", "namespace", &cluster.args.namespace], None).await?;
    Ok(why)
}

/// Makes the API server change the objects of one kind in the cluster's namespace, as a webhook would.
async fn mutate(cluster: &Cluster, (group, resource): (&str, &str), patch: &str) -> Result<()> {
    let resources = cluster.api.get("/apis/admissionregistration.k8s.io/v1").await?.to_string();
    let version = if resources.contains("mutatingadmissionpolicies") { "v1" } else { "v1beta1" };
    let operations = if resource == "pods" { json!(["CREATE"]) } else { json!(["CREATE", "UPDATE"]) };
    let policy = json!({
        "reinvocationPolicy": "Never",
        "matchConstraints": {
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": cluster.args.namespace}},
            "resourceRules": [{"apiGroups": [group], "apiVersions": ["v1"], "operations": operations, "resources": [resource]}],
        },
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": format!("[JSONPatch{{op: 'add', {patch}}}]")}}],
    });
    let name = format!("{}-{resource}", cluster.args.namespace);
    for (kind, spec) in [("Policy", policy), ("PolicyBinding", json!({"policyName": name}))] {
        let object = json!({
            "apiVersion": format!("admissionregistration.k8s.io/{version}"), "kind": format!("MutatingAdmission{kind}"),
            "metadata": {"name": name, "labels": {"scenario": cluster.args.namespace}}, "spec": spec,
        });
        cluster.apply(&object).await?;
    }
    Ok(())
}

/// Policies inject a first container, and overwrite fields of the StatefulSet and the budget.
pub async fn injected(suite: &Cluster) -> Result<String> {
    let cluster = &in_namespace(suite, "injected").await?;
    let sidecar = format!(
        "path: '/spec/containers/0', value: Object.spec.containers{{name: 'proxy', image: '{}', stdin: true, \
         imagePullPolicy: 'IfNotPresent', command: ['/quorate-e2e', 'host']}}",
        cluster.args.image
    );
    mutate(cluster, ("", "pods"), &sidecar).await?;
    mutate(cluster, ("apps", "statefulsets"), "path: '/spec/template/spec/enableServiceLinks', value: true").await?;
    let always = "path: '/spec/unhealthyPodEvictionPolicy', value: 'AlwaysAllow'";
    mutate(cluster, ("policy", "poddisruptionbudgets"), always).await?;
    poll::until("the policies to take effect", LIMIT, POLL, async || {
        let probe = ["create", "pdb", "probe", "--selector=a=b", "--min-available=1", "--dry-run=server", "-o=json"];
        ensure!(cluster.mine(&probe).await?.contains("AlwaysAllow"), "a budget is admitted unchanged");
        Ok(())
    })
    .await?;
    let outcome = serves_beside_injections(cluster).await;
    let (kinds, label) = ("mutatingadmissionpolicybinding,mutatingadmissionpolicy", &cluster.args.namespace);
    cluster.kubectl(&["delete", kinds, &format!("--selector=scenario={label}")], None).await?;
    cluster.kubectl(&["delete", "namespace", &cluster.args.namespace], None).await?;
    outcome
}

async fn serves_beside_injections(cluster: &Cluster) -> Result<String> {
    let mut manifest = beside(NAME, 1, json!({"size": "256Mi"}));
    manifest["spec"]["storage"]["onClusterDelete"] = json!("Retain");
    cluster.apply(&manifest).await?;
    up(cluster, NAME).await?;
    let pod = format!("pod/{}", pods(cluster).await?.first().context("there is no pod")?.name);
    ensure!(field(cluster, &pod, "/spec/containers/0/name").await? == "proxy", "no container was injected");
    let reported = reason_of(cluster, NAME, "Drifted", "NotRestorable").await?;
    ensure!(reported.contains("spec.unhealthyPodEvictionPolicy"), "{reported}");
    for log in [cluster.plugin(&["logs", NAME]).await?, cluster.mine(&["logs", &pod]).await?] {
        ensure!(log.contains("became leader"), "{log}");
    }
    let refusal =
        cluster.plugin(&["logs", NAME, "--previous"]).await.err().context("a previous log exists")?.to_string();
    ensure!(refusal.contains("not found") && !refusal.contains("Status {"), "{refusal}");
    let folder = tempfile::tempdir()?;
    let report = folder.path().join("report.tar.gz");
    cluster.plugin(&["report", NAME, "-f", &report.to_string_lossy()]).await?;
    let files = String::from_utf8(tokio::process::Command::new("tar").arg("tzf").arg(report).output().await?.stdout)?;
    ensure!(files.contains("/logs/orders-"), "{files}");
    let updates = cluster.mine(&["get", "events", "--field-selector=reason=ObjectRestored"]).await?;
    ensure!(updates.is_empty(), "the operator fights a policy: {updates}");

    cluster.mine(&["delete", "consistentcluster", NAME]).await?;
    let advice = cluster.plugin(&["status", NAME]).await.err().context("the cluster still exists")?.to_string();
    ensure!(advice.contains("its volumes remain"), "{advice}");
    Ok(reported)
}
