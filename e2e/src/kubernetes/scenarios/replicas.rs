//! Scenarios for replica clusters: switchover and failover between two Quorate clusters, and migration from etcd.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use serde_json::{Map, Value, json};

use super::common::{beside, edit, event, object, ready_reason};
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, condition, conditions, text};
use crate::poll;
use crate::switchover_load::PREFIX;

const STORE: &str = "store";
const LOAD: &str = "switchover-load";
/// Name of the Secret from which the replica cluster reads a copy of the other cluster's credentials.
const OTHER_SITE: &str = "other-site";
const SWITCHOVERS: usize = 10;

/// Creates a separate namespace for a site, which holds a primary or a replica cluster.
async fn site(suite: &Cluster, name: &str) -> Result<Cluster> {
    let mut site = Cluster { args: suite.args.clone(), api: suite.api.clone() };
    site.args.namespace = format!("{}-{name}", suite.args.namespace);
    site.apply(&json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": site.args.namespace}})).await?;
    Ok(site)
}

/// Prints the state of the sites if the scenario has failed. Deletes their namespaces in any case.
async fn finish(sites: &[Cluster], outcome: Result<String>) -> Result<String> {
    for site in sites.iter().filter(|_| outcome.is_err()) {
        site.print_evidence().await;
    }
    let namespaces = sites.iter().map(|site| site.args.namespace.as_str());
    let args: Vec<&str> = ["delete", "namespace", "--timeout=140s"].into_iter().chain(namespaces).collect();
    let deleted = sites[0].kubectl(&args, None).await;
    outcome.and_then(|remark| deleted.map(|_| remark))
}

/// Waits until the status reflects the current generation of the spec and satisfies `wanted`.
async fn await_status(site: &Cluster, name: &str, what: &str, wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    poll::until(&format!("{name} in {} {what}", site.args.namespace), LIMIT, POLL, async || {
        let mut found = object(site, name).await?;
        let status = found["status"].take();
        ensure!(
            status["observedGeneration"] == found["metadata"]["generation"] && wanted(&status),
            "{}",
            conditions(&status)
        );
        Ok(status)
    })
    .await
}

fn has_reason(status: &Value, kind: &str, reason: &str) -> bool {
    status["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .any(|found| found["type"] == kind && found["reason"] == reason)
}

/// Declares a ConsistentUser with a certificate, and returns the data of its Secret.
async fn user(site: &Cluster, name: &str, mut spec: Value) -> Result<Value> {
    spec["clusterName"] = json!(STORE);
    site.apply(&json!({"apiVersion": "quorate.dev/v1alpha1", "kind": "ConsistentUser", "metadata": {"name": name}, "spec": spec})).await?;
    site.mine(&["wait", "--for=condition=Ready", &format!("consistentuser/{name}"), "--timeout=140s"]).await?;
    Ok(site.api.get(&format!("/api/v1/namespaces/{}/secrets/{name}-credentials", site.args.namespace)).await?["data"]
        .take())
}

async fn put_secret(site: &Cluster, name: &str, data: Value) -> Result<()> {
    site.apply(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data})).await.map(drop)
}

fn replica_spec(role: &str, other: &Cluster) -> Value {
    let endpoints = [format!("https://{STORE}.{}.svc:2379", other.args.namespace)];
    json!({"role": role, "source": {"quorate": {"endpoints": endpoints, "tlsSecretRef": {"name": OTHER_SITE}}}})
}

/// Sets up a primary cluster and its replica as the manual describes, and starts the client workload at the first site.
async fn start_sites(sites: &[Cluster; 2]) -> Result<()> {
    let mut manifest = beside(STORE, 3, json!({"size": "256Mi"}));
    manifest["spec"]["authentication"] = json!({"enabled": true});
    manifest["spec"]["network"] = json!({"allowFrom": [{"namespaceSelector": {}}]});
    // Use long Raft timeouts. Nine members share the machine, and the write gap of a spurious election would be
    // mistaken for the pause of a switchover.
    manifest["spec"]["timing"] = json!({"profile": "WAN"});
    let mut credentials = Map::new();
    for (index, site) in sites.iter().enumerate() {
        site.apply(&manifest).await?;
        put_secret(&sites[1 - index], OTHER_SITE, user(site, "replicator", json!({"superuser": true})).await?).await?;
        let application =
            user(site, "app", json!({"permissions": [{"prefix": PREFIX, "access": "ReadWrite"}]})).await?;
        credentials.extend(
            application.as_object().into_iter().flatten().map(|(key, value)| (format!("{index}.{key}"), value.clone())),
        );
        manifest["spec"]["replica"] = replica_spec("Replica", site);
    }
    let [west, east] = sites;
    edit(west, STORE, json!({"replica": replica_spec("Primary", east)})).await?;
    ready_reason(west, STORE, "Reconciled").await?;
    let status = await_status(east, STORE, "to follow", |status| has_reason(status, "Ready", "Following")).await?;
    let is_truthful = has_reason(&status, "Writable", "Replica") && condition(&status, "Degraded") == "False";
    ensure!(is_truthful && status["authenticationEnabled"] == true, "{status}");
    put_secret(west, LOAD, Value::Object(credentials)).await?;
    west.client_pod(
        LOAD,
        &["/quorate-e2e", "switchover-load", "--secret-dir=/tls", "--stop-file=/data/stop"],
        Some(LOAD),
    )
    .await
}

async fn switch_over_repeatedly(sites: &[Cluster; 2]) -> Result<String> {
    start_sites(sites).await?;
    let log = format!("/api/v1/namespaces/{}/pods/{LOAD}/log?tailLines=1", sites[0].args.namespace);
    for round in 0..SWITCHOVERS {
        let target = 1 - round % 2;
        let (old, new) = (&sites[1 - target], &sites[target]);
        if round < 2 {
            edit(new, STORE, json!({"replica": {"role": "Primary"}})).await?;
            edit(old, STORE, json!({"replica": {"role": "Replica"}})).await?;
            await_status(old, STORE, "to be a replica", |status| status["replica"]["role"] == "Replica").await?;
        } else {
            new.plugin(&["switchover", STORE, "--from-namespace", &old.args.namespace, "--timeout=60s"]).await?;
        }
        poll::until("a write to the new primary", LIMIT, POLL, async || {
            let report = new.api.get(&log).await?;
            ensure!(report["site"] == target, "{report}");
            Ok(())
        })
        .await?;
    }
    let summary = sites[0].stop_client(LOAD, "\"verdict\"").await?;
    ensure!(summary["verdict"] == "correct", "{summary}");
    let mut pauses: Vec<u64> = serde_json::from_value(summary["pausesMs"].clone())?;
    ensure!(pauses.len() == SWITCHOVERS, "the primary changed {} times: {summary}", pauses.len());
    for site in sites {
        let reasons = site.mine(&["get", "events", "-o", "jsonpath={.items[*].reason}"]).await?;
        let count = |wanted: &str| reasons.split_whitespace().filter(|reason| *reason == wanted).count();
        ensure!(count("Promoted") > 0 && count("Demoted") > 0 && count("FailedOver") == 0, "{reasons}");
    }
    let copies = sites[0].mine(&["get", "events", "--field-selector=reason=BecameReplica", "-o", "name"]).await?;
    ensure!(copies.trim().is_empty(), "the former primary was reseeded instead of following the new primary");
    pauses.sort_unstable();
    let (median, longest) = (pauses[SWITCHOVERS / 2], pauses[SWITCHOVERS - 1]);
    Ok(format!(
        "{} writes, none lost or repeated; writes paused for {median} ms (median), {longest} ms at most",
        summary["events"]
    ))
}

/// Two clusters with TLS, authentication and separate CAs exchange roles under load.
pub async fn switchovers(suite: &Cluster) -> Result<String> {
    let sites = [site(suite, "west").await?, site(suite, "east").await?];
    let outcome = switch_over_repeatedly(&sites).await;
    finish(&sites, outcome).await
}

/// Runs a quoratectl command against the cluster `name` through the plugin.
pub(super) async fn ctl(site: &Cluster, name: &str, command: &str) -> Result<String> {
    let args: Vec<&str> = ["ctl", name, "--"].into_iter().chain(command.split(' ')).collect();
    site.plugin(&args).await
}

/// Waits until the key `owner` has the value `expected` in the cluster `name`, which may be a replica.
pub(super) async fn await_value(site: &Cluster, name: &str, expected: &str) -> Result<()> {
    poll::until(&format!("{name} to have the value {expected}"), LIMIT, POLL, async || {
        let found = ctl(site, name, "get owner --consistency eventual").await?;
        ensure!(found.contains(expected), "{found}");
        Ok(())
    })
    .await
}

async fn fail_over_and_rejoin(site: &Cluster) -> Result<String> {
    for (name, role, other) in [("west", "Primary", "east"), ("east", "Replica", "west")] {
        let mut manifest = beside(name, 1, json!({"size": "256Mi"}));
        manifest["spec"]["replica"] = json!({"role": role, "source": {"clusterName": other}});
        site.apply(&manifest).await?;
    }
    ready_reason(site, "west", "Reconciled").await?;
    ctl(site, "west", "put owner first").await?;
    await_status(site, "east", "to follow", |status| has_reason(status, "Ready", "Following")).await?;
    await_value(site, "east", "first").await?;

    edit(site, "west", json!({"replicas": 0})).await?;
    site.plugin(&["failover", "east", "--yes"]).await?;
    event(site, "involvedObject.name=east", "FailedOver").await?;
    ctl(site, "east", "put owner second").await?;

    edit(site, "west", json!({"replicas": 1})).await?;
    await_status(site, "west", "to be superseded", |status| has_reason(status, "Degraded", "Superseded")).await?;
    edit(site, "west", json!({"replica": {"role": "Replica"}})).await?;
    let status =
        await_status(site, "west", "to need a copy", |status| status["replica"]["reseedToken"].is_string()).await?;
    site.mine(&["annotate", "qcc/west", &format!("quorate.dev/reseed={}", text(&status, "/replica/reseedToken"))])
        .await?;
    await_status(site, "west", "to follow", |status| has_reason(status, "Ready", "Following")).await?;
    await_value(site, "west", "second").await?;
    Ok(String::new())
}

/// A replica in the same namespace takes over from a stopped primary. The old primary then returns and becomes a
/// replica of the new one.
pub async fn failover(suite: &Cluster) -> Result<String> {
    let sites = [site(suite, "failover").await?];
    let outcome = fail_over_and_rejoin(&sites[0]).await;
    finish(&sites, outcome).await
}

/// Starts a single etcd member from the test image. Returns a URL that both pods and this machine can reach.
async fn start_etcd(site: &Cluster) -> Result<String> {
    let command = [
        "/etcd",
        "--data-dir=/data/etcd",
        "--listen-client-urls=http://0.0.0.0:2379",
        "--advertise-client-urls=http://etcd:2379",
    ];
    let metadata = json!({"name": "etcd", "labels": {"app": "etcd"}});
    let container = json!({
        "name": "etcd", "image": site.args.image, "imagePullPolicy": "IfNotPresent", "command": command,
        "volumeMounts": [{"name": "data", "mountPath": "/data"}], "readinessProbe": {"tcpSocket": {"port": 2379}},
    });
    let spec = json!({"containers": [container], "volumes": [{"name": "data", "emptyDir": {}}]});
    site.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})).await?;
    let spec = json!({"type": "NodePort", "selector": {"app": "etcd"}, "ports": [{"port": 2379}]});
    site.apply(&json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})).await?;
    site.mine(&["wait", "--for=condition=Ready", "pod/etcd", "--timeout=120s"]).await?;
    let port = site.mine(&["get", "service/etcd", "-o", "jsonpath={.spec.ports[0].nodePort}"]).await?;
    let host = site.mine(&["get", "pod/etcd", "-o", "jsonpath={.status.hostIP}"]).await?;
    Ok(format!("http://{}", SocketAddr::new(host.parse()?, port.parse()?)))
}

async fn follow_etcd_and_migrate(site: &Cluster) -> Result<String> {
    let url = start_etcd(site).await?;
    let put = async |value: &'static str| {
        let request = PutRequest { key: "owner".into(), value: value.into(), ..Default::default() };
        let response = KvClient::connect(url.clone()).await?.put(request).await?;
        anyhow::Ok(response.into_inner().header.unwrap_or_default().revision)
    };
    poll::until("etcd to accept a write", LIMIT, POLL, async || put("first").await).await?;
    let mut manifest = beside(STORE, 1, json!({"size": "256Mi"}));
    manifest["spec"]["replica"] = json!({"role": "Replica", "source": {"etcd": {"endpoints": [url]}}});
    site.apply(&manifest).await?;
    await_status(site, STORE, "to follow", |status| has_reason(status, "Ready", "Following")).await?;
    await_value(site, STORE, "first").await?;
    let revision = put("second").await?;
    await_status(site, STORE, "to reach the revision of etcd", |status| status["replica"]["revision"] == revision)
        .await?;
    let refusal = ctl(site, STORE, "put owner early").await.err().context("the replica accepted a write")?;
    ensure!(refusal.to_string().contains("replica"), "{refusal:#}");

    put("third").await?;
    site.plugin(&["migrate", STORE, "--source-endpoints", &url, "--switch-command", "true"]).await?;
    ensure!(put("late").await.is_err(), "etcd accepted a write after the migration");
    await_value(site, STORE, "third").await?;
    ctl(site, STORE, "put owner fourth").await?;
    edit(site, STORE, json!({"replica": null})).await?;
    ready_reason(site, STORE, "Reconciled").await?;
    await_value(site, STORE, "fourth").await?;
    Ok(String::new())
}

/// A cluster follows etcd through `spec.replica`. `kubectl quorate migrate` then fences etcd and promotes the cluster.
pub async fn migration(suite: &Cluster) -> Result<String> {
    let sites = [site(suite, "migration").await?];
    let outcome = follow_etcd_and_migrate(&sites[0]).await;
    finish(&sites, outcome).await
}
