//! Schedules a pass for each cluster when one of its objects changes, and every few seconds to keep the status current.
//!
//! Clusters in a steady state are checked against the watch cache, so they put almost no load on the API server.
//!
//! The operator reads live before each step, after edits and every 25 s. It does not watch Secrets,
//! because that permission would expose all of them.

mod handover;
pub(super) mod lease;
mod ownership;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::channel::mpsc;
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt};
use quorate_api::{AwaitedVoterStatus, ConsistentCluster, EventReason, names};
use quorate_plan::{Decision, Intent, ObjectStep, Step};
use tokio::task::JoinSet;

use super::act::orphans;
use super::client::request::timed;
use super::observe::cache::Watches;
use super::status::{Publisher, is_up_to_date};
use super::{KubernetesPlatform, queue};
use crate::args::RunArgs;
use crate::members::MemberClients;
use crate::metrics::Metrics;
use crate::reconcile::{self, Acted, PassResult};
use lease::Lease;

/// The interval between passes while an operation is in progress.
const MOVING: Duration = Duration::from_secs(1);
/// The interval between passes for a cluster in a steady state. It keeps the status less than ten seconds old.
const STEADY: Duration = Duration::from_secs(4);
/// How often a steady cluster is read directly from the API server, because watches may lag.
const LIVE_EVERY: Duration = Duration::from_secs(25);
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
    members: MemberClients,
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
    /// The last pass that read directly from the API server, if that pass read every object and took no step.
    steady: Option<LastSteady>,
    /// Another operator that claims this cluster.
    other: Option<ownership::Other>,
    /// An in-memory copy of `status.awaitedVoter`. It is needed because the CRD of release 0.3 cannot store that field.
    awaited_voter: Option<AwaitedVoterStatus>,
    /// The task that polls a replica for the demotion of its source. Dropping the set stops the task.
    handover_poll: JoinSet<()>,
}

#[derive(Debug)]
struct LastSteady {
    at: Instant,
    requested: RequestedState,
}

/// The parts of the resource that the user controls.
#[derive(Debug, PartialEq, Eq)]
struct RequestedState {
    generation: Option<i64>,
    annotations: BTreeMap<String, String>,
}

impl RequestedState {
    fn of(cluster: &ConsistentCluster) -> RequestedState {
        let annotations = cluster.annotations().clone();
        RequestedState { generation: cluster.metadata.generation, annotations }
    }
}

impl ClusterMemory {
    /// Returns whether a pass may use the watch cache instead of reading from the API server. The cache may be used
    /// only if a recent direct read found the cluster in a steady state, and the spec and annotations have not changed
    /// since then.
    fn may_use_cache(&self, intent: &Intent, cluster: &ConsistentCluster, now: Instant) -> bool {
        let is_steady = |steady: &LastSteady| {
            now.duration_since(steady.at) < LIVE_EVERY && steady.requested == RequestedState::of(cluster)
        };
        !matches!(intent, Intent::Delete(_)) && self.steady.as_ref().is_some_and(is_steady)
    }
}

pub(super) async fn run(
    args: &RunArgs,
    platform: KubernetesPlatform,
    watches: Watches,
    metrics: Arc<Metrics>,
    lease: &Lease,
) {
    let client = platform.client.clone();
    let publisher = Publisher::new(client.clone(), &lease.identity, &platform.home);
    let swept = Mutex::new(Instant::now());
    let known = Mutex::default();
    let (members, (triggers, triggered)) = (MemberClients::default(), mpsc::unbounded());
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
    let check_cache = context.check_cache(&cached).await;
    if let CacheCheck::Current(action) = check_cache {
        return Ok(action);
    }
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
    let mut previous = cluster.status.clone();
    if let Some(previous) = previous.as_mut().filter(|previous| previous.awaited_voter.is_none()) {
        previous.awaited_voter = context.note(uid, |known| known.awaited_voter.clone());
    }
    let pass = reconcile::pass(&context.platform, &context.members, &intent, previous.as_ref()).await;
    context.note(uid, |known| known.awaited_voter.clone_from(&pass.status.awaited_voter));
    context.platform.certificates.note_in_use(intent.identity(), &pass.seen);
    context.platform.users.note(&intent, &pass.seen);
    context.note(uid, |known| {
        // If the cache disagreed with the status, the next pass must also read from the API server. The cache may stay
        // wrong indefinitely, for example if an object's label was removed.
        let is_steady = is_steady(&pass) && !matches!(check_cache, CacheCheck::Outdated);
        known.steady = is_steady.then(|| LastSteady { at: started, requested: RequestedState::of(&cluster) });
    });
    context.poll_for_handover(&cluster, &pass);
    let reported = context.publisher.publish_pass(&cluster, &intent, &pass).await;
    context.metrics.observe(&intent, &pass, started.elapsed());
    if let Err(error) = reported {
        context.metrics.error("StatusNotWritten");
        tracing::warn!(cluster = format!("{namespace}/{name}"), "the status was not written: {error}");
        return Ok(Action::requeue(context.backoff(uid)));
    }
    if matches!(pass.acted, Acted::Done(Step::Object(ObjectStep::RemoveFinalizer))) {
        context.forget(&namespace, &name, uid);
        return Ok(Action::await_change());
    }
    context.sweep();
    Ok(Action::requeue(context.pause(uid, &pass)))
}

/// The result of a pass that used the watch cache.
enum CacheCheck {
    /// The status is current, and no step is due.
    Current(Action),
    Outdated,
    /// The cache was not used, because a direct read from the API server was due.
    Skipped,
}

/// Whether the pass read everything and took no step, and no certificate change is pending.
fn is_steady(pass: &PassResult) -> bool {
    let seen = &pass.seen.observation;
    let certificates = seen.tls.as_ref().is_none_or(|report| report.fault.is_none() && report.waits.is_none());
    matches!(pass.acted, Acted::Nothing) && seen.unread.is_empty() && certificates
}

fn error_policy(cluster: Arc<ConsistentCluster>, error: &kube::Error, context: Arc<Context>) -> Action {
    context.metrics.error("ClusterUnreadable");
    tracing::warn!(cluster = cluster.name_any(), "cannot be read: {error}");
    Action::requeue(context.backoff(cluster.metadata.uid.as_deref().unwrap_or_default()))
}

impl Context {
    /// Runs a pass on the watch cache. It changes and publishes nothing, because the cache may be outdated.
    async fn check_cache(&self, cached: &ConsistentCluster) -> CacheCheck {
        let started = Instant::now();
        let intent = Intent::of(cached);
        let identity = intent.identity();
        if !self.note(&identity.uid, |known| known.may_use_cache(&intent, cached, started)) {
            return CacheCheck::Skipped;
        }
        let pass = reconcile::check_cache(&self.platform, &self.members, &intent, cached.status.as_ref()).await;
        let Some(pass) = pass.filter(|pass| is_up_to_date(&self.platform.cache, cached, &intent, pass)) else {
            return CacheCheck::Outdated;
        };
        self.platform.certificates.note_in_use(identity, &pass.seen);
        self.platform.users.note(&intent, &pass.seen);
        self.metrics.observe(&intent, &pass, started.elapsed());
        CacheCheck::Current(Action::requeue(self.pause(&identity.uid, &pass)))
    }

    /// Restarts the background task that polls a replica until its source is demoted. As soon as the replica can be
    /// promoted, the task schedules a pass that bypasses the cache.
    fn poll_for_handover(self: &Arc<Self>, cluster: &ConsistentCluster, pass: &PassResult) {
        let (uid, mut poll) = (cluster.uid().unwrap_or_default(), JoinSet::new());
        if let Some(channel) = handover::channel_to_poll(&self.members, pass) {
            let (context, uid, object) = (self.clone(), uid.clone(), ObjectRef::from_obj(cluster));
            poll.spawn(async move {
                handover::arrival(channel).await;
                context.note(&uid, |known| known.steady = None);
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
        self.note(cluster.metadata.uid.as_deref().unwrap_or_default(), |known| known.steady = None);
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
        self.platform.backoff.lock().expect("the lock is not poisoned").forget(uid);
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
        match (&pass.acted, &pass.plan.next) {
            (Acted::Done(_), _) => AFTER_STEP,
            (_, Decision::Steady | Decision::Blocked(_)) => STEADY,
            (_, Decision::Wait(_) | Decision::Act(_)) => MOVING,
        }
    }

    /// Exponential backoff with jitter, so that a recovering API server does not get all retries at once.
    fn backoff(&self, uid: &str) -> Duration {
        let count = self.note(uid, |known| {
            // After a failure, the next pass reads from the API server instead of the cache.
            known.steady = None;
            known.refusals = known.refusals.saturating_add(1);
            known.refusals
        });
        let full = BACKOFF_FIRST.saturating_mul(1 << (count - 1).min(8)).min(BACKOFF_MAX);
        let spread = names::seed(&format!("{uid}/{count}")) % 500;
        full.mul_f64(0.75 + f64::from(u32::try_from(spread).unwrap_or(0)) / 1_000.0)
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::ConsistentClusterSpec;

    use super::*;

    #[test]
    fn the_cache_is_used_until_it_expires_or_the_resource_changes() {
        let mut cluster = ConsistentCluster::new("orders", ConsistentClusterSpec::default());
        cluster.metadata.generation = Some(7);
        let now = Instant::now();
        let known = |steady| ClusterMemory { steady, ..ClusterMemory::default() };
        let after = |known: &ClusterMemory, cluster: &ConsistentCluster, pause: Duration| {
            known.may_use_cache(&Intent::of(cluster), cluster, now + pause)
        };
        assert!(
            !after(&known(None), &cluster, Duration::ZERO),
            "the cache must not be used before the first read from the API server"
        );
        let steady = known(Some(LastSteady { at: now, requested: RequestedState::of(&cluster) }));
        assert!(after(&steady, &cluster, LIVE_EVERY / 2));
        assert!(!after(&steady, &cluster, LIVE_EVERY));
        let mut newer = cluster.clone();
        newer.metadata.generation = Some(8);
        assert!(!after(&steady, &newer, Duration::ZERO), "the spec was edited");
        let mut asked = cluster.clone();
        asked.annotations_mut().insert("quorate.dev/restart".to_owned(), "all".to_owned());
        assert!(!after(&steady, &asked, Duration::ZERO), "an annotation has changed");
        let since = k8s_openapi::jiff::Timestamp::UNIX_EPOCH;
        cluster.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(since));
        assert!(
            !after(&steady, &cluster, Duration::ZERO),
            "the cache must not be used while the cluster is being deleted"
        );
    }
}
