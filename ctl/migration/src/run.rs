//! Runs an action, and recovers if it fails or is interrupted.

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use quorate_client::{ClientConfig, Outcome};
use quorate_cutover::{
    Blocker, ClusterKind, MarkKind, MoveAction, MoveAttempt, MoveCommand, MoveEnd, MoveObservation, MoveStep,
    move_step, standstill,
};
use quorate_follower::{FollowError, FollowReason, FollowerProgress, site_state};
use quorate_process::{note, size};
use quorate_proto::etcdserverpb::StatusResponse;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::check::check_etcd;
use crate::ending::{describe_error, ending};
use crate::migration::{Migration, MigrationResult, MigrationRun};
use crate::options::{MigrateAction, MigrationOptions};
use crate::store::{ClusterConnection, Clusters};
use crate::switch::GUARD_VARIABLE;
use crate::sync::EtcdSync;
use crate::{guarding, login};

/// The time limit for the observation with which a command ends.
const FINAL_CHECK_LIMIT: Duration = Duration::from_secs(3);

/// The failure of an action after both clusters were reached.
#[derive(thiserror::Error, Debug)]
#[error("{message}")]
pub struct MigrationFailed {
    message: String,
    /// Whether the move is committed. If that is unknown, recovery has failed.
    pub outcome: Outcome,
    is_denied: bool,
}

#[derive(thiserror::Error, Debug)]
#[error("interrupted")]
struct Interrupted;

/// Runs the action that `options` select, and passes each result to `print`. In the guard process, it runs the guard
/// instead.
pub async fn migrate(
    etcd_config: ClientConfig,
    quorate_config: ClientConfig,
    options: MigrationOptions,
    print: fn(MigrationResult) -> Result<()>,
) -> Result<()> {
    let etcd = ClusterConnection::etcd(&etcd_config).await.map_err(|error| match options.action {
        Some(MigrateAction::Abort | MigrateAction::Back) if error.is_transient() && !options.force => {
            anyhow!(
                "{}. If a move back has left Quorate demoted, `quoratectl replica resume` makes it the primary again",
                error.message
            )
        }
        _ => anyhow!(error.message),
    })?;
    if options.force {
        return print(force_open(&etcd).await?);
    }
    let connect =
        async || Box::pin(login::connect(&etcd_config, &quorate_config)).await.map_err(|error| anyhow!(error.message));
    let mut migration = Migration {
        clusters: Clusters { etcd, quorate: connect().await? },
        etcd_config: etcd_config.clone(),
        quorate_config: quorate_config.clone(),
        options,
        progress: FollowerProgress::new(Duration::ZERO),
        print,
    };
    if std::env::var_os(GUARD_VARIABLE).is_some() {
        return Box::pin(guarding::serve(&migration)).await;
    }
    let mut result = Box::pin(migration.run()).await;
    let is_denied = |failed: &MigrationFailed| failed.is_denied && failed.outcome == Outcome::NotApplied;
    if result.as_ref().is_err_and(|error| error.downcast_ref().is_some_and(is_denied))
        && migration.clusters.quorate.status().await.is_err()
        && login::fallback(&etcd_config, &quorate_config).is_some()
        && let Ok(quorate) = connect().await
    {
        note("Quorate now has etcd's users: continuing with the credentials of --source-user");
        migration.clusters.quorate = quorate;
        result = Box::pin(migration.run()).await;
    }
    print(result?)
}

/// Implements `migrate abort --force`, which opens etcd when the Quorate cluster is permanently unavailable.
async fn force_open(etcd: &ClusterConnection) -> Result<MigrationResult> {
    let mut done = "No migration had fenced etcd";
    loop {
        let seen = MoveObservation { etcd_id: etcd.cluster_id, etcd: Some(etcd.observe().await?), cluster: None };
        let MoveStep::Act(actions) = move_step(MoveCommand::ForceAbort, &seen, &MoveAttempt::default())? else { break };
        for action in actions {
            etcd.change(action).await?;
            if matches!(action, MoveAction::Remove(mark) if mark.kind == MarkKind::Fence) {
                done = "Lifted the fence";
            }
        }
    }
    let revision = etcd.revision().await?;
    Ok(MigrationResult::new(format!(
        "{done}. etcd is at revision {revision} and lacks any later write to Quorate. Keep all clients away from Quorate."
    )))
}

impl Migration {
    async fn run(&self) -> Result<MigrationResult> {
        let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let mut interrupted = async || tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} };
        let mut run = MigrationRun::new(self, MoveAttempt::new(fastrand::u64(..)));
        let error = tokio::select! {
            result = Box::pin(run.perform()) => match result {
                Ok(report) => {
                    run.guard.update(MoveAttempt::default()).await;
                    return Ok(report);
                }
                Err(error) => error,
            },
            () = interrupted() => Interrupted.into(),
        };
        let attempt = run.attempt;
        let recovered = if attempt.needs_recovery() {
            Some(tokio::select! {
                recovered = Box::pin(run.recover(false)) => recovered,
                () = interrupted() => Err(Interrupted.into()),
            })
        } else {
            None
        };
        let (outcome, mut state) =
            ending(&MoveAttempt { has_reverted: run.attempt.has_reverted, ..attempt }, recovered, run.has_moved);
        if outcome != Outcome::Unknown {
            run.guard.update(MoveAttempt::default()).await;
            if let Some(blocker) = self.standstill().await {
                state = format!("{blocker}.");
            }
        }
        let is_sync = self.options.action == Some(MigrateAction::Sync)
            || (self.options.sync && attempt.is_verified && run.has_moved);
        // An interruption is the normal way to stop replaying writes to etcd, so it is not a failure.
        if error.is::<Interrupted>() && is_sync && !attempt.is_pausing() && outcome != Outcome::Unknown {
            return Ok(MigrationResult::new(format!("Stopped. {state}").trim_end()));
        }
        let cause = describe_error(&error, is_sync || self.options.action == Some(MigrateAction::Back));
        let message = if state.is_empty() { cause } else { format!("{cause}. {state}") };
        let is_denied =
            error.downcast_ref().is_some_and(|error: &FollowError| error.reason == FollowReason::AccessDenied);
        Err(MigrationFailed { message, outcome, is_denied }.into())
    }

    async fn standstill(&self) -> Option<Blocker> {
        let Clusters { etcd, quorate } = &self.clusters;
        let site = timeout(FINAL_CHECK_LIMIT, etcd.observe()).await.ok().and_then(Result::ok);
        let cluster = Some(site_state(&quorate.with_timeout(FINAL_CHECK_LIMIT).status().await.ok()?));
        standstill(&MoveObservation { etcd_id: etcd.cluster_id, etcd: site, cluster })
    }
}

impl MigrationRun<'_> {
    async fn perform(&mut self) -> Result<MigrationResult> {
        let migration = self.migration;
        let policy = migration.options.policy();
        let etcd = match migration.options.action {
            // It must be able to resume Quorate while etcd has no quorum.
            Some(MigrateAction::Abort) => StatusResponse::default(),
            _ => check_etcd(&migration.clusters.etcd).await?,
        };
        let etcd_size = size(etcd.db_size_in_use.unsigned_abs());
        match migration.options.action {
            None => self.move_forward().await,
            Some(MigrateAction::Check) => {
                self.drive(MoveCommand::Check(policy)).await?;
                migration.check_copy().await?;
                let state = migration.standstill().await.map_or_else(String::new, |blocker| format!(" {blocker}."));
                Ok(MigrationResult {
                    text: format!("etcd {} with {etcd_size} of data can be migrated.{state}", etcd.version),
                    fields: json!({"etcd_version": etcd.version, "etcd_bytes": etcd.db_size_in_use}),
                })
            }
            Some(MigrateAction::Sync) => self.keep_in_step().await,
            Some(MigrateAction::Back) => match self.drive(MoveCommand::Back).await? {
                MoveEnd::Moved(ClusterKind::Etcd) => Ok(self.moved(ClusterKind::Etcd)),
                _ => bail!(
                    "another command has since moved to Quorate again, and the clients have been switched to Quorate"
                ),
            },
            Some(MigrateAction::Abort) => Ok(MigrationResult::new(match self.drive(MoveCommand::Abort).await? {
                MoveEnd::Serving(ClusterKind::Quorate) => "Cancelled the move back: Quorate is the primary again.",
                MoveEnd::Serving(ClusterKind::Etcd) if self.attempt.has_lifted => {
                    "Lifted the fence: etcd is the primary. The Quorate cluster keeps its copy as a read-only replica."
                }
                MoveEnd::Serving(ClusterKind::Etcd) => {
                    "etcd is the primary and is not fenced. The Quorate cluster keeps its copy as a read-only replica."
                }
                _ => "etcd is the primary. The Quorate cluster is empty and accepts writes again.",
            })),
        }
    }

    async fn move_forward(&mut self) -> Result<MigrationResult> {
        let migration = self.migration;
        match self.drive(MoveCommand::Migrate(migration.options.policy())).await? {
            MoveEnd::Moved(ClusterKind::Quorate) => {}
            MoveEnd::Synchronized => {
                return Ok(MigrationResult::new("Quorate is already the primary, and etcd is being kept in sync."));
            }
            _ => bail!("another command has since moved back to etcd, and the clients have been switched to etcd"),
        }
        let is_compared = self.paused_at.is_some();
        let mut report = self.moved(ClusterKind::Quorate);
        self.check_after_move().await;
        if migration.options.sync {
            (migration.print)(report)?;
            self.attempt = MoveAttempt { is_verified: is_compared, ..MoveAttempt::new(self.attempt.next_number) };
            if is_compared {
                self.sync = Some(EtcdSync::start(&migration.clusters).await?);
            }
            return self.keep_in_step().await;
        }
        self.wait_for_clients_to_leave().await?;
        report.text += " etcd is fenced, but still serves reads: stop etcd, or run `migrate sync` so that you can migrate back later.";
        Ok(report)
    }

    async fn keep_in_step(&mut self) -> Result<MigrationResult> {
        self.drive(MoveCommand::Sync).await?;
        Ok(MigrationResult::new("etcd is the primary again, so it is no longer synchronized from Quorate."))
    }
}
