//! The `lock` and `elect` commands.

use std::ffi::{OsStr, OsString};
use std::io::IsTerminal;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use quorate_client::{Client, Error, Lock, LockOptions, Reason};
use quorate_process::note;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::json;
use tokio::process::Command;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{sleep, timeout};

use crate::exit::EXIT_UNKNOWN;
use crate::invocation::Invocation;
use crate::options::ttl;
use crate::output::{base64, hex, kv_json};

const KILL_AFTER: Duration = Duration::from_secs(2);
/// How long the process delays its exit after it gives up waiting for a lock, so that the lock's lease can be revoked in the
/// background.
const LEAVE_QUEUE: Duration = Duration::from_millis(300);

const HELP: &str = "\
Without a command, quoratectl prints the fence and waits for a signal.

A command inherits the endpoints and credentials. It also gets QUORATE_FENCE, which fences the writes of quoratectl
and of clients that are configured from the environment, and ETCD_LOCK_KEY and ETCD_LOCK_REV. quoratectl exits with the
command's status. If the lock is lost, the command gets SIGTERM, then SIGKILL after two seconds, and the status is 3.

With --try or --wait, a lock that stays busy fails with the reason LOCK_BUSY, and the error names the key that holds it.
An unreachable cluster fails with another reason.";

#[derive(Args, Debug)]
struct HoldArgs {
    /// How long the lock stays held if this process dies: seconds, or a duration
    #[arg(long, default_value = "10s", value_parser = ttl)]
    ttl: Duration,
    /// Give up after waiting this long [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = wait_limit)]
    wait: Option<Duration>,
    /// Fail at once instead of waiting
    #[arg(long = "try", conflicts_with = "wait")]
    try_only: bool,
    /// Exit with this status instead of 1 if --try or --wait gives up because another process holds the lock
    #[arg(long, value_name = "STATUS")]
    busy_exit_code: Option<u8>,
    /// The command to run, with its arguments
    #[arg(trailing_var_arg = true)]
    command: Vec<OsString>,
}

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct LockArgs {
    name: String,
    /// Hold the lock together with other shared holders
    #[arg(long, conflicts_with = "permits")]
    shared: bool,
    /// Take one permit of a semaphore with this many permits
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    permits: Option<u32>,
    #[command(flatten)]
    hold: HoldArgs,
}

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct ElectArgs {
    name: String,
    /// The value to publish while elected
    #[arg(required_unless_present = "listen")]
    proposal: Option<String>,
    /// Print the value of each leader instead of campaigning
    #[arg(short, long, conflicts_with_all = ["proposal", "ttl", "wait", "try_only", "busy_exit_code"])]
    listen: bool,
    #[command(flatten)]
    hold: HoldArgs,
}

fn wait_limit(text: &str) -> Result<Duration> {
    let limit = quorate_duration::parse(text)?;
    ensure!(!limit.is_zero(), "use a positive duration, such as 1s, or --try to fail without waiting");
    Ok(limit)
}

impl LockArgs {
    pub async fn run(self, invocation: &Invocation) -> Result<ExitCode> {
        let options = self.hold.options().permits(self.permits.unwrap_or(1));
        let options = if self.shared { options.shared() } else { options };
        self.hold.run(invocation, &self.name, async |client| client.lock_with(&self.name, options).await).await
    }
}

impl ElectArgs {
    pub async fn run(self, invocation: &Invocation) -> Result<ExitCode> {
        if let Some(proposal) = &self.proposal {
            let campaign = async |client: &Client| {
                client.campaign_with(&self.name, proposal, self.hold.options()).await.map(Lock::from)
            };
            return self.hold.run(invocation, &self.name, campaign).await;
        }
        let mut leaders = invocation.client().await?.observe(&self.name);
        loop {
            let leader = leaders.next().await?;
            invocation.print([&leader.value], json!({"kv": kv_json(&leader)}))?;
        }
    }
}

impl HoldArgs {
    fn options(&self) -> LockOptions {
        let options = LockOptions::new(self.ttl);
        self.wait.or(self.try_only.then_some(Duration::ZERO)).map_or(options, |limit| options.wait(limit))
    }

    async fn run(
        &self,
        invocation: &Invocation,
        name: &str,
        acquire: impl AsyncFnOnce(&Client) -> Result<Lock, Error>,
    ) -> Result<ExitCode> {
        let client = invocation.client().await?;
        let (endpoints, mut signals) = (invocation.connection.config()?.endpoints, ForwardedSignals::listen()?);
        let acquired = tokio::select! {
            held = acquire(client) => held.map_err(Some),
            _ = signals.next() => Err(None),
        };
        let held = match acquired {
            Ok(held) => held,
            Err(error) => {
                sleep(LEAVE_QUEUE).await;
                return self.give_up(name, error.with_context(|| format!("interrupted while waiting for {name}"))?);
            }
        };
        let result = match self.command.split_first() {
            Some((program, args)) => {
                let mut command = Command::new(program);
                command.args(args).envs(invocation.connection.variables());
                // Pass the effective endpoints to the child command, because the client libraries have no default endpoint.
                if !endpoints.is_empty() {
                    command.env("ETCDCTL_ENDPOINTS", endpoints.join(","));
                }
                supervise(command, &held, &mut signals).await
            }
            None => hold(invocation, &held, &mut signals).await,
        };
        if let Err(error) = held.release().await {
            note(&format!("warning: cannot release {name}, so it may stay held until its lease expires: {error}"));
        }
        result
    }

    fn give_up(&self, name: &str, error: Error) -> Result<ExitCode> {
        if let Some(status) = self.busy_exit_code.filter(|_| error.reason() == Reason::LockBusy) {
            note(&format!("quoratectl: {error}"));
            return Ok(status.into());
        }
        if self.wait.is_some() && (error.reason() == Reason::LockBusy || error.is_transient()) {
            return Err(error).with_context(|| format!("timed out while waiting for {name}"));
        }
        Err(error.into())
    }
}

async fn hold(invocation: &Invocation, lock: &Lock, signals: &mut ForwardedSignals) -> Result<ExitCode> {
    let json =
        json!({"fence": lock.fence(), "key": base64(lock.key()), "token": lock.token(), "lease": hex(lock.lease_id())});
    invocation.print([lock.fence()], json)?;
    tokio::select! {
        _ = signals.next() => Ok(ExitCode::SUCCESS),
        () = lock.lost() => bail!("the lock was lost"),
    }
}

async fn supervise(mut command: Command, lock: &Lock, signals: &mut ForwardedSignals) -> Result<ExitCode> {
    command.env("QUORATE_FENCE", lock.fence()).env("ETCD_LOCK_REV", lock.token().to_string());
    command.env("ETCD_LOCK_KEY", OsStr::from_bytes(lock.key()));
    // Run the command in its own process group, so that signals also reach its children. Do not do so on a terminal, because the
    // command would lose access to the terminal.
    let has_group = !std::io::stdin().is_terminal();
    if has_group {
        command.process_group(0);
    }
    let mut child =
        command.spawn().with_context(|| format!("cannot run {}", command.as_std().get_program().display()))?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).context("the command has no process ID")?;
    let send = |signal| {
        // This fails only if the command has exited.
        let _ = if has_group { kill_process_group(pid, signal) } else { kill_process(pid, signal) };
    };
    loop {
        tokio::select! {
            biased;
            () = lock.lost() => break,
            status = child.wait() => {
                let status = status?;
                let code = status.code().or(status.signal().map(|signal| 128 + signal));
                return Ok(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from));
            }
            // Forward the signal to the command, and keep holding the lock until the command exits.
            signal = signals.next() => send(signal),
        }
    }
    note("quoratectl: the lock was lost; stopping the command");
    send(Signal::TERM);
    if timeout(KILL_AFTER, child.wait()).await.is_err() || has_group {
        send(Signal::KILL);
    }
    child.wait().await?;
    Ok(EXIT_UNKNOWN.into())
}

struct ForwardedSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// The SIGHUP handler. It is `None` if SIGHUP is ignored, as under `nohup`, so that the command ignores SIGHUP too.
    hangup: Option<unix::Signal>,
}

impl ForwardedSignals {
    fn listen() -> Result<ForwardedSignals> {
        let hangup = if hangup_is_ignored() == Some(false) { Some(unix::signal(SignalKind::hangup())?) } else { None };
        let (interrupt, terminate) = (unix::signal(SignalKind::interrupt())?, unix::signal(SignalKind::terminate())?);
        Ok(ForwardedSignals { interrupt, terminate, hangup })
    }

    async fn next(&mut self) -> Signal {
        let ForwardedSignals { interrupt, terminate, hangup } = self;
        let hung_up = async {
            match hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = interrupt.recv() => Signal::INT,
            _ = terminate.recv() => Signal::TERM,
            _ = hung_up => Signal::HUP,
        }
    }
}

/// Whether SIGHUP is ignored, or `None` if that cannot be determined. The lowest bit of the signal mask is SIGHUP.
fn hangup_is_ignored() -> Option<bool> {
    let Ok(status) = std::fs::read_to_string("/proc/self/status") else {
        // macOS has no procfs, so probe with a child process. If SIGHUP is ignored, the child inherits that and survives the signal.
        let probe = std::process::Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).output();
        return probe.ok().map(|probe| probe.status.success());
    };
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    u128::from_str_radix(mask.trim(), 16).ok().map(|mask| (mask & 1) == 1)
}
