//! The guard process, which runs recovery if the migration process is killed.
//!
//! The migration process starts the guard by running its own command line a second time. Before each migration step, it writes the step
//! to the guard's standard input. If that input closes while a step is unfinished, the guard runs recovery. Because the command line is
//! the same, the guard has the same connections, including the port forwards of the kubectl plugin.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_process::note;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use crate::recovery::{MigrationStep, Recovered, Unfinished, settle_demotion, settle_promotion};
use crate::store::Clusters;
use crate::switch::{GUARD_VARIABLE, SwitchFailed};

const READY: &str = "ready";
const START_LIMIT: Duration = Duration::from_secs(60);
/// How long a migration may exceed `--max-pause` before the guard process considers it frozen.
const OVERRUN: Duration = Duration::from_secs(5);
const ATTEMPTS: usize = 20;

pub(crate) fn is_guard() -> bool {
    std::env::var_os(GUARD_VARIABLE).is_some()
}

/// The migration's handle to the guard process. Dropping it while a step is unfinished makes the guard run recovery.
#[derive(Default, Debug)]
pub(crate) struct Guard {
    process: Option<(Child, ChildStdin)>,
    pub unfinished: Unfinished,
    /// Whether this process has committed a migration, in either direction.
    pub has_moved: bool,
}

impl Guard {
    /// Starts the guard process unless it is already running, and waits until it has connected to both clusters.
    pub async fn start(&mut self) -> Result<()> {
        if let Some((child, _)) = &mut self.process
            && child.try_wait()?.is_none()
        {
            return Ok(());
        }
        let started = async {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(std::env::args_os().skip(1)).env(GUARD_VARIABLE, "1");
            // Start the guard in its own process group, so that it survives a signal sent to the migration's process group.
            let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()?;
            let (input, output) = child.stdin.take().zip(child.stdout.take()).context("it has no pipes")?;
            let line = timeout(START_LIMIT, BufReader::new(output).lines().next_line()).await??;
            ensure!(line.as_deref() == Some(READY), "it exited");
            Ok((child, input))
        };
        self.process = Some(started.await.context("cannot start the guard process")?);
        Ok(())
    }

    pub async fn announce(&mut self, step: MigrationStep) -> Result<()> {
        self.send(Unfinished { step, ..self.unfinished }).await
    }

    pub async fn announce_replay(&mut self) -> Result<()> {
        self.send(Unfinished { is_replaying: true, ..self.unfinished }).await
    }

    /// Notifies the guard process that fewer steps now need recovery.
    pub async fn reduce_to(&mut self, unfinished: Unfinished) {
        // Ignore errors: a guard process that has exited cannot repeat a recovery, so it does not need the update.
        let _ = self.send(unfinished).await;
        self.unfinished = unfinished;
    }

    /// Sends the unfinished work to the guard process. Fails if the guard has exited, and the caller must then not begin the step.
    async fn send(&mut self, unfinished: Unfinished) -> Result<()> {
        let (_, input) = self.process.as_mut().context("the guard process has not been started")?;
        let line = format!("{}\n", serde_json::to_string(&unfinished)?);
        input.write_all(line.as_bytes()).await.context("the guard process has exited")?;
        self.unfinished = unfinished;
        Ok(())
    }
}

/// The main function of the guard process.
pub(crate) async fn serve(clusters: &Clusters, switch_command: Option<&str>, max_pause: Duration) -> Result<()> {
    // Ignore signals, because a service manager signals both processes at once. The guard exits only when its standard input closes.
    let _ignored = [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?, signal(SignalKind::hangup())?];
    quorate_process::print(&format!("{READY}\n"))?;
    let (mut lines, mut unfinished) = (BufReader::new(tokio::io::stdin()).lines(), Unfinished::default());
    loop {
        match timeout(max_pause + OVERRUN, lines.next_line()).await {
            Ok(Ok(Some(line))) => unfinished = serde_json::from_str(&line)?,
            Ok(_) => break,
            // The migration process is frozen but may resume. The guard may therefore take only actions that go through Quorate's log,
            // because the log orders them relative to the migration's commit.
            Err(_) => match unfinished.step {
                MigrationStep::Idle => {}
                MigrationStep::Fencing(cutover) | MigrationStep::Promoting(cutover) => {
                    drop(settle_promotion(clusters, cutover).await)
                }
                MigrationStep::Demoting => drop(settle_demotion(clusters).await),
            },
        }
    }
    if unfinished != Unfinished::default() && recover(unfinished, clusters, switch_command).await? == Recovered::Undone
    {
        unfinished.undo_late_request(clusters).await?;
    }
    Ok(())
}

async fn recover(unfinished: Unfinished, clusters: &Clusters, switch_command: Option<&str>) -> Result<Recovered> {
    let mut attempt = 1;
    loop {
        match unfinished.recover(clusters, switch_command).await {
            Ok(recovered) => {
                note(&format!("guard: the migration has stopped. {}", unfinished.describe(recovered)));
                return Ok(recovered);
            }
            Err(error) if attempt == ATTEMPTS || error.is::<SwitchFailed>() => return Err(error),
            Err(error) => note(&format!("guard: the migration has stopped, and recovery will be retried: {error:#}")),
        }
        attempt += 1;
        sleep(Duration::from_secs(1)).await;
    }
}
