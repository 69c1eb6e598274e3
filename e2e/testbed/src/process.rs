//! A child process that does not outlive its owner.

use std::process::{Child, Command, ExitStatus};

use anyhow::{Context, Result};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// A child process that is killed and waited for when this value is dropped.
#[derive(Debug)]
pub struct OwnedProcess(Child);

impl OwnedProcess {
    pub fn spawn(command: &mut Command) -> Result<OwnedProcess> {
        command.spawn().map(OwnedProcess).with_context(|| format!("cannot start {}", command.get_program().display()))
    }

    pub fn id(&self) -> u32 {
        self.0.id()
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        signal_child(&self.0, signal)
    }

    pub(crate) fn try_wait(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.0.try_wait()?)
    }

    pub(crate) fn wait(mut self) -> Result<ExitStatus> {
        Ok(self.0.wait()?)
    }
}

impl Drop for OwnedProcess {
    fn drop(&mut self) {
        // `kill` and `wait` fail only if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sends a signal to a child process. For SIGSTOP, also waits until the child has stopped or exited, because on a busy
/// machine its threads can keep serving requests for some time after the signal is sent.
pub(crate) fn signal_child(child: &Child, signal: Signal) -> Result<()> {
    let pid = Pid::from_child(child);
    kill_process(pid, signal)?;
    if signal == Signal::STOP {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        retry_on_intr(|| waitid(WaitId::Pid(pid), options))?;
    }
    Ok(())
}
