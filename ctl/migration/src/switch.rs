//! Runs the user's command that points the clients' address at the new primary.
//!
//! The command runs after the commit. Running it earlier would need a second command to undo it,
//! which could fail too.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;
use tokio::time::timeout;

use crate::store::ClusterKind;

/// The environment variable that marks a process as the migration's guard process. `--switch-command` must not inherit
/// it, because that command may itself run `quoratectl`.
pub(crate) const GUARD_VARIABLE: &str = "QUORATE_MIGRATE_GUARD";
const TIME_LIMIT: Duration = Duration::from_secs(120);

/// The error for a failed `--switch-command`. The migration is committed, but the clients may still be using the old
/// cluster.
#[derive(thiserror::Error, Debug)]
#[error(
    "{to} is the primary, but --switch-command failed: {cause:#}. Point the clients at {to}, or run the command again"
)]
pub(crate) struct SwitchFailed {
    to: ClusterKind,
    cause: anyhow::Error,
}

/// Runs `command` to point the clients at the cluster `to`. If there is no command, asks the user to switch the
/// clients.
pub(crate) async fn switch_clients(command: Option<&str>, to: ClusterKind) -> Result<(), SwitchFailed> {
    let Some(command) = command else {
        quorate_process::note(&format!(
            "Point the clients at {to} now, and close their connections to the other cluster."
        ));
        return Ok(());
    };
    let run = async {
        let mut shell = Command::new("sh");
        shell.args(["-c", command]).env("QUORATE_MIGRATE_TO", to.to_string().to_lowercase()).env_remove(GUARD_VARIABLE);
        // Send the command's output to standard error, because standard output is reserved for the migration's result.
        let status = shell.stdin(Stdio::null()).stdout(std::io::stderr()).kill_on_drop(true).status();
        let status = timeout(TIME_LIMIT, status)
            .await
            .with_context(|| format!("the command did not finish within {TIME_LIMIT:?}"))??;
        ensure!(status.success(), "it ended with {status}");
        Ok(())
    };
    run.await.map_err(|cause| SwitchFailed { to, cause })
}
