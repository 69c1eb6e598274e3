//! The Kubernetes platform, and the startup and shutdown of its controllers.
//!
//! | Module | Job |
//! |---|---|
//! | [`client`] | the connection to the API server |
//! | [`render`] | builds objects from an intent |
//! | [`observe`] | reads objects, live or from watches |
//! | `messages` | recognizes the causes in the messages of Kubernetes |
//! | `pod_usage` | computes what the scheduler and quotas charge for a pod |
//! | `drift` | compares objects with the spec |
//! | `act` | executes one step, with its preconditions |
//! | `status` | writes the status and Events |
//! | `controller` | schedules passes and elects the active operator |
//! | `queue` | limits concurrent reconciliations, and starts them in order |
//! | [`certificates`], `users`, `backups` | the controllers of certificates, users and backups |
//!
//! Watches trigger passes and confirm that a cluster is in a steady state. A step is always based on a direct read from
//! the API server.

mod act;
mod backups;
pub mod certificates;
pub mod client;
mod controller;
mod drift;
mod messages;
pub mod observe;
mod pod_usage;
mod queue;
pub mod render;
mod status;
#[cfg(test)]
mod tests;
mod users;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use quorate_api::{ConsistentCluster, names, without_digits};
use quorate_plan::recovery::is_identity_settled;
use quorate_plan::{ClusterIdentity, Intent, ObjectStep, Observation, RefusedSpec, Step, ValidatedCluster};
use tokio::signal::unix::{SignalKind, signal};

use self::client::dry_run::dry_running;
use crate::args::RunArgs;
use crate::backoff::StepBackoff;
use crate::members::{AdminCredentials, MemberClients};
use crate::metrics::Metrics;
use crate::platform::{ActError, AdminTls, Executor, MemberUrls, ObservedCluster, Observer, StepPart};
use crate::serve;
use certificates::{CertificateController, Lifetimes};
use client::{config, request, throttle};
use controller::lease::Lease;
use observe::cache;
use observe::participants::NeighbourDirectory;
use render::objects;

/// How long an operator that is shutting down continues to remove the finalizers of deleted clusters. This time is
/// shorter than the pod's termination grace period.
pub const SHUTDOWN_WAIT_MAX: Duration = Duration::from_secs(20);
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Observes and changes the objects of all clusters on one API server.
pub(crate) struct KubernetesPlatform {
    client: Client,
    /// The namespace the operator runs in.
    home: String,
    /// The operator's own image.
    image: String,
    nodes: observe::NodeCache,
    cache: cache::Cache,
    /// The number of refused evictions, by pod UID.
    refused: Mutex<HashMap<String, u32>>,
    certificates: CertificateController,
    neighbours: NeighbourDirectory,
    backoff: Mutex<StepBackoff>,
    users: Arc<users::UserTargets>,
}

impl Observer for KubernetesPlatform {
    async fn observe(&self, intent: &Intent) -> ObservedCluster {
        let mut seen = observe::observe(&self.client, &self.nodes, intent, Some(&self.home)).await;
        seen.observation.objects.operator_image.clone_from(&self.image);
        observe::leader_service::read(&self.client, intent.identity(), &mut seen).await;
        seen
    }

    async fn add_credentials(&self, intent: &Intent, seen: &mut ObservedCluster) {
        self.reconcile_certificates(intent, &seen.observation, false).await;
        if let Intent::Run(cluster) = intent {
            act::dry_run::check_recovery(&self.client, cluster, &mut seen.observation).await;
            self.admit_follower(cluster, seen).await;
        }
        self.add_known_facts(intent, seen);
    }

    async fn add_dry_runs(&self, intent: &Intent, seen: &mut ObservedCluster) {
        drift::check_label_repairs(&self.client, seen).await;
        if let Intent::Run(cluster) = intent
            && seen.observation.unread.is_empty()
        {
            drift::compare(&self.client, cluster, seen).await;
        }
    }
}

impl KubernetesPlatform {
    async fn reconcile_certificates(&self, intent: &Intent, observed: &Observation, is_recheck: bool) {
        // Certificates are renewed even if everything else is blocked.
        match intent {
            Intent::Run(cluster) if !is_identity_settled(cluster, observed) => {}
            Intent::Run(cluster) => {
                self.certificates.reconcile(&self.client, cluster, observed, cluster.paused, is_recheck).await;
                self.neighbours.note(cluster, self.certificates.cas(&cluster.identity.uid));
            }
            Intent::Refused(RefusedSpec { certified: Some(cluster), .. }) => {
                let cluster = cluster.as_ref().clone().with_defaults(observed);
                if is_identity_settled(&cluster, observed) {
                    self.certificates.reconcile(&self.client, &cluster, observed, true, is_recheck).await;
                }
            }
            Intent::Refused(_) | Intent::Delete(_) => {}
        }
        self.certificates.load_credentials(&self.client, intent.identity(), observed).await;
    }

    /// Reads the Secrets again, and asks whether refused pods would now be admitted. Returns whether anything changed.
    async fn recheck(&self, intent: &Intent, observed: &Observation, retried: &mut BTreeMap<String, String>) -> bool {
        self.reconcile_certificates(intent, observed, true).await;
        let mut checked = observed.clone();
        if let Intent::Run(cluster) = intent
            && !cluster.paused
        {
            act::dry_run::check_recovery(&self.client, cluster, &mut checked).await;
            if let Err(error) =
                act::admission::retry_refused_pods(&self.client, &cluster.identity, observed, retried).await
            {
                tracing::debug!("cannot retry a refused pod: {error}");
            }
        }
        let verdict = |of: &Observation| of.inventory.as_ref().map(|all| std::mem::discriminant(&all.seed_admission));
        self.certificates.has_rotated(&intent.identity().uid) || verdict(&checked) != verdict(observed)
    }

    /// Tries a postponed step as a dry run, and makes it due unless that fails. Members have no dry runs.
    async fn is_still_refused(&self, intent: &Intent, step: &Step, seen: &ObservedCluster, failure: &str) -> bool {
        let uid = &intent.identity().uid;
        let has_failed = self.backoff().has_failed(uid, step);
        let failed_part = self.backoff().failed_part(uid, step);
        let outcome = match step {
            _ if !has_failed => return true,
            Step::Object(step) => self.dry_run(intent, step, seen, failed_part.as_ref()).await,
            Step::Member(_) => Ok(()),
        };
        let is_refused =
            matches!(&outcome, Err(error) if without_digits(&error.to_string()) == without_digits(failure));
        if is_refused {
            self.note(intent, step, &outcome);
        } else {
            self.backoff().make_due(uid, step);
        }
        is_refused
    }

    /// Tries a step without changing anything. If its last attempt failed at one part, only that part is tried.
    async fn dry_run(
        &self,
        intent: &Intent,
        step: &ObjectStep,
        seen: &ObservedCluster,
        failed_part: Option<&StepPart>,
    ) -> Result<(), ActError> {
        if failed_part.is_none() {
            self.check_next_pod(intent, step, seen).await?;
        }
        self.take(&dry_running(self.client.clone()), intent, step, seen, failed_part).await
    }

    /// Maintains the NetworkPolicies that admit the follower pod to its cluster, and to a source in the same namespace.
    async fn admit_follower(&self, cluster: &ValidatedCluster, seen: &ObservedCluster) {
        let source = self.neighbours.local_source(&self.cache, cluster).map(|(identity, _)| identity);
        if cluster.paused || seen.observation.followers.pods.is_empty() {
            return;
        }
        for identity in std::iter::once(&cluster.identity).chain(&source) {
            let admitted = backups::policy::admit_labeled_pods(&self.client, identity, &self.home).await;
            if let Err(problem) = admitted {
                tracing::warn!(
                    "the replica's follower pod may be unable to reach cluster {}: {problem}",
                    identity.name
                );
            }
        }
    }

    fn backoff(&self) -> MutexGuard<'_, StepBackoff> {
        self.backoff.lock().expect("the lock is not poisoned")
    }

    /// Adds what the operator knows without a request: postponed steps, other clusters, certificates and credentials.
    fn add_known_facts(&self, intent: &Intent, seen: &mut ObservedCluster) {
        seen.observation.are_logins_unchecked = !self.users.has_checked_logins(intent.identity());
        let identity = intent.identity();
        seen.observation.deferred = self.backoff().deferred(&identity.uid, Instant::now());
        seen.observation.objects.other_budgets = self.cache.other_budgets(identity);
        seen.observation.neighbours = self.neighbours.neighbours(&self.cache, identity);
        if let Intent::Run(cluster) = intent {
            seen.observation.followers.local_source =
                self.neighbours.local_source(&self.cache, cluster).map(|(_, source)| source);
        }
        seen.observation.tls = self.certificates.status(&identity.uid);
        if let Some(access) = self.certificates.credentials(&identity.uid) {
            seen.set_admin_credentials(identity, &access);
        }
    }
}

impl ObservedCluster {
    /// Sets the credentials for every member whose admin port uses TLS.
    pub fn set_admin_credentials(&mut self, identity: &ClusterIdentity, access: &Arc<AdminCredentials>) {
        let by_tls = self.admin_urls.iter().filter(|(_, url)| url.starts_with("https://"));
        let of = |(record, url): (&String, &String)| {
            (url.clone(), AdminTls { host: objects::host(identity, record), access: access.clone() })
        };
        self.admin_tls = by_tls.map(of).collect();
    }
}

impl Executor for KubernetesPlatform {
    async fn check_admission(
        &self,
        intent: &Intent,
        step: &ObjectStep,
        seen: &ObservedCluster,
    ) -> Result<(), ActError> {
        self.check_next_pod(intent, step, seen).await
    }

    async fn act(&self, intent: &Intent, step: &ObjectStep, seen: &ObservedCluster) -> Result<(), ActError> {
        self.take(&self.client, intent, step, seen, None).await
    }

    fn note(&self, intent: &Intent, step: &Step, outcome: &Result<(), ActError>) -> bool {
        self.backoff().note(&intent.identity().uid, step, outcome, Instant::now())
    }

    fn urls(&self, intent: &Intent, record: &str) -> Result<MemberUrls, ActError> {
        match intent {
            Intent::Run(cluster) => Ok(objects::urls(cluster, record)),
            Intent::Delete(_) | Intent::Refused(_) => {
                Err(ActError::Failed("cannot determine the member's addresses without a valid spec".to_owned()))
            }
        }
    }
}

/// Reconciles until the process is signalled. Losing the Lease is an error, so that the next process starts from a
/// clean state.
///
/// # Errors
/// Fails if the flags contradict each other, no API server is configured, or the Lease is lost.
pub fn run(args: RunArgs) -> Result<()> {
    crate::runtime()?.block_on(run_controllers(args))
}

async fn run_controllers(args: RunArgs) -> Result<()> {
    args.check()?;
    let mut config =
        config::load(None, None).await.context("no Kubernetes API server: run in a pod, or set KUBECONFIG")?;
    // Disable automatic retries. A rejected step, such as an eviction, must be planned again from a new observation.
    config.default_retry = false;
    let client = Client::try_from(config).context("cannot create a client for the Kubernetes API server")?;
    let metrics = Arc::new(Metrics::new());
    let health = Arc::new(serve::Health::default());
    let listener = serve::listen(args.listen_metrics)
        .await
        .with_context(|| format!("--listen-metrics {}: cannot listen", args.listen_metrics))?;
    tokio::spawn(serve::serve(listener, metrics.clone(), health.clone()));
    let lease = Lease::new(&client, &args)?;
    // Throttle all requests except Lease renewals, because losing the Lease restarts the operator, which then lists
    // everything again.
    let client = throttle::honoring_retry_after(client);
    let mut term = signal(SignalKind::terminate())?;
    let mut int = signal(SignalKind::interrupt())?;
    let stopped = async {
        tokio::select! { _ = term.recv() => {}, _ = int.recv() => {} }
        tracing::info!("received a stop signal");
        finish_pending_deletions(&client, &args.lease_namespace).await;
    };
    let work = async {
        health.set_ready();
        lease.acquire().await;
        let (cache, watches) = cache::watch(&client, &args);
        let clusters = watches.clusters.0.clone();
        let lifetimes = Lifetimes { leaf: i64::from(args.certificate_lifetime), ca: i64::from(args.ca_lifetime) };
        let targets = Arc::<users::UserTargets>::default();
        let members = Arc::<MemberClients>::default();
        let platform = KubernetesPlatform {
            client: client.clone(),
            home: args.lease_namespace.clone(),
            image: args.image.clone().unwrap_or_default(),
            nodes: observe::NodeCache::default(),
            cache,
            refused: Mutex::default(),
            backoff: Mutex::default(),
            neighbours: NeighbourDirectory::default(),
            certificates: CertificateController::new(lifetimes),
            users: targets.clone(),
        };
        tokio::select! {
            () = users::run(client.clone(), &args, lifetimes, &targets, members.clone(), &metrics) => anyhow::bail!("the user controller ended"),
            error = lease.keep() => Err(error),
            () = backups::run(&client, &args, metrics.clone(), clusters) => anyhow::bail!("the backup controllers stopped unexpectedly"),
            () = controller::run(&args, platform, members, watches, metrics.clone(), &lease) => anyhow::bail!("the cluster controller stopped unexpectedly"),
        }
    };
    let outcome = tokio::select! {
        outcome = work => outcome,
        () = stopped => Ok(()),
    };
    lease.release().await;
    outcome
}

/// Delays the shutdown if the operator's own namespace is being deleted. Waits until the finalizers of all clusters in
/// that namespace are removed, but at most for `SHUTDOWN_WAIT_MAX`.
async fn finish_pending_deletions(client: &Client, home: &str) {
    if !observe::namespace_ends(client, home).await {
        return;
    }
    tracing::info!("namespace {home} is being deleted; removing the finalizers of its clusters before exiting");
    let until = Instant::now() + SHUTDOWN_WAIT_MAX;
    let is_held = async || {
        let clusters = Api::<ConsistentCluster>::namespaced(client.clone(), home);
        let left = request::timed(clusters.list_metadata(&ListParams::default())).await;
        left.is_ok_and(|left| left.iter().any(|c| c.finalizers().iter().any(|f| f == names::FINALIZER_CLUSTER)))
    };
    while Instant::now() < until && is_held().await {
        tokio::time::sleep(SHUTDOWN_POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod testing {
    use quorate_api::{ConsistentCluster, ConsistentClusterSpec};
    use quorate_plan::{ClusterIdentity, Intent, ValidatedCluster};

    /// The test cluster with a default spec.
    pub fn cluster() -> ValidatedCluster {
        let mut cluster = ConsistentCluster::new("orders", ConsistentClusterSpec::default());
        (cluster.metadata.namespace, cluster.metadata.uid) = (Some("shop".to_owned()), Some("2f1c".to_owned()));
        match Intent::of(&cluster) {
            Intent::Run(cluster) => cluster,
            other => panic!("{other:?}"),
        }
    }

    /// The identity of the test cluster.
    pub fn identity() -> ClusterIdentity {
        ClusterIdentity::new("orders", "shop", "2f1c", 1)
    }
}
