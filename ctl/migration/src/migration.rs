//! The state of a running migration command.

use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_client::ClientConfig;
use quorate_cutover::{ClusterKind, MoveAttempt};
use quorate_follower::FollowerProgress;
use quorate_process::note;
use serde_json::{Value, json};

use crate::follower::EtcdFollower;
use crate::guard::Guard;
use crate::options::MigrationOptions;
use crate::readers::wait_until_unused;
use crate::renewals::RenewalMonitor;
use crate::store::Clusters;
use crate::sync::EtcdSync;

/// The result of an action.
#[derive(Debug)]
pub struct MigrationResult {
    pub text: String,
    pub fields: Value,
}

impl MigrationResult {
    pub(crate) fn new(text: impl Into<String>) -> MigrationResult {
        MigrationResult { text: text.into(), fields: json!({}) }
    }
}

/// Limits the rate of progress lines.
#[derive(Default, Debug)]
pub(crate) struct ProgressNotes {
    last: Option<Instant>,
}

impl ProgressNotes {
    pub(crate) fn note(&mut self, interval: Duration, line: impl FnOnce() -> String) {
        if self.last.is_none_or(|last| last.elapsed() >= interval) {
            note(&line());
            self.last = Some(Instant::now());
        }
    }
}

/// The connections and flags of a command.
#[derive(Debug)]
pub(crate) struct Migration {
    pub clusters: Clusters,
    pub etcd_config: ClientConfig,
    pub quorate_config: ClientConfig,
    pub options: MigrationOptions,
    pub progress: FollowerProgress,
    pub print: fn(MigrationResult) -> Result<()>,
}

/// What a command has done so far, and the tasks that it runs.
#[derive(Debug)]
pub(crate) struct MigrationRun<'a> {
    pub migration: &'a Migration,
    pub attempt: MoveAttempt,
    pub guard: Guard,
    pub follower: Option<EtcdFollower<'a>>,
    pub sync: Option<EtcdSync<'a>>,
    pub monitor: Option<RenewalMonitor>,
    pub notes: ProgressNotes,
    pub replay_steps: usize,
    /// Whether the checks that precede a copy have passed.
    pub is_checked: bool,
    /// Whether the command has waited for the clients to leave etcd.
    pub is_drained: bool,
    pub paused_at: Option<Instant>,
    /// The revision at which writes were paused.
    pub last_revision: i64,
    /// Whether this command has committed a move, or has found one committed.
    pub has_moved: bool,
}

impl<'a> MigrationRun<'a> {
    pub fn new(migration: &'a Migration, attempt: MoveAttempt) -> MigrationRun<'a> {
        MigrationRun {
            migration,
            attempt,
            guard: Guard::default(),
            follower: None,
            sync: None,
            monitor: None,
            notes: ProgressNotes::default(),
            replay_steps: 0,
            is_checked: false,
            is_drained: false,
            paused_at: None,
            last_revision: 0,
            has_moved: false,
        }
    }

    /// Describes a committed move, after the clients have been switched.
    pub fn moved(&mut self, to: ClusterKind) -> MigrationResult {
        let Some(paused_at) = self.paused_at.take() else {
            return MigrationResult::new(format!("{to} is already the primary."));
        };
        let (revision, pause_ms) = (self.last_revision, paused_at.elapsed().as_millis());
        let included = if self.migration.options.switch_command.is_some() { "including" } else { "without" };
        MigrationResult {
            text: format!(
                "Moved to {to} at revision {revision}. Writes were paused for {pause_ms} ms, {included} the switch of clients."
            ),
            fields: json!({"primary": to.to_string().to_lowercase(), "revision": revision, "pause_ms": pause_ms as u64}),
        }
    }

    /// Starts to watch etcd's leases, unless that is under way. With `keeps_alive`, it also renews them.
    pub fn watch_leases(&mut self, keeps_alive: bool) -> &mut RenewalMonitor {
        self.monitor.get_or_insert_with(|| RenewalMonitor::start(&self.migration.clusters, keeps_alive))
    }

    /// Waits until no client renews a lease on etcd.
    pub async fn wait_for_renewals_to_end(&mut self, keeps_alive: bool) {
        note("checking that no client renews a lease on etcd");
        let limit = self.migration.options.drain_timeout;
        if let Some(reason) = self.watch_leases(keeps_alive).wait_until_quiet(limit).await {
            note(&format!("warning: a client may still be using etcd, because not every lease was checked: {reason}"));
        }
        self.is_drained = true;
    }

    /// Waits until no client renews a lease, reads or watches on an etcd that stays fenced. This must not run beside a
    /// synchronization, whose own watch would count as a client.
    ///
    /// # Errors
    /// Fails if clients still read or watch when `--drain-timeout` has passed.
    pub async fn wait_for_clients_to_leave(&mut self) -> Result<()> {
        let Migration { clusters, etcd_config, options, .. } = self.migration;
        let began = Instant::now();
        self.wait_for_renewals_to_end(false).await;
        note("checking that no client reads or watches on etcd");
        let limit = options.drain_timeout.saturating_sub(began.elapsed());
        Box::pin(wait_until_unused(&clusters.etcd, etcd_config, limit)).await
    }
}
