//! Prepares the tests with jetcd.

use std::process::Command;

use anyhow::Result;
use tempfile::TempDir;

use crate::cmd;

/// Builds the Java example, and returns the directory of all examples.
pub fn build_examples() -> Result<TempDir> {
    // Build copies of the examples, so that the checkout gets no downloaded packages.
    let examples = tempfile::tempdir()?;
    cmd::run(Command::new("cp").arg("-RT").arg(cmd::root().join("examples/clients")).arg(examples.path()))?;
    cmd::run(Command::new("mvn").args(["-q", "-B", "compile"]).current_dir(examples.path().join("java")))?;
    Ok(examples)
}
