//! The controllers of ConsistentBackup and ConsistentScheduledBackup. `quorate_plan::backup` makes the decisions, and
//! separate pods transfer the data.

pub(super) mod archiver;
pub(super) mod command;
pub(super) mod diagnose;
mod idle;
mod job;
pub(super) mod policy;
pub(super) mod resources;
mod scan;
mod schedule;
mod sources;
mod status;
pub(super) mod workload;

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use kube::api::{DeleteParams, ListParams};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::runtime::reflector::Store;
use kube::{Api, Client, Resource, ResourceExt};
use quorate_api::backup::{ConsistentBackup, ConsistentScheduledBackup};
use quorate_api::{Condition, ConsistentCluster, units};
use quorate_plan::backup::{BackupEvent, BackupProblem, backup_events};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::client::request::{MANAGER, timed};
use super::observe::cache;
use super::queue;
use crate::args::RunArgs;
use crate::clock::now_ms;
use crate::metrics::Metrics;

/// The polling interval while a backup or a scan is in progress. Jobs and pods are polled rather than watched.
const BUSY: Duration = Duration::from_secs(2);
/// The polling interval while nothing is in progress.
const IDLE: Duration = Duration::from_secs(10);
const EVENT_BYTES_MAX: usize = 1024;

struct BackupContext {
    client: Client,
    args: RunArgs,
    metrics: Arc<Metrics>,
    backups: Store<ConsistentBackup>,
    schedules: Store<ConsistentScheduledBackup>,
    clusters: Store<ConsistentCluster>,
    /// The schedules that have nothing in progress, by UID.
    idle: Mutex<HashMap<String, idle::IdleSchedule>>,
}

/// Runs the backup controllers until the future is dropped. They idle while the CRDs are not installed.
pub(super) async fn run(client: &Client, args: &RunArgs, metrics: Arc<Metrics>, clusters: Store<ConsistentCluster>) {
    let (backups, touched_backups) = cache::custom::<ConsistentBackup>(client, args);
    let (schedules, touched_schedules) = cache::custom::<ConsistentScheduledBackup>(client, args);
    metrics.backups.follow(schedules.clone());
    let context = Arc::new(BackupContext {
        client: client.clone(),
        args: args.clone(),
        metrics,
        backups: backups.clone(),
        schedules: schedules.clone(),
        clusters,
        idle: Mutex::default(),
    });
    let backups = Controller::for_stream(touched_backups, backups);
    let schedules = Controller::for_stream(touched_schedules, schedules);
    tokio::join!(
        queue::run(backups, args.concurrency, job::reconcile, retry, context.clone()),
        queue::run(schedules, args.concurrency, schedule::reconcile, retry, context),
    );
}

/// The polling interval for work that began or last changed at one of these times. It grows while the work waits.
fn busy_interval<'a>(times: impl Iterator<Item = &'a String>) -> Duration {
    let age_ms = times.filter_map(|time| units::unix_ms(time)).max().map_or(0, |at_ms| now_ms().saturating_sub(at_ms));
    Duration::from_millis(age_ms / 6).clamp(BUSY, IDLE)
}

fn retry<K: NamespacedKind>(resource: Arc<K>, error: &kube::Error, context: Arc<BackupContext>) -> Action {
    if !matches!(error, kube::Error::Api(status) if status.code == 409) {
        context.metrics.error("BackupNotReconciled");
        tracing::warn!(
            "{} {}/{}: {error}",
            K::kind(&()),
            resource.namespace().unwrap_or_default(),
            resource.name_any()
        );
    }
    Action::requeue(BUSY)
}

trait NamespacedKind:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned
{
}

impl<K> NamespacedKind for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned
{
}

/// Sends API requests in the namespace of the resource that is being reconciled.
struct BackupScope<'a> {
    context: &'a BackupContext,
    namespace: String,
}

impl BackupScope<'_> {
    fn api<K: NamespacedKind>(&self) -> Api<K> {
        Api::namespaced(self.context.client.clone(), &self.namespace)
    }

    async fn get<K: NamespacedKind>(&self, name: &str) -> kube::Result<Option<K>> {
        timed(self.api().get_opt(name)).await
    }

    /// The objects whose `label` is the UID of `owner`, oldest first.
    async fn children<K: NamespacedKind>(&self, label: &str, owner: &impl Resource) -> kube::Result<Vec<K>> {
        let selector = format!("{label}={}", owner.uid().unwrap_or_default());
        let mut found: Vec<K> = timed(self.api().list(&ListParams::default().labels(&selector))).await?.items;
        found.retain(|child| child.meta().deletion_timestamp.is_none());
        found.sort_by_key(ResourceExt::creation_timestamp);
        Ok(found)
    }

    /// Creates an object. A rejection, for example by a quota or an admission policy, is returned as a problem for the
    /// resource's status.
    async fn create<K: NamespacedKind + Serialize>(&self, object: &K) -> Result<(), BackupProblem> {
        let params = kube::api::PostParams { field_manager: Some(MANAGER.to_owned()), dry_run: false };
        timed(self.api().create(&params, object)).await.map(drop).map_err(|error| refused(&K::kind(&()), &error))
    }

    async fn delete<K: NamespacedKind>(&self, names: &[String]) -> kube::Result<()> {
        for name in names {
            match timed(self.api::<K>().delete(name, &DeleteParams::background())).await {
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                result => drop(result?),
            }
        }
        Ok(())
    }

    async fn announce<K: NamespacedKind>(&self, resource: &K, before: &[Condition], after: &[Condition]) {
        for BackupEvent { reason, message, is_warning } in backup_events(before, after) {
            let event = Event {
                type_: if is_warning { EventType::Warning } else { EventType::Normal },
                reason: reason.to_owned(),
                note: Some(message[..message.floor_char_boundary(EVENT_BYTES_MAX)].to_owned()),
                action: "Backup".to_owned(),
                secondary: None,
            };
            let recorder = Recorder::new(self.context.client.clone(), MANAGER.into());
            if let Err(error) = timed(recorder.publish(&event, &resource.object_ref(&()))).await {
                tracing::debug!("cannot publish the Event {reason}: {error}");
            }
        }
    }
}

fn refused(kind: &str, error: &kube::Error) -> BackupProblem {
    let why = match error {
        kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    };
    BackupProblem::new("CreateFailed", format!("cannot create the {kind}: {why}"))
}
