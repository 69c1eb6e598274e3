//! Publishes the result of a pass: the status, Events, and the endpoints of the leader Service.
//!
//! The endpoints are not written by a step. They follow the status in the same pass, whichever step that pass takes.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::{Api, Client, Resource, ResourceExt};
use quorate_api::{
    ConditionStatus, ConsistentCluster, ConsistentClusterStatus, ConsistentRecovery, EventReason, OperatorStatus,
    names, status_differs, units,
};
use quorate_plan::events::{self, EventDraft, EventSeverity};
use quorate_plan::{ClusterIdentity, Intent, Presence};
use serde_json::json;

use super::client::request::{MANAGER, timed};
use super::metadata;
use super::observe::cache::Cache;
use super::observe::leader_endpoint;
use super::render::objects;
use super::render::objects::{LABEL_SLICE_MANAGED_BY, LeaderEndpoint, SLICE_MANAGED_BY};
use crate::clock;
use crate::reconcile::PassResult;

/// The maximum size of an Event's note. The API server rejects an Event with a longer note.
const NOTE_BYTES_MAX: usize = 1_024;
/// The interval between status writes if the only changes are in volatile values, such as log indexes and lags.
const VOLATILE_EVERY: Duration = Duration::from_secs(30);

pub(super) struct Publisher {
    client: Client,
    reporter: Reporter,
    /// The namespace of this operator.
    home: String,
    /// The state of the published Events and status, by cluster UID.
    states: Mutex<HashMap<String, PublishState>>,
}

#[derive(Debug, Default)]
struct PublishState {
    tracker: events::Published,
    /// When the status was last written.
    wrote: Option<Instant>,
    /// The text of the last Event that `publish_once` published.
    once: Option<String>,
}

impl Publisher {
    pub fn new(client: Client, instance: &str, home: &str) -> Publisher {
        let reporter = Reporter { controller: MANAGER.to_owned(), instance: Some(instance.to_owned()) };
        Publisher { reporter, client, home: home.to_owned(), states: Mutex::default() }
    }

    /// Publishes only the Events and the status. Returns the version of the resource that has this status.
    pub async fn publish_status(
        &self,
        cluster: &ConsistentCluster,
        intent: &Intent,
        pass: &PassResult,
    ) -> Result<Option<String>, kube::Error> {
        self.publish_events(cluster, intent.identity(), pass).await;
        self.write_status(cluster, intent.identity(), pass).await
    }

    async fn publish_events(&self, cluster: &ConsistentCluster, identity: &ClusterIdentity, pass: &PassResult) {
        for note in
            self.with_state(&identity.uid, |state| state.tracker.events_of(cluster.status.as_ref(), &pass.for_events()))
        {
            match self.publish(cluster, &note).await {
                Ok(()) => self.with_state(&identity.uid, |state| state.tracker.is_published(note)),
                Err(error) => tracing::warn!(reason = note.reason.as_str(), "an Event was not published: {error}"),
            }
        }
    }

    /// Like [`Publisher::publish_status`], but also makes the updates that need a live read.
    pub async fn publish_pass(
        &self,
        cluster: &ConsistentCluster,
        intent: &Intent,
        pass: &PassResult,
    ) -> Result<Option<String>, kube::Error> {
        let identity = intent.identity();
        self.publish_events(cluster, identity, pass).await;
        let orphans = matches!(intent, Intent::Delete(policy) if policy.orphans(&pass.seen.observation));
        if !orphans && let Err(error) = self.point_to_leader(identity, pass).await {
            tracing::warn!(cluster = identity.name, "the leader Service was not updated: {error}");
        }
        metadata::publish(&self.client, cluster, intent, pass).await;
        let version = self.write_status(cluster, identity, pass).await?;
        self.write_recoveries(identity, pass).await.map(|()| version)
    }

    async fn write_recoveries(&self, identity: &ClusterIdentity, pass: &PassResult) -> Result<(), kube::Error> {
        let api = Api::<ConsistentRecovery>::namespaced(self.client.clone(), &identity.namespace);
        for request in pass.seen.observation.inventory.iter().flat_map(|inventory| &inventory.requests) {
            let name = request.name_any();
            let Some(status) = pass.plan.report.recoveries.get(&name) else { continue };
            let body = json!({
                "apiVersion": ConsistentRecovery::api_version(&()), "kind": ConsistentRecovery::kind(&()),
                "metadata": {"name": name, "resourceVersion": request.metadata.resource_version},
                "status": status,
            });
            let params = PatchParams::apply(MANAGER).force();
            match timed(api.patch_status(&name, &params, &Patch::Apply(&body))).await {
                Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
                result => drop(result?),
            }
        }
        Ok(())
    }

    /// Publishes an Event, unless the previous call published the same text.
    pub async fn publish_once(&self, cluster: &ConsistentCluster, reason: EventReason, text: String) {
        let uid = cluster.metadata.uid.as_deref().unwrap_or_default();
        if self.with_state(uid, |state| state.once.replace(text.clone())) == Some(text.clone()) {
            return;
        }
        tracing::warn!(cluster = cluster.metadata.name, "{text}");
        let note = EventDraft::new(reason, text);
        if let Err(error) = self.publish(cluster, &note).await {
            tracing::warn!(reason = reason.as_str(), "an Event was not published: {error}");
        }
    }

    async fn publish(&self, cluster: &ConsistentCluster, note: &EventDraft) -> Result<(), kube::Error> {
        let event = Event {
            type_: match note.severity {
                EventSeverity::Normal => EventType::Normal,
                EventSeverity::Warning => EventType::Warning,
            },
            reason: note.reason.as_str().to_owned(),

            note: Some(
                note.text
                    .char_indices()
                    .take_while(|(at, c)| at + c.len_utf8() <= NOTE_BYTES_MAX)
                    .map(|(_, c)| c)
                    .collect(),
            ),
            action: note.reason.as_str().to_owned(),
            secondary: None,
        };
        let regarding = cluster.object_ref(&());
        // Use a new recorder for each Event. A shared recorder would merge the Event into an earlier one with the same
        // reason, and lose the member's name.
        let recorder = Recorder::new(self.client.clone(), self.reporter.clone());
        timed(recorder.publish(&event, &regarding)).await
    }

    /// Points the leader Service at the serving leader, or at nothing if there is none.
    async fn point_to_leader(&self, identity: &ClusterIdentity, pass: &PassResult) -> Result<(), kube::Error> {
        let objects = &pass.seen.observation.objects;
        if !pass.seen.has_leader_service || objects.finalizer == Presence::Absent {
            return Ok(());
        }
        let api = Api::<EndpointSlice>::namespaced(self.client.clone(), &identity.namespace);
        // Read the EndpointSlices on every call, because they may have been edited or deleted externally.
        let of_leader = format!("{},{LABEL_SLICE_MANAGED_BY}={SLICE_MANAGED_BY}", names::selector(&identity.lineage));
        let live = timed(api.list(&ListParams::default().labels(&of_leader))).await?.items;
        let leader = match leads_to(&pass.status, &live) {
            Some(record) => self.endpoint(identity, &record).await?,
            None => None,
        };
        for slice in slices(identity, &pass.status, leader.as_ref(), &live) {
            if !objects::is_up_to_date(&live, &slice) {
                let name = slice.name_any();
                timed(api.patch(&name, &PatchParams::apply(MANAGER).force(), &Patch::Apply(&slice))).await?;
            }
        }
        Ok(())
    }

    async fn endpoint(&self, identity: &ClusterIdentity, record: &str) -> Result<Option<LeaderEndpoint>, kube::Error> {
        let name = names::pod(record);
        let pod = timed(Api::<Pod>::namespaced(self.client.clone(), &identity.namespace).get_opt(&name)).await?;
        Ok(pod.as_ref().and_then(leader_endpoint))
    }

    async fn write_status(
        &self,
        cluster: &ConsistentCluster,
        identity: &ClusterIdentity,
        pass: &PassResult,
    ) -> Result<Option<String>, kube::Error> {
        let differs = cluster.status.as_ref().is_none_or(|old| status_differs(old, &pass.status));
        let wrote = self.with_state(&identity.uid, |state| state.wrote);
        let is_due = wrote.is_none_or(|at| at.elapsed() >= VOLATILE_EVERY);
        if !differs && !is_due {
            self.with_state(&identity.uid, |state| state.tracker.is_in_status());
            return Ok(cluster.resource_version());
        }
        let renew_time = units::rfc3339(clock::now_ms());
        let operator = Some(OperatorStatus { namespace: self.home.clone(), renew_time });
        let status = ConsistentClusterStatus { operator, ..pass.status.clone() };
        let body = json!({
            "apiVersion": ConsistentCluster::api_version(&()), "kind": ConsistentCluster::kind(&()),
            // Include the UID, so that the write fails with a conflict if the cluster has been re-created.
            "metadata": {"name": identity.name, "uid": identity.uid},
            "status": status,
        });
        let api = Api::<ConsistentCluster>::namespaced(self.client.clone(), &identity.namespace);
        let params = PatchParams::apply(MANAGER).force();
        let written = match timed(api.patch_status(&identity.name, &params, &Patch::Apply(&body))).await {
            // The cluster has been deleted.
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => return Ok(None),
            result => result?,
        };
        self.with_state(&identity.uid, |state| {
            state.wrote = Some(Instant::now());
            state.tracker.is_in_status();
        });
        Ok(written.resource_version())
    }

    /// Drops the state of a deleted cluster.
    pub fn forget(&self, uid: &str) {
        self.states.lock().expect("the lock is not poisoned").remove(uid);
    }

    fn with_state<T>(&self, uid: &str, update: impl FnOnce(&mut PublishState) -> T) -> T {
        update(self.states.lock().expect("the lock is not poisoned").entry(uid.to_owned()).or_default())
    }
}

fn leader_serves(status: &ConsistentClusterStatus) -> ConditionStatus {
    status.condition("LeaderServing").map_or(ConditionStatus::False, |c| c.status)
}

/// Returns the member that the leader Service should point to. If no member answers, the current target is kept,
/// because the operator may itself be isolated while the leader still serves.
fn leads_to(status: &ConsistentClusterStatus, now: &[impl Borrow<EndpointSlice>]) -> Option<String> {
    match leader_serves(status) {
        ConditionStatus::True => status.leader.as_ref().map(|leader| leader.name.clone()),
        ConditionStatus::False => None,
        ConditionStatus::Unknown => {
            let led = now.iter().find_map(|slice| slice.borrow().endpoints.first());
            let pod = led?.target_ref.as_ref()?.name.as_deref()?;
            pod.strip_suffix("-0").map(str::to_owned)
        }
    }
}

/// Returns the desired EndpointSlices of the leader Service, given the current slices in `now`. If it is unknown
/// whether a leader is serving, the current address is kept only if the last known leader's pod still has that address.
/// Otherwise the slices are emptied.
fn slices(
    identity: &ClusterIdentity,
    status: &ConsistentClusterStatus,
    leader: Option<&LeaderEndpoint>,
    now: &[impl Borrow<EndpointSlice>],
) -> [EndpointSlice; 2] {
    let led = objects::leader_slices(identity, leader);
    let is_same = || led.iter().all(|slice| objects::is_up_to_date(now, slice));
    if leader_serves(status) != ConditionStatus::Unknown || is_same() {
        return led;
    }
    objects::leader_slices(identity, None)
}

/// Returns whether the leader Service, the status of recoveries and the annotations of claims are up to date.
pub(super) fn is_published(cache: &Cache, intent: &Intent, pass: &PassResult) -> bool {
    let identity = intent.identity();
    let now = cache.leader_slices(identity);
    let leader = leads_to(&pass.status, &now).and_then(|record| cache.endpoint(identity, &record));
    let wanted = slices(identity, &pass.status, leader.as_ref(), &now);
    let leads_there = wanted.iter().all(|slice| objects::is_up_to_date(&now, slice));
    let report = &pass.plan.report;
    (leads_there || !pass.seen.has_leader_service) && report.recoveries.is_empty() && report.claim_updates.is_empty()
}

#[cfg(test)]
mod tests {
    use quorate_api::{Condition, LeaderStatus};

    use super::*;
    use crate::kubernetes::testing;

    #[test]
    fn the_leader_service_is_unchanged_while_no_member_answers() {
        let identity = testing::identity();
        let status = |serving: ConditionStatus| {
            let condition = Condition {
                kind: "LeaderServing".to_owned(),
                status: serving,
                observed_generation: None,
                last_transition_time: String::new(),
                reason: "X".to_owned(),
                message: String::new(),
            };
            let leader = LeaderStatus { name: "orders-b".to_owned(), ..LeaderStatus::default() };
            ConsistentClusterStatus {
                conditions: vec![condition],
                leader: Some(leader),
                ..ConsistentClusterStatus::default()
            }
        };
        let at =
            |record: &str, ip: &str| LeaderEndpoint { pod: names::pod(record), ips: vec![ip.to_owned()], node: None };
        let now = objects::leader_slices(&identity, Some(&at("orders-a", "10.0.0.1")));
        let (yes, no, unknown) = (ConditionStatus::True, ConditionStatus::False, ConditionStatus::Unknown);
        assert_eq!(leads_to(&status(yes), &now).as_deref(), Some("orders-b"));
        assert_eq!(leads_to(&status(no), &now), None);
        assert_eq!(leads_to(&status(unknown), &now).as_deref(), Some("orders-a"));
        assert_eq!(leads_to(&status(unknown), &[] as &[EndpointSlice]), None);
        let may = |serving, leader| {
            let slices = slices(&identity, &status(serving), Some(&leader), &now);
            slices.iter().any(|slice| !slice.endpoints.is_empty())
        };
        assert!(may(yes, at("orders-b", "10.0.0.2")));
        assert!(may(unknown, at("orders-a", "10.0.0.1")));
        assert!(!may(unknown, at("orders-a", "10.0.0.9")), "a recreated pod with the same name is not the leader");
    }
}
