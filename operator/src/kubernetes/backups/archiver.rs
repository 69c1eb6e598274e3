//! Creates and replaces the archiver pod of a schedule, and asks it for its status and its last scan.

use std::time::Duration;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use kube::ResourceExt;
use quorate_api::backup::ConsistentScheduledBackup;
use quorate_api::names::ANNOTATION_TEMPLATE_HASH;
use quorate_plan::backup::archiver::{ArchiverPlan, ArchiverPod, ArchiverReport, plan_archiver};
use quorate_plan::backup::scan::ArchiverScan;
use quorate_plan::backup::schedule::ScheduleInput;
use quorate_plan::backup::{BackupProblem, short_hash, suffixed};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::command::STATUS_PORT;
use super::schedule::mark_owned;
use super::sources::BackupInputs;
use super::{BackupScope, command, diagnose, resources, workload};

const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of the archiver's response, which is enough for a scan of 100,000 backups.
const RESPONSE_BYTES_MAX: u64 = 8 << 20;
/// A pod that does not respond is considered to be starting until it reaches this age.
pub(in crate::kubernetes) const STARTUP_MS: u64 = 60_000;

pub(super) struct ObservedArchivers {
    pub pods: Vec<ArchiverPod>,
    wanted: Option<Pod>,
    /// The result of the last repository scan by the current archiver pod. A scan by a previous pod is ignored, because
    /// that pod may have used a different repository.
    pub scan: Option<ArchiverScan>,
}

impl BackupScope<'_> {
    pub(super) async fn observe_archivers(
        &self,
        schedule: &ConsistentScheduledBackup,
        inputs: Option<&BackupInputs>,
        found: &[Pod],
        now_ms: u64,
    ) -> ObservedArchivers {
        let wanted = inputs.map(|inputs| render(schedule, inputs));
        let hash = |pod: &Pod| pod.annotations().get(ANNOTATION_TEMPLATE_HASH).cloned();
        let (mut pods, mut scan) = (Vec::new(), None);
        for pod in found {
            let age_ms = diagnose::age_ms(pod, now_ms);
            let is_current = hash(pod) == wanted.as_ref().and_then(hash);
            let report = self.archiver_report(pod, age_ms).await;
            if is_current && report.is_ok() {
                scan = request::<Option<ArchiverScan>>(pod, "/backups").await.ok().flatten();
            }
            let is_lost = age_ms >= STARTUP_MS && is_lost(pod);
            pods.push(ArchiverPod { name: pod.name_any(), age_ms, is_current, is_lost, report });
        }
        ObservedArchivers { pods, wanted, scan }
    }

    pub(super) async fn keep_archiver(
        &self,
        input: &ScheduleInput<'_>,
        ObservedArchivers { pods, wanted, .. }: ObservedArchivers,
    ) -> kube::Result<ArchiverPlan> {
        let mut plan = plan_archiver(input, &pods);
        self.delete::<Pod>(&plan.delete).await?;
        if let Some(wanted) = wanted.filter(|_| plan.create)
            && let Err(problem) = self.create(&wanted).await
        {
            plan.report = Some(Err(problem));
        }
        Ok(plan)
    }

    async fn archiver_report(&self, pod: &Pod, age_ms: u64) -> Result<ArchiverReport, BackupProblem> {
        let error = match request(pod, "/status").await {
            Ok(report) => return Ok(report),
            Err(error) => error,
        };
        let known = self.why_pending(pod).await.or_else(|| diagnose::outcome(pod)?.err());
        Err(known.unwrap_or_else(|| {
            let reason = if age_ms < STARTUP_MS { BackupProblem::IN_PROGRESS } else { "ArchiverUnreachable" };
            BackupProblem::new(
                reason,
                format!("waiting for pod {} to answer on port {STATUS_PORT}: {error}", pod.name_any()),
            )
        }))
    }
}

/// Returns whether the pod was evicted or its node is lost. A lost node is recognized by the pod's conditions:
/// Kubernetes sets Ready to False but leaves ContainersReady unchanged.
pub(in crate::kubernetes) fn is_lost(pod: &Pod) -> bool {
    let Some(status) = &pod.status else { return false };
    let holds = |kind: &str| status.conditions.iter().flatten().any(|c| c.type_ == kind && c.status == "True");
    matches!(status.phase.as_deref(), Some("Failed" | "Succeeded")) || (holds("ContainersReady") && !holds("Ready"))
}

/// Sends a GET request to the pod's status port. The request uses HTTP/1.0, so the response is never chunked and ends
/// when the connection closes.
pub(in crate::kubernetes) async fn request<T: DeserializeOwned>(pod: &Pod, path: &str) -> Result<T> {
    let address = pod.status.as_ref().and_then(|status| status.pod_ip.as_deref()).context("it has no address")?;
    let mut response = String::new();
    let exchange = async {
        let mut stream = TcpStream::connect((address, STATUS_PORT)).await?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).await
    };
    tokio::time::timeout(STATUS_TIMEOUT, exchange).await.context("timed out")??;
    let (_, body) = response.split_once("\r\n\r\n").context("invalid response")?;
    Ok(serde_json::from_str(body)?)
}

fn render(schedule: &ConsistentScheduledBackup, inputs: &BackupInputs) -> Pod {
    let (settings, source) = (&schedule.spec.settings, &inputs.sources[0]);
    let archive = schedule.spec.archive.clone().unwrap_or_default();
    let capacity =
        resources::for_streaming(&source.cluster, archive.resources.as_ref().or(settings.resources.as_ref()));
    let template = workload::template(settings, inputs, command::archive(settings, archive, source), capacity);
    let hash = short_hash(&json!([template, inputs.secret_versions]).to_string());
    let mut metadata = template.metadata.unwrap_or_default();
    metadata.generate_name = Some(suffixed(&schedule.name_any(), "archiver-"));
    metadata.annotations.get_or_insert_default().extend([
        (ANNOTATION_TEMPLATE_HASH.to_owned(), hash),
        // Without this annotation, the scratch volume would prevent the cluster autoscaler from removing the node.
        ("cluster-autoscaler.kubernetes.io/safe-to-evict".to_owned(), "true".to_owned()),
    ]);
    mark_owned(&mut metadata, schedule);
    let spec = template.spec.map(|spec| PodSpec { restart_policy: Some("Always".to_owned()), ..spec });
    Pod { metadata, spec, status: None }
}
