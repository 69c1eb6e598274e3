//! Makes the system calls of a process fail, wait or do nothing, with strace.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

use crate::command::TOOL_LIMIT;

#[derive(Clone, Copy, Debug)]
pub enum SyscallEffect {
    /// Every call fails with this error, such as `EIO`.
    Fail(&'static str),
    /// The call with this number fails in each thread. The first call has the number 1.
    FailAt(u32, &'static str),
    /// The process is killed when a thread makes the call with this number.
    KillAt(u32),
    DelayBefore(Duration),
    DelayAfter(Duration),
    /// The call reports success without being executed.
    Skip,
}

#[derive(Clone, Copy, Debug)]
pub struct SyscallFault {
    /// The names of the system calls, separated by commas.
    pub calls: &'static str,
    pub effect: SyscallEffect,
}

impl SyscallFault {
    pub fn flushes(effect: SyscallEffect) -> SyscallFault {
        SyscallFault { calls: "fdatasync,fsync", effect }
    }

    fn injection(self) -> String {
        let effect = match self.effect {
            SyscallEffect::Fail(error) => format!("error={error}"),
            SyscallEffect::FailAt(nth, error) => format!("error={error}:when={nth}"),
            SyscallEffect::KillAt(nth) => format!("signal=KILL:when={nth}"),
            SyscallEffect::DelayBefore(delay) => format!("delay_enter={}", delay.as_micros()),
            SyscallEffect::DelayAfter(delay) => format!("delay_exit={}", delay.as_micros()),
            SyscallEffect::Skip => "retval=0".to_owned(),
        };
        format!("inject={}:{effect}", self.calls)
    }

    /// Returns a wrapper command under which a program has the fault from its start, and keeps its process ID.
    pub fn wrapper(self) -> Vec<String> {
        // The seccomp filter lets all other system calls run at full speed. strace relies on it only after a thread's
        // first traced call, so it also traces `sigaltstack`, which every Rust and Go thread calls when it starts.
        let trace = format!("strace -D -f -qq --seccomp-bpf -o /dev/null -e trace={},sigaltstack -e", self.calls);
        trace.split(' ').map(str::to_owned).chain([self.injection()]).collect()
    }

    /// Gives a running process the fault, and records the affected calls in the file `trace`.
    pub async fn attach(self, pid: u32, trace: PathBuf) -> Result<SyscallTracer> {
        self.attach_for(pid, &[], trace).await
    }

    /// Like [`SyscallFault::attach`], but affects only the calls for these files, unless the list is empty.
    pub async fn attach_for(self, pid: u32, files: &[PathBuf], trace: PathBuf) -> Result<SyscallTracer> {
        let _ = std::fs::remove_file(&trace);
        let mut command = Command::new("strace");
        command.args(["-f", "-ttt", "-e", &format!("trace={}", self.calls), "-e", &self.injection(), "-o"]);
        command.arg(&trace).args(["-p", &pid.to_string()]);
        for file in files {
            command.arg("-P").arg(file);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().context("cannot start strace: is it installed?")?;
        let mut stderr = child.stderr.take().context("the stderr of strace is not piped")?;
        let mut said = String::new();
        let mut buffer = [0; 256];
        let attached = async {
            while !said.contains("attached") {
                let count = stderr.read(&mut buffer).await?;
                ensure!(count > 0, "strace could not attach: {said}");
                said += &String::from_utf8_lossy(&buffer[..count]);
            }
            Ok(())
        };
        tokio::time::timeout(TOOL_LIMIT, attached).await.context("strace did not attach in time")??;
        // Keep draining stderr, so that strace never blocks on a full pipe.
        tokio::spawn(async move { while stderr.read(&mut buffer).await.is_ok_and(|n| n > 0) {} });
        Ok(SyscallTracer { child, trace })
    }
}

/// An strace process that injects a fault until it is detached or dropped.
#[derive(Debug)]
pub struct SyscallTracer {
    child: Child,
    trace: PathBuf,
}

impl SyscallTracer {
    pub fn lines(&self) -> Vec<String> {
        std::fs::read_to_string(&self.trace).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    /// Detaches strace and returns the trace.
    pub async fn detach(mut self) -> Result<Vec<String>> {
        if let Some(pid) = self.child.id().and_then(|id| rustix::process::Pid::from_raw(i32::try_from(id).ok()?)) {
            rustix::process::kill_process(pid, rustix::process::Signal::INT)?;
        }
        tokio::time::timeout(TOOL_LIMIT, self.child.wait()).await.context("strace did not detach in time")??;
        Ok(self.lines())
    }
}
