//! The command's handle to its guard process, which runs recovery if the command is killed or frozen.
//!
//! The command starts the guard by running its own command line a second time, so the guard has the same connections,
//! including the port forwards of the kubectl plugin. Before each action, the command writes its attempt to the guard's
//! standard input. In between, it writes empty lines as a heartbeat.
//!
//! The guard is needed because etcd's alarms have no time limit.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_cutover::MoveAttempt;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::switch::GUARD_VARIABLE;

pub(crate) const READY: &str = "ready";
const START_LIMIT: Duration = Duration::from_secs(60);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
struct GuardProcess {
    child: Child,
    input: Arc<Mutex<ChildStdin>>,
    _heartbeat: JoinSet<()>,
}

/// Dropping this value while the attempt needs recovery makes the guard recover it.
#[derive(Default, Debug)]
pub(crate) struct Guard {
    process: Option<GuardProcess>,
}

impl Guard {
    /// Starts the guard process unless it is running, and waits until it has connected to both clusters.
    pub async fn start(&mut self) -> Result<()> {
        if let Some(process) = &mut self.process
            && process.child.try_wait()?.is_none()
        {
            return Ok(());
        }
        let started = async {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(std::env::args_os().skip(1)).env(GUARD_VARIABLE, "1");
            // Start the guard in its own process group, so that it survives a signal sent to the migration's process
            // group.
            let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()?;
            let (input, output) = child.stdin.take().zip(child.stdout.take()).context("it has no pipes")?;
            let line = timeout(START_LIMIT, BufReader::new(output).lines().next_line()).await??;
            ensure!(line.as_deref() == Some(READY), "it exited");
            Ok((child, input))
        };
        let (child, input) = started.await.context("cannot start the guard process")?;
        let (input, mut heartbeat) = (Arc::new(Mutex::new(input)), JoinSet::new());
        let pipe = input.clone();
        heartbeat.spawn(async move {
            while pipe.lock().await.write_all(b"\n").await.is_ok() {
                sleep(HEARTBEAT_INTERVAL).await;
            }
        });
        self.process = Some(GuardProcess { child, input, _heartbeat: heartbeat });
        Ok(())
    }

    /// Sends the attempt before an action. If this fails, the command must not execute the action.
    pub async fn announce(&mut self, attempt: MoveAttempt) -> Result<()> {
        if attempt.needs_recovery() {
            self.start().await?;
            self.send(attempt).await.context("the guard process has exited")?;
        }
        Ok(())
    }

    /// Sends the attempt if a guard is running.
    pub async fn update(&self, attempt: MoveAttempt) {
        // A guard that has exited cannot recover, so it does not need the update.
        let _ = self.send(attempt).await;
    }

    async fn send(&self, attempt: MoveAttempt) -> Result<()> {
        let Some(process) = &self.process else { return Ok(()) };
        let line = format!("{}\n", serde_json::to_string(&attempt)?);
        Ok(process.input.lock().await.write_all(line.as_bytes()).await?)
    }
}
