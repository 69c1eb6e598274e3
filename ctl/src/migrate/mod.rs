//! The `quoratectl migrate` command, which migrates from a running etcd to Quorate and back. It preserves revisions, leases and users.
//!
//! | Module | Job |
//! |---|---|
//! | `store`, `feed`, `snapshot`, `compare`, `fence` | reading, comparing and fencing the clusters |
//! | `follower`, `follow` | Quorate follows etcd |
//! | `sync`, `replay`, `users`, `lapsed` | etcd follows Quorate |
//! | `check`, `forward`, `back`, `switch`, `renewals` | the two moves |
//! | `recovery`, `guard` | undoing or completing an interrupted move |

mod back;
mod check;
mod compare;
mod feed;
mod fence;
mod follow;
mod follower;
mod forward;
mod guard;
mod lapsed;
mod recovery;
mod renewals;
mod replay;
mod snapshot;
mod store;
mod switch;
mod sync;
mod users;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use clap::{Args, ValueEnum};
use quorate_client::{Client, ClientConfig};
use quorate_process::note;
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};

pub(crate) use self::follow::follow_etcd;
use self::guard::Guard;
use self::recovery::{MigrationStep, Recovered, Unfinished};
use self::renewals::RenewalMonitor;
use self::store::{ClusterConnection, ClusterKind, Clusters};
use self::switch::{SwitchFailed, switch_clients};
use crate::OutputFormat;
use crate::cli::{EXIT_APPLIED, EXIT_UNKNOWN};
use crate::invocation::Invocation;
use crate::replica::{FollowError, ReplicaSourceArgs, replica_config};
use crate::usage::UsageError;

const HELP: &str = "\
The --source-* flags always name etcd, and the connection flags always name Quorate. Use an address of each cluster that the
switch does not change. Every action can be interrupted and run again.

Exit status:
  0  success
  1  failure; the cluster that the clients were using still serves them
  2  invalid usage
  3  writes may still be paused: run the command again, or `migrate abort`
  4  the move is committed, but a later step failed";

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum MigrateAction {
    /// Check the versions, the credentials and the target, and change nothing
    Check,
    /// Keep the old etcd in sync with Quorate until interrupted
    Sync,
    /// Move back to etcd
    Back,
    /// Cancel an unfinished migration, and lift its write fence
    Abort,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = HELP)]
pub struct MigrateArgs {
    /// What to do [default: move from etcd to Quorate]
    action: Option<MigrateAction>,
    /// Shell command that points the clients at the new primary. It may run more than once, with QUORATE_MIGRATE_TO set to quorate or
    /// etcd
    #[arg(long, value_name = "COMMAND", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    switch_command: Option<String>,
    /// After the move, continue with `migrate sync`
    #[arg(long)]
    sync: bool,
    /// Cancel the move if writes have been paused for this long
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = quorate_duration::parse)]
    max_pause: Duration,
    /// How long to watch for clients that still renew a lease on etcd. If such a client is found, the command waits until it stops
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = quorate_duration::parse)]
    drain_timeout: Duration,
    /// If the replica can no longer follow etcd, replace its data with a new copy
    #[arg(long)]
    reseed: bool,
    /// For `migrate back`: proceed even if Quorate has registers, which etcd cannot store
    #[arg(long)]
    leave_registers: bool,
    /// For `migrate abort`: lift etcd's write fence without contacting Quorate. Writes that only Quorate has are lost
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    source: ReplicaSourceArgs,
}

impl MigrateArgs {
    fn validate(&self) -> Result<()> {
        use MigrateAction::{Abort, Back, Check};
        let misplaced = [
            (self.sync && self.action.is_some(), "--sync applies only to the move to Quorate"),
            (self.reseed && !matches!(self.action, None | Some(Check)), "--reseed applies only to the move to Quorate"),
            (self.leave_registers && self.action != Some(Back), "--leave-registers applies only to `migrate back`"),
            (self.force && self.action != Some(Abort), "--force applies only to `migrate abort`"),
            (self.max_pause.is_zero(), "--max-pause 0: use a positive duration, such as 5s"),
        ];
        misplaced.into_iter().try_for_each(|(is_wrong, message)| {
            ensure!(!is_wrong, UsageError::new(message));
            Ok(())
        })
    }

    pub(crate) async fn run(self, invocation: &Invocation) -> Result<ExitCode> {
        self.validate()?;
        let etcd_config = self.source.config()?;
        let quorate_config = replica_config(&invocation.connection, Some(&etcd_config))?;
        let etcd = ClusterConnection::etcd(&etcd_config).await.map_err(|error| anyhow!(error.message))?;
        if self.force {
            MigrationResult::new(recovery::force_open(&etcd).await?).print(invocation.format)?;
            return Ok(ExitCode::SUCCESS);
        }
        let quorate = async {
            let client = Box::pin(Client::connect(quorate_config)).await;
            ClusterConnection::quorate(client.map_err(|error| ClusterKind::Quorate.error(&error))?).await
        };
        let quorate = quorate.await.map_err(|error| anyhow!(error.message))?;
        let MigrateArgs { action, switch_command, sync, max_pause, drain_timeout, reseed, leave_registers, .. } = self;
        let (clusters, format) = (Clusters { etcd, quorate }, invocation.format);
        if guard::is_guard() {
            return guard::serve(&clusters, switch_command.as_deref(), max_pause).await.map(|()| ExitCode::SUCCESS);
        }
        let migration = Migration {
            clusters,
            etcd_config,
            format,
            switch_command,
            sync,
            max_pause,
            drain_timeout,
            reseed,
            leave_registers,
        };
        Box::pin(migration.run(action)).await
    }
}

/// The result of an action.
#[derive(Debug)]
struct MigrationResult {
    text: String,
    fields: Value,
}

impl MigrationResult {
    fn new(text: impl Into<String>) -> MigrationResult {
        MigrationResult { text: text.into(), fields: json!({}) }
    }

    fn print(&self, format: OutputFormat) -> Result<()> {
        let mut fields = self.fields.clone();
        fields["message"] = self.text.as_str().into();
        format.print(&self.text, &fields)
    }
}

/// Limits the rate of progress lines.
#[derive(Debug)]
struct ProgressNotes {
    interval: Duration,
    last: Option<Instant>,
}

impl ProgressNotes {
    fn every(interval: Duration) -> ProgressNotes {
        ProgressNotes { interval, last: None }
    }

    fn note(&mut self, line: impl FnOnce() -> String) {
        if self.last.is_none_or(|last| last.elapsed() >= self.interval) {
            note(&line());
            self.last = Some(Instant::now());
        }
    }
}

fn is_transient(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(FollowError::is_transient)
}

#[derive(thiserror::Error, Debug)]
#[error("interrupted")]
struct Interrupted;

#[derive(Debug)]
struct Migration {
    clusters: Clusters,
    etcd_config: ClientConfig,
    format: OutputFormat,
    switch_command: Option<String>,
    sync: bool,
    max_pause: Duration,
    drain_timeout: Duration,
    reseed: bool,
    leave_registers: bool,
}

impl Migration {
    async fn run(&self, action: Option<MigrateAction>) -> Result<ExitCode> {
        let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let mut interrupted = async || tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} };
        let mut guard = Guard::default();
        let work = async {
            match action {
                None => Box::pin(self.move_forward(&mut guard)).await,
                Some(MigrateAction::Check) => Box::pin(self.check()).await,
                Some(MigrateAction::Sync) => Box::pin(self.keep_in_step(&mut guard, None, false)).await,
                Some(MigrateAction::Back) => Box::pin(self.move_back(&mut guard)).await,
                Some(MigrateAction::Abort) => Box::pin(recovery::abort(&self.clusters)).await.map(MigrationResult::new),
            }
        };
        let error = tokio::select! {
            result = work => match result {
                Ok(report) => return report.print(self.format).map(|()| ExitCode::SUCCESS),
                Err(error) => error,
            },
            () = interrupted() => Interrupted.into(),
        };
        let unfinished = guard.unfinished;
        let recovery = async {
            let recovered = unfinished.recover(&self.clusters, self.switch_command.as_deref()).await?;
            if recovered == Recovered::Undone {
                unfinished.undo_late_request(&self.clusters).await?;
            }
            Ok::<_, anyhow::Error>(recovered)
        };
        let recovered = tokio::select! {
            recovered = Box::pin(recovery) => recovered,
            () = interrupted() => Err(Interrupted.into()),
        };
        let (status, outcome) = ending(unfinished, recovered, guard.has_moved || error.is::<SwitchFailed>());
        if status != EXIT_UNKNOWN {
            guard.reduce_to(Unfinished::default()).await;
        }
        // An interruption is the normal way to stop replaying writes to etcd, so it is not a failure.
        let is_replay =
            unfinished.step == MigrationStep::Idle && (unfinished.is_replaying || action == Some(MigrateAction::Sync));
        if error.is::<Interrupted>() && is_replay && status != EXIT_UNKNOWN {
            return MigrationResult::new(format!("Stopped. {outcome}").trim_end())
                .print(self.format)
                .map(|()| ExitCode::SUCCESS);
        }
        let cause =
            error.downcast_ref::<FollowError>().map_or_else(|| format!("{error:#}"), |error| error.message.clone());
        let message = if outcome.is_empty() { cause } else { format!("{cause}. {outcome}") };
        let outcome = match status {
            EXIT_UNKNOWN => "UNKNOWN",
            EXIT_APPLIED => "APPLIED",
            _ => "NOT_APPLIED",
        };
        note(&match self.format {
            OutputFormat::Simple => format!("quoratectl: {message}"),
            OutputFormat::Json => json!({"error": message, "reason": "OTHER", "outcome": outcome}).to_string(),
        });
        Ok(status.into())
    }

    fn pause_exceeded(&self) -> anyhow::Error {
        anyhow!("the last changes could not be copied within --max-pause {:?}", self.max_pause)
    }

    /// Switches the clients to the new primary after the move is committed, and reports how long writes were paused.
    async fn complete(
        &self,
        guard: &mut Guard,
        to: ClusterKind,
        revision: i64,
        paused_at: Instant,
    ) -> Result<MigrationResult> {
        let committed_ms = paused_at.elapsed().as_millis();
        guard.has_moved = true;
        note(&format!("{to} accepts writes from revision {}, after a pause of {committed_ms} ms", revision + 1));
        let switched = switch_clients(self.switch_command.as_deref(), to).await;
        guard.reduce_to(Unfinished::default()).await;
        switched?;
        let pause_ms = paused_at.elapsed().as_millis();
        let included = if self.switch_command.is_some() { "including" } else { "without" };
        Ok(MigrationResult {
            text: format!(
                "Moved to {to} at revision {revision}. Writes were paused for {pause_ms} ms, {included} the switch of clients."
            ),
            fields: json!({"primary": to.to_string().to_lowercase(), "revision": revision, "pause_ms": pause_ms as u64}),
        })
    }

    async fn wait_for_clients_to_leave(&self, monitor: &mut RenewalMonitor) {
        note("checking that no client renews a lease on etcd");
        if let Some(reason) = monitor.wait_until_quiet(self.drain_timeout).await {
            note(&format!("warning: a client may still be using etcd, because not every lease was checked: {reason}"));
        }
    }
}

/// The exit status after a failure, and the sentence that describes the state of the clusters.
fn ending(unfinished: Unfinished, recovered: Result<Recovered>, has_moved: bool) -> (u8, String) {
    match recovered {
        Err(error) if error.is::<SwitchFailed>() => (EXIT_APPLIED, format!("{error}.")),
        Err(error) => {
            let remedy = "A background process keeps retrying the recovery. If those retries also fail, run the command again or run `migrate abort`";
            (EXIT_UNKNOWN, format!("Recovery failed: {error:#}. {remedy}."))
        }
        Ok(recovered @ Recovered::Completed(_)) => (EXIT_APPLIED, unfinished.describe(recovered).to_owned()),
        Ok(recovered) if unfinished != Unfinished::default() => {
            (if has_moved { EXIT_APPLIED } else { 1 }, unfinished.describe(recovered).to_owned())
        }
        Ok(_) if has_moved => (
            EXIT_APPLIED,
            "The move is committed. A client that stays on the old cluster will lose its locks.".to_owned(),
        ),
        Ok(_) => (1, String::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_status_shows_which_cluster_accepts_writes() {
        let status =
            |step, recovered, has_moved| ending(Unfinished { step, is_replaying: false }, recovered, has_moved).0;
        assert_eq!(status(MigrationStep::Idle, Ok(Recovered::Undone), false), 1);
        assert_eq!(status(MigrationStep::Fencing(3), Ok(Recovered::Undone), false), 1);
        assert_eq!(status(MigrationStep::Promoting(3), Err(anyhow!("no leader")), false), EXIT_UNKNOWN);
        assert_eq!(
            status(MigrationStep::Promoting(3), Ok(Recovered::Completed(ClusterKind::Quorate)), false),
            EXIT_APPLIED
        );
        assert_eq!(status(MigrationStep::Idle, Ok(Recovered::Undone), true), EXIT_APPLIED);
    }
}
