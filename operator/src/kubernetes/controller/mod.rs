//! Schedules a pass for each cluster when one of its objects changes, and every few seconds to keep the status current.
//!
//! A cluster is read live after each change and before each step. In between, `cached` passes ask only the members,
//! and `pace` limits the remaining requests to the API server.

mod cached;
mod handover;
pub(super) mod lease;
mod ownership;
pub(super) mod pace;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::channel::mpsc;
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt};
use quorate_api::{ConsistentCluster, EventReason, names};
use quorate_plan::{Blocked, ClusterIdentity, Decision, Intent, ObjectStep, Step, Waiting};
use tokio::task::JoinSet;

use super::act::orphans;
use super::client::request::timed;
use super::observe::cache::Watches;
use super::observe::remembered::{RememberedRead, WatchedVersions};
use super::status::Publisher;
use super::{KubernetesPlatform, queue};
use crate::args::RunArgs;
use crate::members::MemberClients;
use crate::metrics::Metrics;
use crate::platform::ActError;
use crate::reconcile::{self, Acted, PassResult};
use cached::CachedState;
use lease::Lease;
use pace::ReadPace;

/// The interval between passes while an operation is in progress.
const MOVING: Duration = Duration::from_secs(1);
/// The interval between passes for a cluster in a steady state. It keeps the status less than ten seconds old.
const STEADY: Duration = Duration::from_secs(4);
/// The delay between a step and the next pass, which lets the step's effects appear.
const AFTER_STEP: Duration = Duration::from_millis(50);
const BACKOFF_FIRST: Duration = Duration::from_millis(500);
/// The maximum delay after a failed pass. Even with jitter, the delay is below ten seconds, which is the maximum
/// allowed age of the status.
const BACKOFF_MAX: Duration = Duration::from_secs(6);
/// How often to check whether another operator still manages a cluster.
const STEPPED_BACK: Duration = Duration::from_secs(15);
/// How often to check for deleted clusters and orphaned objects.
const SWEEP_EVERY: Duration = Duration::from_secs(60);

struct Context {
    platform: KubernetesPlatform,
    members: Arc<MemberClients>,
    publisher: Publisher,
    metrics: Arc<Metrics>,
    /// The state of each cluster, by cluster UID.
    known: Mutex<HashMap<String, ClusterMemory>>,
    /// When the last sweep for deleted clusters ran.
    swept: Mutex<Instant>,
    /// Schedules an immediate pass for a cluster.
    triggers: mpsc::UnboundedSender<ObjectRef<ConsistentCluster>>,
}

/// The state that is kept for a cluster between passes.
#[derive(Debug, Default)]
struct ClusterMemory {
    /// The number of consecutive passes that failed.
    refusals: u32,
    /// Present while the last live read is complete and no step has outdated it.
    cached: Option<CachedState>,
    pace: Option<ReadPace>,
    /// Whether the last live read has failed in part.
    is_unread: bool,
    /// See `act::admission::retry_refused_pods`.
    retried_pods: BTreeMap<String, String>,
    /// Another operator that claims this cluster.
    other: Option<ownership::Other>,
    /// The task that polls a replica for the demotion of its source. Dropping the set stops the task.
    handover_poll: JoinSet<()>,
}

pub(super) async fn run(
    args: &RunArgs,
    platform: KubernetesPlatform,
    members: Arc<MemberClients>,
    watches: Watches,
    metrics: Arc<Metrics>,
    lease: &Lease,
) {
    let client = platform.client.clone();
    let publisher = Publisher::new(client.clone(), &lease.identity, &platform.home);
    let swept = Mutex::new(Instant::now());
    let known = Mutex::default();
    let (triggers, triggered) = mpsc::unbounded();
    let context = Arc::new(Context { platform, members, publisher, metrics, known, swept, triggers });
    let sweeper = context.clone();
    let sweeps = async {
        loop {
            tokio::time::sleep(SWEEP_EVERY).await;
            orphans::sweep(&sweeper.platform.client, &sweeper.platform.cache).await;
        }
    };
    let Watches { clusters: (known, clusters), sets, pods, services, claims, budgets, policies, slices, recoveries } =
        watches;
    let controller = Controller::for_stream(clusters, known)
        .owns_stream(sets)
        .owns_stream(services)
        .owns_stream(budgets)
        .owns_stream(policies)
        .owns_stream(slices)
        .watches_stream(pods, |pod| cluster_of(&pod))
        .watches_stream(claims, |claim| cluster_of(&claim))
        .watches_stream(recoveries, |request| {
            Some(ObjectRef::new(&request.spec.cluster_name).within(&request.namespace()?))
        })
        .reconcile_on(triggered);
    let reconciles = queue::run(controller, args.concurrency, reconcile, error_policy, context);
    // The sweep for deleted clusters needs its own timer, because no pass runs once the last cluster is gone.
    tokio::select! { () = reconciles => {}, _ = sweeps => {} }
}

fn cluster_of(object: &impl ResourceExt) -> Option<ObjectRef<ConsistentCluster>> {
    let name = object.labels().get(names::LABEL_CLUSTER)?;
    Some(ObjectRef::new(name).within(object.namespace().as_deref()?))
}

async fn reconcile(cached: Arc<ConsistentCluster>, context: Arc<Context>) -> Result<Action, kube::Error> {
    let (identity, started) = (ClusterIdentity::of(&cached), Instant::now());
    let (state, pace) = context.note(&identity.uid, |known| (known.cached.take(), known.pace));
    let mut pace = pace.unwrap_or(ReadPace::new(started));
    let watch_failures = context.platform.cache.failure_count();
    let objects = context.platform.cache.objects(&identity);
    let versions = objects.as_ref().map(|objects| WatchedVersions::of(objects, &identity.name));
    if let (Some(mut state), Some(objects), Some(versions)) = (state, &objects, &versions) {
        if versions.needs_live_read_after(&state.read.versions) {
            pace.note_change(started);
        } else if let Some(pass) = context.cached_pass(&cached, objects, &mut state, &mut pace).await {
            let intent = Intent::of(&cached);
            context.share(&cached, &intent, &pass, started);
            state.resource_version = match context.publisher.publish_status(&cached, &intent, &pass).await {
                Ok(version) => version,
                Err(error) => return Ok(context.status_failed(&intent, &error)),
            };
            state.awaits_node = awaits_node(&pass);
            context.note(&identity.uid, |known| (known.cached, known.pace) = (Some(state), Some(pace)));
            return Ok(Action::requeue(interval(&pass).min(pace.until_recheck(Instant::now()))));
        }
    }
    live_pass(&cached, &context, pace, versions.map(|versions| (versions, watch_failures))).await
}

/// `watched` is the state of the cache and its number of failures, from before the first read.
async fn live_pass(
    cached: &ConsistentCluster,
    context: &Arc<Context>,
    mut pace: ReadPace,
    watched: Option<(WatchedVersions, u64)>,
) -> Result<Action, kube::Error> {
    let started = Instant::now();
    let namespace = cached.namespace().unwrap_or_default();
    let name = cached.name_any();
    // Read the spec from the API server instead of the cache, so that a stale request is never executed.
    let api = Api::<ConsistentCluster>::namespaced(context.platform.client.clone(), &namespace);
    let Some(cluster) = timed(api.get_opt(&name)).await? else {
        context.forget(&namespace, &name, cached.metadata.uid.as_deref().unwrap_or_default());
        return Ok(Action::await_change());
    };
    let intent = Intent::of(&cluster);
    // Any operator installation may complete a deletion, even if another one manages the cluster.
    if !matches!(intent, Intent::Delete(_))
        && let Some(other) = context.kept_by_another(&cluster)
    {
        context.step_back(&cluster, &other).await;
        return Ok(Action::requeue(STEPPED_BACK));
    }
    let uid = &intent.identity().uid;
    let platform = &context.platform;
    let pass = reconcile::pass(platform, platform, &context.members, &intent, cluster.status.as_ref()).await;
    context.share(&cluster, &intent, &pass, started);
    let resource_version = match context.publisher.publish_pass(&cluster, &intent, &pass).await {
        Ok(version) => version,
        Err(error) => return Ok(context.status_failed(&intent, &error)),
    };
    if matches!(pass.acted, Acted::Done(Step::Object(ObjectStep::RemoveFinalizer))) {
        context.forget(&namespace, &name, uid);
        return Ok(Action::await_change());
    }
    context.sweep();
    let has_rotated = pass.seen.observation.tls.as_ref().is_some_and(|report| !report.rotated.is_empty());
    let is_complete = pass.seen.observation.unread.is_empty();
    let was_complete = !context.note(uid, |known| std::mem::replace(&mut known.is_unread, !is_complete));
    if has_rotated || is_complete != was_complete || matches!(pass.acted, Acted::Done(_)) {
        pace.note_change(started);
    }
    pace.note_live_read(started, is_at_rest(&pass));
    let pause = if is_complete { context.pause(uid, &pass) } else { pace.growing_interval() };
    let is_outdated = matches!(pass.acted, Acted::Done(_) | Acted::Refused(_, ActError::Conflict(_)));
    let state = watched.filter(|_| is_complete && !is_outdated).map(|(versions, watch_failures)| CachedState {
        awaits_node: awaits_node(&pass),
        read: RememberedRead::new(pass.seen, versions),
        resource_version,
        watch_failures,
    });
    context.note(uid, |known| (known.cached, known.pace) = (state, Some(pace)));
    Ok(Action::requeue(pause))
}

/// Whether nothing is left to wait for or to tidy up.
fn is_at_rest(PassResult { seen, plan, .. }: &PassResult) -> bool {
    let certificates = seen.observation.tls.as_ref().is_none_or(|tls| tls.fault.is_none() && tls.waits.is_none());
    // A postponed step has its own delay.
    matches!(plan.next, Decision::Steady | Decision::Wait(Waiting::StepRefused { .. })) && certificates
}

fn awaits_node(pass: &PassResult) -> Option<String> {
    match &pass.plan.next {
        Decision::Wait(Waiting::NodeUnschedulable { member, .. })
        | Decision::Blocked(Blocked::NodeUnsuitable { member, .. }) => Some(member.clone()),
        _ => None,
    }
}

/// The time until the members are asked again.
fn interval(pass: &PassResult) -> Duration {
    match pass.plan.next {
        Decision::Steady | Decision::Blocked(_) => STEADY,
        Decision::Wait(_) | Decision::Act(_) => MOVING,
    }
}

fn error_policy(cluster: Arc<ConsistentCluster>, error: &kube::Error, context: Arc<Context>) -> Action {
    context.metrics.error("ClusterUnreadable");
    tracing::warn!(cluster = cluster.name_any(), "cannot be read: {error}");
    Action::requeue(context.backoff(cluster.metadata.uid.as_deref().unwrap_or_default()))
}

impl Context {
    /// Passes what a pass has seen on to the other controllers and the metrics.
    fn share(self: &Arc<Self>, cluster: &ConsistentCluster, intent: &Intent, pass: &PassResult, started: Instant) {
        self.note(&intent.identity().uid, |known| {
            let records = &pass.seen.observation.records;
            known.retried_pods.retain(|member, _| records.iter().any(|r| r.name == *member && r.pod.is_none()));
        });
        self.platform.certificates.note_in_use(intent.identity(), &pass.seen);
        self.platform.users.note(cluster, intent, &pass.seen);
        self.metrics.observe(intent, pass, started.elapsed());
        self.poll_for_handover(cluster, pass);
    }

    fn status_failed(&self, intent: &Intent, error: &kube::Error) -> Action {
        let ClusterIdentity { namespace, name, uid, .. } = intent.identity();
        self.metrics.error("StatusNotWritten");
        tracing::warn!(cluster = format!("{namespace}/{name}"), "the status was not written: {error}");
        Action::requeue(self.backoff(uid))
    }

    /// Restarts the background task that polls a replica until its source is demoted. As soon as the replica can be
    /// promoted, the task schedules a pass that bypasses the cache.
    fn poll_for_handover(self: &Arc<Self>, cluster: &ConsistentCluster, pass: &PassResult) {
        let (uid, mut poll) = (cluster.uid().unwrap_or_default(), JoinSet::new());
        if let Some(channel) = handover::channel_to_poll(&self.members, pass) {
            let (context, uid, object) = (self.clone(), uid.clone(), ObjectRef::from_obj(cluster));
            poll.spawn(async move {
                handover::arrival(channel).await;
                context.note(&uid, |known| known.cached = None);
                // The receiver is gone only while the operator shuts down.
                let _ = context.triggers.unbounded_send(object);
            });
        }
        self.note(&uid, |known| std::mem::swap(&mut known.handover_poll, &mut poll));
    }

    /// If another operator manages this cluster, returns that operator's namespace.
    fn kept_by_another(&self, cluster: &ConsistentCluster) -> Option<String> {
        let uid = cluster.metadata.uid.as_deref().unwrap_or_default();
        let reported = cluster.status.as_ref().and_then(|status| status.operator.as_ref());
        self.note(uid, |known| ownership::other_writer(&mut known.other, reported, &self.platform.home, Instant::now()))
    }

    /// Leaves the cluster to another operator, and emits one Event.
    async fn step_back(&self, cluster: &ConsistentCluster, other: &str) {
        let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
        self.metrics.forget(&namespace, &name);
        self.platform.users.forget(cluster.metadata.uid.as_deref().unwrap_or_default());
        let home = &self.platform.home;
        let text = format!(
            "the operator of namespace {other} looks after this cluster, and the one of {home} leaves it alone; let only one of them \
             watch {namespace}"
        );
        self.publisher.publish_once(cluster, EventReason::KeptByAnother, text).await;
    }

    fn note<T>(&self, uid: &str, update: impl FnOnce(&mut ClusterMemory) -> T) -> T {
        update(self.known.lock().expect("the lock is not poisoned").entry(uid.to_owned()).or_default())
    }

    /// Drops the state of a deleted cluster.
    fn forget(&self, namespace: &str, name: &str, uid: &str) {
        self.metrics.forget(namespace, name);
        self.forget_uid(uid);
    }

    fn forget_uid(&self, uid: &str) {
        self.known.lock().expect("the lock is not poisoned").remove(uid);
        self.publisher.forget(uid);
        self.platform.users.forget(uid);
        self.platform.certificates.forget(uid);
        self.platform.neighbours.forget(uid);
        self.platform.backoff().forget(uid);
    }

    /// Periodically drops the state of clusters whose deletion this operator did not see. That happens if the finalizer
    /// was removed externally or if an API response was lost.
    fn sweep(&self) {
        {
            let mut swept = self.swept.lock().expect("the lock is not poisoned");
            if swept.elapsed() < SWEEP_EVERY {
                return;
            }
            *swept = Instant::now();
        }
        let there = self.platform.cache.uids();
        let known: Vec<String> = {
            let known = self.known.lock().expect("the lock is not poisoned");
            known.keys().filter(|uid| !there.contains(*uid)).cloned().collect()
        };
        known.iter().for_each(|uid| self.forget_uid(uid));
        self.metrics.keep(|uid| there.contains(uid));
    }

    fn pause(&self, uid: &str, pass: &PassResult) -> Duration {
        if let Acted::Refused(..) = pass.acted {
            return self.backoff(uid);
        }
        self.note(uid, |known| known.refusals = 0);
        if let Acted::Done(_) = pass.acted { AFTER_STEP } else { interval(pass) }
    }

    /// Exponential backoff with jitter, so that a recovering API server does not get all retries at once.
    fn backoff(&self, uid: &str) -> Duration {
        let count = self.note(uid, |known| {
            known.refusals = known.refusals.saturating_add(1);
            known.refusals
        });
        let full = BACKOFF_FIRST.saturating_mul(1 << (count - 1).min(8)).min(BACKOFF_MAX);
        let spread = names::seed(&format!("{uid}/{count}")) % 500;
        full.mul_f64(0.75 + f64::from(u32::try_from(spread).unwrap_or(0)) / 1_000.0)
    }
}
