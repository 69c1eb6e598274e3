//! Disaster recovery scenarios. Each has its own cluster and a continuous writer. The writer keeps using the
//! certificate and CA that it started with.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::backups;
use super::common::{beside, claims, edit, kill_operator, object, ready_reason, up};
use crate::kubernetes::cluster::{Cluster, LIMIT, POLL, text};
use crate::poll;

const MEMBER_IMAGE: &str = "quorate.dev/member-image";
const DEFAULTS: &str = "quorate.dev/defaults";

struct Drill<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    manifest: Value,
    selector: String,
    writer: String,
}

impl<'a> Drill<'a> {
    async fn start(cluster: &'a Cluster, name: &'static str) -> Result<Drill<'a>> {
        let mut manifest = beside(name, 3, json!({}));
        manifest["spec"]["storage"]["onClusterDelete"] = json!("Retain");
        // With `synchronous: ALL`, every volume holds every acknowledged write.
        manifest["spec"]["replication"] = json!({"synchronous": "ALL"});
        cluster.apply(&manifest).await?;
        up(cluster, name).await?;
        let drill = Drill {
            cluster,
            name,
            manifest,
            selector: format!("quorate.dev/cluster={name}"),
            writer: format!("{name}-writer"),
        };
        let issued = cluster.mine(&["get", "secret", &format!("{name}-client-tls"), "-o", "json"]).await?;
        let data = serde_json::from_str::<Value>(&issued)?["data"].take();
        cluster
            .apply(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": drill.writer}, "data": data}))
            .await?;
        cluster
            .writer_pod(&drill.writer, &format!("https://{name}:2379"), Some(&drill.writer), &["--pause-ms=300"])
            .await?;
        Ok(drill)
    }

    /// Runs a client in the writer's pod.
    async fn client(&self, command: &[&str]) -> Result<String> {
        let endpoints = format!("--endpoints=https://{}:2379", self.name);
        self.cluster.mine(&[&["exec", &self.writer, "--"], command, &[&endpoints]].concat()).await
    }

    async fn objects(&self, kinds: &str) -> Result<Vec<Value>> {
        let list = self.cluster.mine(&["get", kinds, "-l", &self.selector, "-o", "json"]).await?;
        Ok(serde_json::from_value(serde_json::from_str::<Value>(&list)?["items"].take())?)
    }

    async fn uids(&self, kinds: &str) -> Result<Vec<String>> {
        Ok(self.objects(kinds).await?.iter().map(|object| text(object, "/metadata/uid")).collect())
    }

    async fn status(&self, field: &str) -> Result<Value> {
        Ok(object(self.cluster, self.name).await?["status"][field].take())
    }

    async fn delete_resource(&self, cascade: &str) -> Result<()> {
        self.cluster
            .mine(&["delete", "consistentcluster", self.name, "--timeout=120s", &format!("--cascade={cascade}")])
            .await
            .map(drop)
    }

    /// Destroys `count` volumes, the leader's first, and restarts all members.
    async fn lose_volumes(&self, count: usize) -> Result<()> {
        let leader = text(&self.status("leader").await?, "/name");
        let mut names: Vec<_> =
            claims(self.cluster, self.name).await?.iter().map(|c| text(c, "/metadata/name")).collect();
        names.sort_by_key(|name| !name.starts_with(&leader));
        // Pause the operator, which would otherwise replace a member before its pod has stopped.
        edit(self.cluster, self.name, json!({"paused": true})).await?;
        for name in &names[..count] {
            self.cluster.mine(&["delete", "pvc", name, "--wait=false"]).await?;
        }
        self.cluster.delete_pods(&["-l", &self.selector]).await?;
        edit(self.cluster, self.name, json!({"paused": false})).await?;
        poll::until("the survivors to restart", LIMIT, POLL, async || {
            let members = self.status("members").await?;
            ensure!(
                members.as_array().into_iter().flatten().filter(|m| m["source"] == "Direct").count() == 3 - count,
                "{members}"
            );
            Ok(())
        })
        .await?;
        ready_reason(self.cluster, self.name, "QuorumLost").await.map(drop)
    }

    async fn time_to_service(&self, since: Instant) -> Result<String> {
        poll::until("a write to succeed", 2 * LIMIT, POLL, async || {
            self.client(&["/etcdctl", "put", "probe", "x", "--command-timeout=2s"]).await
        })
        .await?;
        let serving = since.elapsed().as_secs();
        up(self.cluster, self.name).await?;
        Ok(format!("serving after {serving} s, Ready after {} s", since.elapsed().as_secs()))
    }

    /// Stops the writer, checks that every acknowledged write exists at its original revision, and deletes the cluster.
    async fn finish(&self, remark: String) -> Result<String> {
        let writes = self.cluster.stop_writer(&self.writer).await?.check()?;
        self.clean_up().await?;
        Ok(format!("{remark}; {writes}"))
    }

    async fn clean_up(&self) -> Result<()> {
        self.cluster
            .mine(&["delete", &format!("pod/{}", self.writer), &format!("secret/{}", self.writer), "--now"])
            .await?;
        self.delete_resource("background").await?;
        self.cluster
            .mine(&["delete", "pvc,secret", "-l", &self.selector, "--ignore-not-found", "--timeout=60s"])
            .await
            .map(drop)
    }
}

/// Recovers a cluster that has lost two volumes and whose surviving member has restarted.
pub async fn quorum_lost(cluster: &Cluster, name: &'static str, megabytes: u32) -> Result<String> {
    let drill = Drill::start(cluster, name).await?;
    let refusal = cluster
        .plugin(&["recover", name, "--yes"])
        .await
        .err()
        .context("recovering a healthy cluster was not rejected")?;
    ensure!(refusal.to_string().contains("has a quorum"), "{refusal}");
    if megabytes > 0 {
        let (total, keys) = (format!("--total={}", megabytes * 10), format!("--key-space-size={}", megabytes * 10));
        let tls = ["--cacert=/tls/ca.crt", "--cert=/tls/tls.crt", "--key=/tls/tls.key"];
        let put = ["/etcd-benchmark", "put", "--sequential-keys", "--val-size=100000", &total, &keys];
        poll::until("the data to be written", LIMIT, POLL, async || {
            let output = drill.client(&[&put[..], &tls].concat()).await?;
            ensure!(!output.contains("Error distribution"), "{output}");
            Ok(())
        })
        .await?;
    }
    drill.lose_volumes(2).await?;
    let since = Instant::now();
    let plan = cluster.plugin(&["recover", name, "--yes"]).await?;
    ensure!(plan.contains("only 1 of 3 voters"), "{plan}");
    let remark = drill.time_to_service(since).await?;
    ensure!(claims(cluster, name).await?.len() == 4, "the volume of the surviving member was not kept");
    ensure!(
        drill.status("incarnation").await?.as_u64() > Some(1),
        "status.incarnation did not increase after the recovery"
    );
    drill.finish(remark).await
}

/// Kills the operator in every phase of a recovery. Then removes the cluster's identity annotation and recreates the
/// StatefulSets of the old members. The operator must remove the old members and keep the new ones.
pub async fn operator_killed(cluster: &Cluster) -> Result<String> {
    let drill = Drill::start(cluster, "interrupted").await?;
    let old_members = drill.objects("statefulsets").await?;
    drill.lose_volumes(2).await?;
    let since = Instant::now();
    let example = std::fs::read_to_string(cluster.args.manifest.with_file_name("recovery.yaml"))?;
    backups::apply(cluster, &example.replace("orders", drill.name)).await?;
    let request = "consistentrecovery/interrupted-recovery";
    for condition in ["phase}", "planHash}", "phase}=Restoring", "phase}=Completed"] {
        cluster.mine(&["wait", request, &format!("--for=jsonpath={{.status.{condition}"), "--timeout=140s"]).await?;
        kill_operator(cluster).await?;
        if condition.starts_with("planHash") {
            let hash = cluster.mine(&["get", request, "-o", "jsonpath={.status.planHash}"]).await?;
            cluster
                .mine(&["patch", request, "--type=merge", "-p", &json!({"spec": {"approve": hash}}).to_string()])
                .await?;
        }
    }
    let remark = drill.time_to_service(since).await?;
    let members = drill.uids("statefulsets,pods").await?;
    cluster.mine(&["annotate", "consistentcluster", drill.name, "quorate.dev/identity-"]).await?;
    restore_objects(cluster, &old_members).await?;
    poll::until("the old members to be removed and the new members to remain", LIMIT, POLL, async || {
        ensure!(drill.uids("statefulsets,pods").await? == members, "the members differ");
        Ok(())
    })
    .await?;
    up(cluster, drill.name).await?;
    cluster.mine(&["delete", request]).await?;
    drill.finish(remark).await
}

/// The ConsistentCluster is deleted and applied again twice: first with `--cascade=orphan` and
/// `onClusterDelete: Delete`, and then with a normal deletion and `onClusterDelete: Retain`. The second time, the
/// members keep an image and defaults that a new cluster would not get.
pub async fn reapplied(cluster: &Cluster) -> Result<String> {
    let drill = Drill::start(cluster, "reapplied").await?;
    let everything = "statefulsets,pods,pvc,services,secrets";
    let (objects, volumes, id) =
        (drill.uids(everything).await?, drill.uids("pvc").await?, drill.status("clusterID").await?);
    edit(cluster, drill.name, json!({"storage": {"onClusterDelete": "Delete"}})).await?;
    drill.delete_resource("orphan").await?;
    cluster.apply(&drill.manifest).await?;
    up(cluster, drill.name).await?;
    ensure!(
        drill.uids(everything).await? == objects,
        "a Kubernetes object was recreated when the cluster was orphaned and then adopted"
    );

    poll::until("the claims to record the image and the defaults", LIMIT, POLL, async || {
        for claim in drill.objects("pvc").await? {
            let annotations = &claim["metadata"]["annotations"];
            ensure!(annotations[MEMBER_IMAGE].is_string() && annotations[DEFAULTS].is_string(), "{annotations}");
        }
        Ok(())
    })
    .await?;
    drill.delete_resource("background").await?;
    // Make the claims those of an earlier operator. The image only gets another name, so that the nodes have it.
    let claims = drill.objects("pvc").await?;
    let recorded = claims.first().and_then(|claim| claim["metadata"]["annotations"][MEMBER_IMAGE].as_str());
    let image = with_registry(recorded.context("no claim that records an image was retained")?);
    let earlier = [format!("{MEMBER_IMAGE}={image}"), format!("{DEFAULTS}=5")];
    cluster.mine(&["annotate", "pvc", "-l", &drill.selector, "--overwrite", &earlier[0], &earlier[1]]).await?;
    let since = Instant::now();
    cluster.apply(&drill.manifest).await?;
    let remark = drill.time_to_service(since).await?;
    for set in drill.objects("statefulsets").await? {
        let found = text(&set, "/spec/template/spec/containers/0/image");
        ensure!(found == image, "a member has the image {found} instead of {image}, which its claim records");
    }
    let peer = cluster.mine(&["get", "service", &format!("{}-peer", drill.name), "-o", "json"]).await?;
    let annotations = serde_json::from_str::<Value>(&peer)?["metadata"]["annotations"].take();
    ensure!(annotations[DEFAULTS] == "5", "the cluster did not keep the defaults of its claims: {annotations}");
    ensure!(
        (drill.uids("pvc").await?, drill.status("clusterID").await?) == (volumes, id),
        "the members did not resume from their retained volumes"
    );
    drill.finish(remark).await
}

/// Returns the same image with the default registry in its name, unless the name already has a path.
fn with_registry(image: &str) -> String {
    if image.contains('/') { image.to_owned() } else { format!("docker.io/library/{image}") }
}

/// Creates objects as backup tools do: without UIDs, owners, status and allocated addresses.
async fn restore_objects(cluster: &Cluster, saved: &[Value]) -> Result<()> {
    let mut items = saved.to_vec();
    for item in &mut items {
        let metadata = item["metadata"].as_object_mut().context("an object has no metadata")?;
        metadata.retain(|key, _| ["name", "labels", "annotations", "finalizers"].contains(&key.as_str()));
        if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
            annotations.retain(|key, _| !key.starts_with("pv.kubernetes.io/"));
        }
        if item["kind"] == "Service" && item["spec"]["clusterIP"] != "None" {
            item["spec"]["clusterIP"].take();
            item["spec"]["clusterIPs"].take();
        }
        item.as_object_mut().context("an item is not an object")?.remove("status");
    }
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string();
    cluster.kubectl(&["-n", &cluster.args.namespace, "create", "-f", "-"], Some(&list)).await.map(drop)
}

/// Deletes every object of the cluster and creates it again with a new UID. The new PVCs bind to the retained
/// PersistentVolumes.
pub async fn namespace_restored(cluster: &Cluster) -> Result<String> {
    let drill = Drill::start(cluster, "restored").await?;
    let kinds = "pvc,secrets,services,networkpolicies,pdb,statefulsets";
    let mut saved = drill.objects(kinds).await?;
    saved.push(object(cluster, drill.name).await?);
    let patch_volumes = async |spec: Value| {
        for volume in saved.iter().filter_map(|object| object["spec"]["volumeName"].as_str()) {
            cluster.api.merge(&format!("/api/v1/persistentvolumes/{volume}"), &json!({"spec": spec})).await?;
        }
        anyhow::Ok(())
    };
    patch_volumes(json!({"persistentVolumeReclaimPolicy": "Retain"})).await?;
    drill.delete_resource("background").await?;
    cluster.mine(&["delete", kinds, "-l", &drill.selector, "--ignore-not-found"]).await?;
    patch_volumes(json!({"claimRef": {"uid": null, "resourceVersion": null}})).await?;
    let since = Instant::now();
    restore_objects(cluster, &saved).await?;
    poll::until("a new incarnation", 2 * LIMIT, POLL, async || {
        ensure!(drill.status("incarnation").await?.as_u64() > Some(1), "{}", drill.status("conditions").await?[0]);
        Ok(())
    })
    .await?;
    let remark = drill.time_to_service(since).await?;
    patch_volumes(json!({"persistentVolumeReclaimPolicy": "Delete"})).await?;
    drill.finish(remark).await
}

/// All volumes are lost. The cluster is restored from a backup twice: first through a recovery request, then through
/// `spec.bootstrap.restore`.
pub async fn all_volumes_lost(cluster: &Cluster) -> Result<String> {
    let mut drill = Drill::start(cluster, "wiped").await?;
    let (name, claim) = (drill.name, "wiped-backups");
    let keys = async |drill: &Drill<'_>| {
        // After the Service is created again, one DNS server can still cache its absence while another resolves it.
        let get = ["/etcdctl", "get", "--prefix", "writer/", "-w", "json"];
        let listed = poll::until("a read to succeed", LIMIT, POLL, async || drill.client(&get).await).await?;
        anyhow::Ok(serde_json::from_value::<Vec<Value>>(serde_json::from_str::<Value>(&listed)?["kvs"].take())?)
    };
    let saved = keys(&drill).await?;
    let holds_backup = |now: Vec<Value>| saved.iter().all(|pair| now.contains(pair));
    backups::apply(cluster, &backups::example(cluster, "backup.yaml").await?.replace("orders", name)).await?;
    backups::saved(cluster, "wiped-backup").await?;
    drill.lose_volumes(3).await?;
    let recover = ["recover", name, "--yes", "--backup-claim", claim];
    let refusal = cluster.plugin(&[&recover[..], &["--backup-path=missing.db"]].concat()).await.err();
    ensure!(refusal.as_ref().is_some_and(|error| error.to_string().contains("is unusable")), "{refusal:?}");
    let since = Instant::now();
    cluster.plugin(&recover).await?;
    let recovered = drill.time_to_service(since).await?;
    ensure!(holds_backup(keys(&drill).await?), "the recovered cluster is missing keys that are in the backup");

    drill.delete_resource("background").await?;
    cluster.mine(&["delete", "pvc", "-l", &drill.selector]).await?;
    drill.manifest["spec"]["bootstrap"] = json!({"restore": {"claimName": claim}});
    let since = Instant::now();
    cluster.apply(&drill.manifest).await?;
    let bootstrapped = drill.time_to_service(since).await?;
    ensure!(holds_backup(keys(&drill).await?), "the bootstrapped cluster is missing keys that are in the backup");
    drill.clean_up().await?;
    cluster.mine(&["delete", "job/wiped-backup-now", "cronjob/wiped-backup", &format!("pvc/{claim}")]).await?;
    Ok(format!("recover: {recovered}; spec.bootstrap.restore: {bootstrapped}"))
}
