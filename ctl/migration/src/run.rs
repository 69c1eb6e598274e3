//! Runs an action, and recovers if it fails or is interrupted.

use anyhow::{Result, anyhow};
use quorate_client::{Client, ClientConfig, Outcome};
use quorate_follower::FollowError;
use tokio::signal::unix::{SignalKind, signal};

use crate::guard::{self, Guard};
use crate::migration::{Migration, MigrationResult};
use crate::options::{MigrateAction, MigrationOptions};
use crate::recovery::{self, MigrationStep, Recovered, Unfinished};
use crate::store::{ClusterConnection, ClusterKind, Clusters};
use crate::switch::SwitchFailed;

/// The failure of an action after both clusters were reached.
#[derive(thiserror::Error, Debug)]
#[error("{message}")]
pub struct MigrationFailed {
    message: String,
    /// Whether the move is committed. If that is unknown, writes may still be paused.
    pub outcome: Outcome,
}

/// Runs the action that `options` select, and passes each result to `print`. In the guard process, it runs the guard instead.
pub async fn migrate(
    etcd_config: ClientConfig,
    quorate_config: ClientConfig,
    options: MigrationOptions,
    print: fn(MigrationResult) -> Result<()>,
) -> Result<()> {
    let etcd = ClusterConnection::etcd(&etcd_config).await.map_err(|error| anyhow!(error.message))?;
    if options.force {
        return print(MigrationResult::new(recovery::force_open(&etcd).await?));
    }
    let quorate = async {
        let client = Box::pin(Client::connect(quorate_config)).await;
        ClusterConnection::quorate(client.map_err(|error| ClusterKind::Quorate.error(&error))?).await
    };
    let clusters = Clusters { etcd, quorate: quorate.await.map_err(|error| anyhow!(error.message))? };
    if guard::is_guard() {
        return guard::serve(&clusters, options.switch_command.as_deref(), options.max_pause).await;
    }
    print(Box::pin(Migration { clusters, etcd_config, options, print }.run()).await?)
}

#[derive(thiserror::Error, Debug)]
#[error("interrupted")]
struct Interrupted;

impl Migration {
    async fn run(&self) -> Result<MigrationResult> {
        let action = self.options.action;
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
                Ok(report) => return Ok(report),
                Err(error) => error,
            },
            () = interrupted() => Interrupted.into(),
        };
        let unfinished = guard.unfinished;
        let recovery = async {
            let recovered = unfinished.recover(&self.clusters, self.options.switch_command.as_deref()).await?;
            if recovered == Recovered::Undone {
                unfinished.undo_late_request(&self.clusters).await?;
            }
            Ok::<_, anyhow::Error>(recovered)
        };
        let recovered = tokio::select! {
            recovered = Box::pin(recovery) => recovered,
            () = interrupted() => Err(Interrupted.into()),
        };
        let (outcome, state) = ending(unfinished, recovered, guard.has_moved || error.is::<SwitchFailed>());
        if outcome != Outcome::Unknown {
            guard.reduce_to(Unfinished::default()).await;
        }
        // An interruption is the normal way to stop replaying writes to etcd, so it is not a failure.
        let is_replay =
            unfinished.step == MigrationStep::Idle && (unfinished.is_replaying || action == Some(MigrateAction::Sync));
        if error.is::<Interrupted>() && is_replay && outcome != Outcome::Unknown {
            return Ok(MigrationResult::new(format!("Stopped. {state}").trim_end()));
        }
        let cause =
            error.downcast_ref::<FollowError>().map_or_else(|| format!("{error:#}"), |error| error.message.clone());
        let message = if state.is_empty() { cause } else { format!("{cause}. {state}") };
        Err(MigrationFailed { message, outcome }.into())
    }
}

/// The outcome of the move after a failure, and the sentence that describes the state of the clusters.
fn ending(unfinished: Unfinished, recovered: Result<Recovered>, has_moved: bool) -> (Outcome, String) {
    match recovered {
        Err(error) if error.is::<SwitchFailed>() => (Outcome::Applied, format!("{error}.")),
        Err(error) => {
            let remedy = "A background process keeps retrying the recovery. If those retries also fail, run the command again or run `migrate abort`";
            (Outcome::Unknown, format!("Recovery failed: {error:#}. {remedy}."))
        }
        Ok(recovered @ Recovered::Completed(_)) => (Outcome::Applied, unfinished.describe(recovered).to_owned()),
        Ok(recovered) if unfinished != Unfinished::default() => {
            (if has_moved { Outcome::Applied } else { Outcome::NotApplied }, unfinished.describe(recovered).to_owned())
        }
        Ok(_) if has_moved => (
            Outcome::Applied,
            "The move is committed. A client that stays on the old cluster will lose its locks.".to_owned(),
        ),
        Ok(_) => (Outcome::NotApplied, String::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_status_shows_which_cluster_accepts_writes() {
        let status =
            |step, recovered, has_moved| ending(Unfinished { step, is_replaying: false }, recovered, has_moved).0;
        assert_eq!(status(MigrationStep::Idle, Ok(Recovered::Undone), false), Outcome::NotApplied);
        assert_eq!(status(MigrationStep::Fencing(3), Ok(Recovered::Undone), false), Outcome::NotApplied);
        assert_eq!(status(MigrationStep::Promoting(3), Err(anyhow!("no leader")), false), Outcome::Unknown);
        assert_eq!(
            status(MigrationStep::Promoting(3), Ok(Recovered::Completed(ClusterKind::Quorate)), false),
            Outcome::Applied
        );
        assert_eq!(status(MigrationStep::Idle, Ok(Recovered::Undone), true), Outcome::Applied);
    }
}
