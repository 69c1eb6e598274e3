//! Determines how the container of a backup or follower pod exited, or why the container does not start.

use k8s_openapi::api::core::v1::{ContainerState, ContainerStatus, Event, Pod};
use kube::api::ListParams;
use kube::{Api, Client, Resource, ResourceExt};
use quorate_plan::backup::{BackupOutput, BackupProblem};

use super::BackupScope;
use super::workload::CONTAINER;
use crate::kubernetes::client::request::timed;
use crate::kubernetes::observe::unplaced;
use crate::kubernetes::render::follower;

fn container(pod: &Pod) -> Option<&ContainerStatus> {
    let status = pod.status.as_ref()?;
    status
        .container_statuses
        .iter()
        .chain(&status.init_container_statuses)
        .flatten()
        .find(|found| found.name == CONTAINER || found.name == follower::CONTAINER)
}

fn has_failed(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Failed"))
}

/// Returns the result of the container's latest exit. The pod's phase is not used, because an injected sidecar may never exit.
pub(in crate::kubernetes) fn outcome(pod: &Pod) -> Option<Result<BackupOutput, BackupProblem>> {
    let exit = |state: &Option<ContainerState>| state.as_ref()?.terminated.clone();
    let exit = container(pod).and_then(|found| exit(&found.state).or_else(|| exit(&found.last_state)));
    let result = exit.map(|exit| {
        BackupOutput::of_exit(exit.exit_code, &exit.reason.unwrap_or_default(), &exit.message.unwrap_or_default())
    });
    match pod.status.as_ref()?.message.as_ref() {
        Some(eviction) if has_failed(pod) && !matches!(result, Some(Ok(_))) => {
            Some(Err(BackupProblem::new("Interrupted", eviction)))
        }
        _ => result,
    }
}

/// Why a pod cannot start, as the scheduler or the kubelet reports in its status.
pub(in crate::kubernetes) fn obstacle(pod: &Pod) -> Option<BackupProblem> {
    let waiting = || container(pod)?.state.as_ref()?.waiting.as_ref()?.message.as_deref();
    unplaced(pod).and_then(|condition| condition.message.as_deref()).or_else(waiting).map(not_started)
}

fn not_started(message: &str) -> BackupProblem {
    let is_secret = message.contains("secret \"") && message.ends_with("not found");
    BackupProblem::new(if is_secret { "SecretNotFound" } else { "PodNotStarted" }, message)
}

pub(in crate::kubernetes) async fn why_pending(client: &Client, pod: &Pod) -> Option<BackupProblem> {
    pod.status.as_ref().filter(|status| status.phase.as_deref() == Some("Pending"))?;
    match obstacle(pod) {
        None => latest_warning(client, pod).await,
        found => found,
    }
}

/// Returns the object's latest warning Event. Failed mounts and rejected pods are reported only in Events.
async fn latest_warning(client: &Client, object: &impl Resource) -> Option<BackupProblem> {
    let about = format!("involvedObject.uid={},type=Warning,reason!=FailedScheduling", object.uid()?);
    let api = Api::<Event>::namespaced(client.clone(), &object.namespace()?);
    let events = timed(api.list(&ListParams::default().fields(&about))).await.ok()?;
    events.into_iter().max_by_key(|event| event.last_timestamp.clone())?.message.as_deref().map(not_started)
}

impl BackupScope<'_> {
    pub(super) async fn why_pending(&self, pod: &Pod) -> Option<BackupProblem> {
        why_pending(&self.context.client, pod).await
    }

    pub(super) async fn latest_warning(&self, object: &impl Resource) -> Option<BackupProblem> {
        latest_warning(&self.context.client, object).await
    }
}
