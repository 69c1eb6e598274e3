//! A child process that does not outlive its owner.

use std::process::{Child, Command, ExitStatus};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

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
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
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
