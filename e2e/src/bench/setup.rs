//! The settings that all benchmarks share, and the programs that they run.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::poll;

#[derive(Debug)]
pub struct BenchSetup {
    /// The directory with the programs of the build to measure.
    pub programs: PathBuf,
    /// The directory for data and logs. It is kept if the benchmark fails.
    pub dir: PathBuf,
    pub rounds: NonZeroUsize,
    /// The length of one measurement.
    pub duration: Duration,
}

impl BenchSetup {
    pub fn node(&self) -> PathBuf {
        self.programs.join("quorate-node")
    }

    /// Returns a command for one of the programs. The environment is empty, so that the user's settings have no effect.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.env_clear();
        command
    }
}

/// Runs a command and returns its standard output. An unsuccessful exit is an error.
pub fn output(command: &mut Command) -> Result<String> {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let shown = words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
    let output = command.output().with_context(|| format!("cannot start `{shown}`"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{shown}` exited with {}: {}", output.status, errors.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Repeats a step of the preparation until it succeeds, for at most a minute.
pub async fn wait_for<T>(what: &str, step: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    poll::until(what, Duration::from_secs(60), Duration::from_millis(200), step).await
}

pub fn number(json: &serde_json::Value, name: &str) -> Result<f64> {
    json[name].as_f64().with_context(|| format!("no {name} in {json}"))
}
