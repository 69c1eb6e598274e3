//! Runs a command under a lock, and ends all of the command's processes before the lock ends.
//!
//! quoratectl responds to these events:
//!
//! - The lock is lost: Sends SIGTERM to every process of the command, and SIGKILL after two
//!   seconds. Exits with status 3.
//! - The command exits and leaves processes running: Waits one second, stops them in the same way,
//!   and then releases the lock.
//! - It receives a signal that would end it: Forwards the signal, and keeps the lock until the
//!   command exits. A real-time signal is forwarded as SIGTERM.
//! - It is suspended, as with Ctrl-Z: Suspends the command too. The lock expires after its TTL.
//!
//! The command keeps running if `quoratectl` gets SIGKILL, SIGSTOP, SIGILL, SIGFPE or SIGSEGV, so
//! fence its writes. `quoratectl` waits for processes of other users, which it cannot signal. On
//! macOS, it does not find a process that has lost its parent, unless that process is in the
//! command's own process group. The command has no such group on a terminal.

use std::ffi::OsStr;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_client::Lock;
use quorate_process::note;
use rustix::process::{Pid, Signal, WaitOptions, getpgrp, getpid, kill_process, wait};
use tokio::time::{Instant, sleep};

use super::processes::{self, ListedProcess};
use super::signals::{CaughtSignal, CaughtSignals, SUSPENDING};
use crate::exit::EXIT_UNKNOWN;

const KILL_AFTER: Duration = Duration::from_secs(2);
/// How long processes may run after the command has exited. A process that copies the command's output needs this time.
const FINISH_WITHIN: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(25);

pub(super) async fn supervise(mut command: Command, lock: &Lock, signals: &mut CaughtSignals) -> Result<ExitCode> {
    command.env("QUORATE_FENCE", lock.all_fences()).env("ETCD_LOCK_REV", lock.token().to_string());
    command.env("ETCD_LOCK_KEY", OsStr::from_bytes(lock.key()));
    signals.catch_all()?;
    let mut running = RunningCommand::spawn(command)?;
    let (mut lost, mut is_suspending) = (std::pin::pin!(lock.lost()), false);
    let code = loop {
        let caught = tokio::select! {
            biased;
            () = &mut lost => {
                note("quoratectl: the lock was lost; stopping the command");
                running.stop().await;
                return Ok(EXIT_UNKNOWN.into());
            }
            caught = signals.next() => caught,
        };
        // Forward the signal to the command, and keep holding the lock until the command exits.
        if caught.signal != Signal::CHILD {
            running.forward(caught);
        }
        is_suspending |= SUSPENDING.contains(&caught.signal);
        running.reap();
        match running.state {
            CommandState::Exited(code) => break code,
            // A suspended quoratectl does not renew the lease, so it suspends itself only together with the whole
            // command.
            CommandState::Suspended if std::mem::take(&mut is_suspending) => running.suspend_with(lock)?,
            CommandState::Suspended | CommandState::Running => {}
        }
    };
    let deadline = Instant::now() + FINISH_WITHIN;
    while !running.processes(&[]).is_empty() {
        if lock.is_lost() || Instant::now() >= deadline {
            note("quoratectl: stopping the processes that the command left running");
            running.stop().await;
            break;
        }
        sleep(POLL).await;
    }
    // The command can exit before the loss of the lock is noticed.
    lock.check_not_lost().await?;
    Ok(code.into())
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CommandState {
    Running,
    Suspended,
    Exited(u8),
}

struct RunningCommand {
    first: ListedProcess,
    state: CommandState,
    /// The descendants that quoratectl had before it started the command. A shell creates one for `> >(tee log)`.
    unrelated: Vec<i32>,
}

impl RunningCommand {
    fn spawn(mut command: Command) -> Result<RunningCommand> {
        let own = getpid().as_raw_pid();
        // Adopt orphans, so that a process cannot escape by outliving its parent.
        #[cfg(target_os = "linux")]
        if let Err(error) = rustix::process::set_child_subreaper(Some(getpid())) {
            note(&format!("warning: cannot adopt orphaned processes, so a daemon may outlive the lock: {error}"));
        }
        let earlier = processes::trees(&processes::list(), |process| process.parent == own);
        // On a terminal, the command stays in this process group, because it would otherwise lose access to the
        // terminal.
        let has_group = !std::io::stdin().is_terminal();
        if has_group {
            command.process_group(0);
        }
        let child = command.spawn().with_context(|| format!("cannot run {}", command.get_program().display()))?;
        let id = child.id().cast_signed();
        let first = ListedProcess { id, parent: own, group: if has_group { id } else { getpgrp().as_raw_pid() } };
        let unrelated = earlier.iter().map(|process| process.id).collect();
        Ok(RunningCommand { first, state: CommandState::Running, unrelated })
    }

    /// Returns the command's processes. Those in `known` are included even if they were orphaned and not adopted, as on
    /// macOS.
    fn processes(&self, known: &[ListedProcess]) -> Vec<ListedProcess> {
        let mut found = processes::trees(&processes::list(), |process| {
            let is_child = process.parent == self.first.parent && !self.unrelated.contains(&process.id);
            is_child || process.group == self.first.id || known.iter().any(|known| known.id == process.id)
        });
        // The list is empty if the system does not permit listing processes.
        if found.is_empty() && !matches!(self.state, CommandState::Exited(_)) {
            found.push(self.first);
        }
        found
    }

    /// Sends the signal to the command's process group, except to processes that the terminal has signalled already.
    /// Many programs skip their cleanup after a second Ctrl-C.
    fn forward(&self, caught: CaughtSignal) {
        let signalled_group = caught.is_from_terminal.then(|| getpgrp().as_raw_pid());
        let mut targets = self.processes(&[]);
        targets.retain(|process| process.id == self.first.id || process.group == self.first.group);
        targets.retain(|process| Some(process.group) != signalled_group);
        send(&targets, caught.signal);
    }

    /// Collects the status changes of the command and of adopted orphans.
    fn reap(&mut self) {
        while let Ok(Some((id, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED | WaitOptions::CONTINUED) {
            if id.as_raw_pid() == self.first.id {
                self.state = match status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal)) {
                    Some(code) => CommandState::Exited(u8::try_from(code).unwrap_or(1)),
                    None if status.stopped() => CommandState::Suspended,
                    None => CommandState::Running,
                };
            }
        }
    }

    /// Suspends all processes and quoratectl. Once quoratectl is continued, continues them if it still holds the lock.
    fn suspend_with(&mut self, lock: &Lock) -> Result<()> {
        send(&self.processes(&[]), Signal::STOP);
        signal_hook::low_level::raise(Signal::STOP.as_raw())?;
        if !lock.is_lost() {
            send(&self.processes(&[]), Signal::CONT);
        }
        Ok(())
    }

    /// Returns when no process is left. A process of another user cannot be signalled, so this can wait indefinitely.
    async fn stop(&mut self) {
        let (mut left, deadline) = (self.processes(&[]), Instant::now() + KILL_AFTER);
        send(&left, Signal::TERM);
        send(&left, Signal::CONT);
        while !left.is_empty() {
            sleep(POLL).await;
            self.reap();
            left = self.processes(&left);
            if Instant::now() >= deadline {
                send(&left, Signal::KILL);
            }
        }
    }
}

impl Drop for RunningCommand {
    /// Leaves no zombies behind, because the first process of a container may never collect them.
    fn drop(&mut self) {
        self.reap();
    }
}

fn send(processes: &[ListedProcess], signal: Signal) {
    for id in processes.iter().filter_map(|process| Pid::from_raw(process.id)) {
        // This fails only if the process has exited or belongs to another user.
        let _ = kill_process(id, signal);
    }
}
