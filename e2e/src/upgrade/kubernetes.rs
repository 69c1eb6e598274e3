//! Installs from release files, upgrades from the previous chart and rolls the upgrade back. Requires a Kubernetes
//! cluster on which Quorate is not installed.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::{Value, json};

use super::{CURRENT_VERSION, OLD_VERSION, PREVIOUS_VERSION, TOO_OLD, read};
use crate::kubernetes::KubernetesArgs;
use crate::kubernetes::api::KubeApi;
use crate::kubernetes::cluster::{Cluster, LIMIT, NAME, POLL, WRITER, conditions, text};
use crate::poll::until;
use crate::scenario::ScenarioReport;

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// The API path of MutatingAdmissionPolicies, which Kubernetes serves from version 1.36 on.
const MUTATING_POLICIES: &str = "/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicies";
const POLICY: &str = "quorate-crd-downgrade";
const OPERATOR_NAMESPACE: &str = "--namespace=quorate-system";
/// Part of the message with which the admission policy denies a CRD downgrade.
const DENIED: &str = "would erase";

#[derive(Args, Debug)]
pub struct InstallArgs {
    #[command(flatten)]
    kubernetes: KubernetesArgs,
    /// The release's crds.yaml
    #[arg(long)]
    crds_yaml: String,
    /// The release's install.yaml
    #[arg(long)]
    install_yaml: String,
    /// The release's image, already loaded onto the nodes
    #[arg(long)]
    release_image: String,
    /// The previous release's image, already loaded onto the nodes
    #[arg(long)]
    baseline_image: String,
    /// Source tree of the previous release
    #[arg(long)]
    baseline_source: String,
    /// Also test a fresh chart install, an old cluster, rollbacks, retained volumes and an incompatible image
    #[arg(long)]
    extended: bool,
}

struct InstallSuite {
    cluster: Cluster,
    args: InstallArgs,
}

pub async fn run(args: InstallArgs) -> Result<()> {
    let suite =
        InstallSuite { cluster: Cluster { args: args.kubernetes.clone(), api: KubeApi::connect().await? }, args };
    ensure!(suite.crds().await?.is_empty(), "this suite deletes Quorate's CRDs; use a cluster that has none");
    let mut report = ScenarioReport::default();
    let outcome = suite.scenarios(&mut report).await;
    if outcome.is_err() {
        suite.cluster.print_evidence().await;
    }
    outcome.and(report.print())
}

impl InstallSuite {
    async fn scenarios(&self, report: &mut ScenarioReport) -> Result<()> {
        report.scenario("install_yaml_gives_a_ready_cluster", self.install_yaml()).await?;
        if self.args.extended {
            report.scenario("packaged_chart_gives_a_ready_cluster", self.packaged_chart()).await?;
            report.scenario("cluster_below_the_floor_is_left_alone", self.leave_old_cluster_alone()).await?;
            report.scenario("stopping_all_members_reaches_the_floor", self.restart_old_cluster()).await?;
            report.scenario("members_roll_back_under_hold", self.roll_back_members()).await?;
            report.scenario("new_resource_keeps_image_and_version", self.recreate_resource()).await?;
            self.uninstall_chart().await?;
        }
        report.scenario("previous_chart_runs_under_a_writer", self.previous_chart(None)).await?;
        report.scenario("operator_upgrade_restarts_no_member", self.upgrade_operator()).await?;
        report.scenario("helm_rollback_keeps_crds_and_fields", self.roll_back_chart()).await?;
        if self.args.extended {
            report.scenario("members_upgrade_under_hold", self.roll(Some(PREVIOUS_VERSION))).await?;
        }
        report.scenario("upgraded_members_raise_the_version", self.roll(None)).await?;
        if self.args.extended {
            report.scenario("old_image_stops_at_the_first_member", self.refuse_old_image()).await?;
        }
        report
            .scenario("nothing_acknowledged_is_lost", async { self.cluster.stop_writer(WRITER).await?.check() })
            .await?;
        self.uninstall_chart().await
    }

    async fn install_yaml(&self) -> Result<String> {
        let install = ["apply", "-f", &self.args.crds_yaml, "-f", &self.args.install_yaml];
        self.kubectl(&install).await?;
        self.create_cluster(None).await?;
        self.cluster.plugin(&["status", NAME]).await?;
        let old_crds = format!("{}/crds", self.args.baseline_source);
        expect_denial(self.kubectl(&["apply", "-f", &old_crds]).await)?;
        // Server-side apply keeps the CRD's current release annotation, so the admission policy can detect this
        // downgrade only from the schema.
        let forced = ["apply", "--server-side", "--force-conflicts", "--field-manager=other", "-f", "-"];
        expect_denial(self.cluster.kubectl(&forced, Some(&crd_without_hold(Path::new(&old_crds))?)).await)?;
        self.kubectl(&["delete", "-f", &self.args.install_yaml]).await?;
        let deleted = self.cluster.mine(&["get", "qcc", NAME, "-o", "jsonpath={.metadata.deletionTimestamp}"]).await?;
        ensure!(deleted.is_empty(), "deleting install.yaml has deleted the cluster");
        self.kubectl(&install).await?;
        self.delete_cluster().await?;
        self.delete_install_files().await?;
        Ok("applying the previous CRD is denied, and deleting install.yaml keeps the cluster".into())
    }

    async fn packaged_chart(&self) -> Result<String> {
        self.helm(&["install", "quorate", &self.cluster.chart()?, "--create-namespace"]).await?;
        self.create_cluster(None).await?;
        self.uninstall_chart().await?;
        Ok(String::new())
    }

    async fn previous_chart(&self, hold: Option<&str>) -> Result<String> {
        let chart = format!("{}/charts/quorate", self.args.baseline_source);
        self.helm(&["install", "quorate", &chart, "--create-namespace", &set_image(&self.args.baseline_image)?])
            .await?;
        self.create_cluster(hold).await?;
        self.cluster.start_writer().await?;
        Ok(String::new())
    }

    async fn leave_old_cluster_alone(&self) -> Result<String> {
        self.previous_chart(Some(OLD_VERSION)).await?;
        let before = self.pods("/metadata/uid").await?;
        self.upgrade_chart().await?;
        // A rolling update to this image would stop at the first member, which cannot work with the others.
        self.cluster.edit(json!({"image": self.args.release_image, "maxClusterVersion": PREVIOUS_VERSION})).await?;
        let message = self.await_reason("UnsupportedVersion").await?;
        self.cluster.nothing_lost().await?;
        ensure!(self.pods("/metadata/uid").await? == before, "the new operator restarted members");
        Ok(message)
    }

    async fn restart_old_cluster(&self) -> Result<String> {
        self.cluster.scale(0).await?;
        self.expect_no_members().await?;
        self.cluster.scale(3).await?;
        self.expect_members(&self.args.release_image, PREVIOUS_VERSION).await
    }

    async fn roll_back_members(&self) -> Result<String> {
        self.cluster.edit(json!({"image": self.args.baseline_image})).await?;
        self.expect_members(&self.args.baseline_image, PREVIOUS_VERSION).await
    }

    /// Deletes the resource but not its volumes, and applies a manifest that has neither an image nor the hold. The
    /// operator must ask for the hold, and then start the members with their image instead of its own.
    async fn recreate_resource(&self) -> Result<String> {
        self.cluster.edit(json!({"storage": {"onClusterDelete": "Retain"}})).await?;
        self.cluster.ready(3).await?;
        self.cluster.mine(&["delete", "qcc", NAME]).await?;
        self.expect_no_members().await?;
        self.apply_manifest(None).await?;
        self.await_reason("AdoptionAmbiguous").await?;
        self.apply_manifest(Some(PREVIOUS_VERSION)).await?;
        self.expect_members(&self.args.baseline_image, PREVIOUS_VERSION).await
    }

    async fn upgrade_operator(&self) -> Result<String> {
        let before = self.pods("/metadata/uid").await?;
        self.upgrade_chart().await?;
        self.expect_version(PREVIOUS_VERSION).await?;
        ensure!(self.pods("/metadata/uid").await? == before, "the new operator restarted members");
        Ok(String::new())
    }

    async fn roll_back_chart(&self) -> Result<String> {
        // Pause the cluster, so that neither the old nor the new operator restarts the members because of the hold.
        let hold = PREVIOUS_VERSION;
        self.cluster.edit(json!({"paused": true, "maxClusterVersion": hold})).await?;
        let crds = self.crds().await?;
        let check = async |timeout: &str| {
            // The API server prunes unknown fields only when an object is written. To cause writes, edit the spec and
            // then wait for the operator of the previous release to write the status.
            self.cluster.edit(json!({"progressDeadline": timeout})).await?;
            until("the operator to write the status", LIMIT, POLL, async || self.cluster.status().await).await?;
            ensure!(self.crds().await? == crds, "the rollback changed or deleted a CRD");
            let spec = self.cluster.custom_resource().await?["spec"].take();
            ensure!(spec["maxClusterVersion"] == hold, "the rollback erased a field: {spec}");
            Ok(())
        };
        let can_mutate = self.has_mutating_policies().await?;
        if can_mutate {
            self.helm(&["rollback", "quorate", "1"]).await?;
            self.expect_operator(&self.args.baseline_image).await?;
            check("11m").await?;
            self.upgrade_chart().await?;
            if !self.args.extended {
                return Ok("with the mutating policy".into());
            }
            // Delete the mutating policy's binding to simulate Kubernetes before 1.36, which has only the validating
            // policy. The previous chart recreates the binding, but only after Helm has applied the CRDs.
            self.kubectl(&["delete", "mutatingadmissionpolicybinding", POLICY]).await?;
        }
        let probe = ["annotate", "--dry-run=server", "crd/consistentclusters.quorate.dev", "quorate.dev/release-"];
        until("the admission policy to deny a CRD downgrade", LIMIT, POLL, async || {
            expect_denial(self.kubectl(&probe).await)
        })
        .await?;
        expect_denial(self.helm(&["rollback", "quorate", "1"]).await)?;
        self.expect_operator(&self.args.baseline_image).await?;
        check("12m").await?;
        self.upgrade_chart().await?;
        Ok(if can_mutate { "with and without the mutating policy" } else { "without the mutating policy" }.into())
    }

    async fn roll(&self, hold: Option<&str>) -> Result<String> {
        let image = &self.args.release_image;
        self.cluster.edit(json!({"paused": false, "image": image, "maxClusterVersion": hold})).await?;
        self.expect_members(image, hold.unwrap_or(CURRENT_VERSION)).await
    }

    /// Waits until all members run `image` and are ready at cluster version `version`, and checks the writer's keys.
    async fn expect_members(&self, image: &str, version: &str) -> Result<String> {
        until(&format!("every member to run {image}"), 3 * LIMIT, POLL, async || {
            let images = self.pods("/spec/containers/0/image").await?;
            ensure!(images.iter().eq([image]), "members run {images:?}");
            Ok(())
        })
        .await?;
        self.expect_version(version).await?;
        self.cluster.nothing_lost().await?;
        Ok(String::new())
    }

    /// Waits for a condition with this reason, and returns its message.
    async fn await_reason(&self, reason: &str) -> Result<String> {
        until(&format!("the reason {reason}"), LIMIT, POLL, async || {
            let status = self.cluster.status().await?;
            let mut all = status["conditions"].as_array().into_iter().flatten();
            let found = all.find(|condition| condition["reason"] == reason);
            found.map(|condition| text(condition, "/message")).with_context(|| conditions(&status))
        })
        .await
    }

    async fn expect_no_members(&self) -> Result<()> {
        until("all members to stop", LIMIT, POLL, async || {
            let pods = self.pods("/metadata/name").await?;
            ensure!(pods.is_empty(), "{pods:?} still exist");
            Ok(())
        })
        .await
    }

    async fn refuse_old_image(&self) -> Result<String> {
        self.cluster.edit(json!({"image": self.args.baseline_image})).await?;
        until("one member to refuse to start", LIMIT, POLL, async || {
            let mut pods = self.cluster.owned("pods").await?;
            pods.retain(|pod| text(pod, "/spec/containers/0/image") == self.args.baseline_image);
            ensure!(pods.len() == 1, "{} members have the old image, expected 1", pods.len());
            ensure!(pods[0]["status"]["containerStatuses"][0]["restartCount"].as_u64() > Some(0), "it has not exited");
            let log = self.cluster.mine(&["logs", &text(&pods[0], "/metadata/name"), "--tail=20"]).await?;
            ensure!(log.contains(TOO_OLD), "{log}");
            Ok(())
        })
        .await?;
        self.roll(None).await
    }

    async fn kubectl(&self, args: &[&str]) -> Result<String> {
        self.cluster.kubectl(args, None).await
    }

    async fn helm(&self, args: &[&str]) -> Result<String> {
        self.cluster.helm(&[args, &[OPERATOR_NAMESPACE, "--wait", "--timeout=140s"]].concat()).await
    }

    async fn upgrade_chart(&self) -> Result<()> {
        let image = &self.args.release_image;
        self.helm(&["upgrade", "quorate", &self.cluster.chart()?, "--reuse-values", &set_image(image)?]).await?;
        self.expect_operator(image).await
    }

    async fn uninstall_chart(&self) -> Result<()> {
        self.delete_cluster().await?;
        self.helm(&["uninstall", "quorate"]).await?;
        if self.has_mutating_policies().await? {
            self.kubectl(&["delete", "mutatingadmissionpolicy,mutatingadmissionpolicybinding", POLICY]).await?;
        }
        self.delete_install_files().await
    }

    async fn delete_install_files(&self) -> Result<()> {
        self.kubectl(&["delete", "--ignore-not-found", "-f", &self.args.install_yaml, "-f", &self.args.crds_yaml])
            .await
            .map(drop)
    }

    /// Deletes the cluster and its namespace. The namespace must be deleted too, because garbage collection cannot
    /// finish once the owner's CRD is gone.
    async fn delete_cluster(&self) -> Result<()> {
        self.cluster.mine(&["delete", "qcc", NAME]).await?;
        self.kubectl(&["delete", "namespace", &self.cluster.args.namespace]).await.map(drop)
    }

    async fn create_cluster(&self, hold: Option<&str>) -> Result<()> {
        self.kubectl(&["create", "namespace", &self.cluster.args.namespace]).await?;
        self.apply_manifest(hold).await?;
        self.cluster.ready(3).await.map(drop)
    }

    async fn apply_manifest(&self, hold: Option<&str>) -> Result<()> {
        let mut manifest: Value = yaml_serde::from_str(&read(&self.cluster.args.manifest)?)?;
        manifest["spec"]["storage"]["onClusterDelete"] = json!("Delete");
        if let Some(hold) = hold {
            manifest["spec"]["maxClusterVersion"] = hold.into();
        }
        until("the CRD to be served", LIMIT, POLL, async || self.cluster.apply(&manifest).await).await.map(drop)
    }

    async fn expect_operator(&self, image: &str) -> Result<()> {
        until(&format!("a single operator on {image}"), LIMIT, POLL, async || {
            let pods = self.cluster.api.items("/api/v1/namespaces/quorate-system/pods").await?;
            let images: Vec<String> = pods.iter().map(|pod| text(pod, "/spec/containers/0/image")).collect();
            ensure!(images == [image], "operators run {images:?}");
            Ok(())
        })
        .await
    }

    async fn expect_version(&self, version: &str) -> Result<()> {
        until(&format!("cluster version {version}"), 3 * LIMIT, POLL, async || {
            self.cluster.ready(3).await?;
            let found = text(&self.cluster.status().await?, "/clusterVersion");
            ensure!(found == version, "status.clusterVersion is {found:?}");
            Ok(())
        })
        .await
    }

    async fn pods(&self, field: &str) -> Result<BTreeSet<String>> {
        Ok(self.cluster.owned("pods").await?.iter().map(|pod| text(pod, field)).collect())
    }

    async fn has_mutating_policies(&self) -> Result<bool> {
        Ok(self.cluster.api.get_opt(MUTATING_POLICIES).await?.is_some())
    }

    /// Returns the release annotation and the spec of each of Quorate's CRDs. The annotation is included because two
    /// releases can have equal specs.
    async fn crds(&self) -> Result<Vec<Value>> {
        let crds = self.cluster.api.items(CRDS).await?.into_iter().filter(|crd| crd["spec"]["group"] == "quorate.dev");
        Ok(crds.map(|crd| json!([crd["metadata"]["annotations"]["quorate.dev/release"], crd["spec"]])).collect())
    }
}

/// Returns the ConsistentCluster CRD in `dir` with `spec.maxClusterVersion` removed, so that it lacks a field of the
/// current CRD.
fn crd_without_hold(dir: &Path) -> Result<String> {
    let mut crd: Value = yaml_serde::from_str(&read(&dir.join("quorate.dev_consistentclusters.yaml"))?)?;
    let fields = crd.pointer_mut("/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties");
    fields.and_then(Value::as_object_mut).context("the CRD has no spec fields")?.remove("maxClusterVersion");
    Ok(crd.to_string())
}

fn set_image(image: &str) -> Result<String> {
    let (repository, tag) = image.rsplit_once(':').with_context(|| format!("image {image} has no tag"))?;
    Ok(format!("--set=image.repository={repository},image.tag={tag}"))
}

fn expect_denial(result: Result<String>) -> Result<()> {
    let denied = result.as_ref().is_err_and(|error| error.to_string().contains(DENIED));
    ensure!(denied, "expected the policy {POLICY} to deny the downgrade: {result:?}");
    Ok(())
}
