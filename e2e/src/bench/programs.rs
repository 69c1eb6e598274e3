//! The programs that a benchmark runs.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// A directory with the programs of one build.
#[derive(Debug)]
pub struct BenchPrograms(PathBuf);

impl BenchPrograms {
    /// Uses the programs in `dir`, which defaults to the directory of the running program.
    pub fn new(dir: Option<PathBuf>) -> Result<BenchPrograms> {
        Ok(BenchPrograms(dir.map_or_else(|| std::env::current_exe().map(|own| own.with_file_name("")), Ok)?))
    }

    pub fn node(&self) -> PathBuf {
        self.0.join("quorate-node")
    }

    pub fn backup(&self) -> PathBuf {
        self.0.join("quorate-backup")
    }

    pub fn ctl(&self) -> PathBuf {
        self.0.join("quoratectl")
    }

    pub fn postgres_adapter(&self) -> PathBuf {
        self.0.join("quorate-postgres")
    }

    /// Returns the path of `quorate-e2e`, which runs the load generator and the relay as separate processes.
    pub fn e2e(&self) -> PathBuf {
        self.0.join("quorate-e2e")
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
