//! Controls the load generator. `clients/go/internal/benchload/kubeload` describes its commands.

use std::io::{BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quorate_testbed::OwnedProcess;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The answer to `stop`. Latencies are in milliseconds.
#[derive(Deserialize, Debug)]
#[serde(rename_all = "camelCase")]
pub struct MixResults {
    pub seconds: f64,
    /// The acknowledged writes, and the size of their keys and values.
    pub writes: f64,
    pub bytes: f64,
    pub failures: f64,
    pub failed_writes: f64,
    /// The writes that were compacted before their watch received them.
    pub unwatched: f64,
    pub compactions: f64,
    pub p50: Option<f64>,
    pub p99: Option<f64>,
    pub compacting_p99: Option<f64>,
    pub compaction_p50: Option<f64>,
    pub list_p50: Option<f64>,
    /// The time until a watch reached the revision that a get needs. Only a progress response advances the idle watch.
    pub pod_wait_p99: Option<f64>,
    pub idle_wait_p50: Option<f64>,
    pub idle_wait_p99: Option<f64>,
    /// Also counted in `failures`.
    pub failed_gets: f64,
    /// The time from the last response until the watches had every write.
    pub watch_lag: f64,
}

/// The answer to `status`.
#[derive(Deserialize, Debug)]
pub struct MixStoreStatus {
    pub leader: usize,
    pub term: f64,
    pub bytes: f64,
    #[serde(default)]
    throttled: Vec<f64>,
}

impl MixStoreStatus {
    /// The sum over the members, or NaN if none has the counter.
    pub fn throttled_seconds_since(&self, before: &MixStoreStatus) -> f64 {
        let total = |status: &MixStoreStatus| status.throttled.iter().copied().reduce(|a, b| a + b);
        total(self).unwrap_or(f64::NAN) - total(before).unwrap_or(0.0)
    }
}

#[derive(Debug)]
pub struct MixGenerator {
    pub process: OwnedProcess,
    commands: PipeWriter,
    answers: BufReader<PipeReader>,
}

impl MixGenerator {
    pub fn spawn(program: &Path, endpoints: &str, tls_files: Option<&[PathBuf; 3]>) -> Result<MixGenerator> {
        let mut command = Command::new(program);
        command.args(["-workload=kubernetes-load", "-endpoints", endpoints]);
        if let Some([ca, cert, key]) = tls_files {
            command.arg("-cacert").arg(ca).arg("-cert").arg(cert).arg("-key").arg(key);
        }
        let ((input, commands), (answers, output)) = (std::io::pipe()?, std::io::pipe()?);
        let process = OwnedProcess::spawn(command.stdin(input).stdout(output))?;
        Ok(MixGenerator { process, commands, answers: BufReader::new(answers) })
    }

    pub fn call<T: DeserializeOwned>(&mut self, command: &str) -> Result<T> {
        writeln!(self.commands, "{command}").context("the load generator has exited")?;
        let mut answer = String::new();
        ensure!(self.answers.read_line(&mut answer)? > 0, "the load generator exited during the command {command}");
        Ok(serde_json::from_str(&answer)?)
    }

    pub fn start(&mut self, speed: f64) -> Result<()> {
        self.call(&format!("start {speed}"))
    }

    /// Fails if a watch skipped a write, or if an object was not at its acknowledged revision.
    pub fn stop(&mut self) -> Result<MixResults> {
        self.call("stop")
    }

    pub fn status(&mut self) -> Result<MixStoreStatus> {
        self.call("status")
    }
}
