//! Prepares the tests with Patroni, jetcd and microsoft/etcd3.

use std::process::Command;

use anyhow::Result;
use tempfile::TempDir;

use crate::cmd;

pub const PACKAGES: [(&str, &str); 2] = [("patroni", "patroni python3-etcd"), ("mvn", "maven default-jdk-headless")];

/// Builds the Java and TypeScript examples, and returns their directory.
pub fn build_examples() -> Result<TempDir> {
    // Build copies of the examples, so that the checkout gets no downloaded packages.
    let examples = tempfile::tempdir()?;
    cmd::run(Command::new("cp").arg("-RT").arg(cmd::root().join("examples/clients")).arg(examples.path()))?;
    for (language, program, args) in [
        ("java", "mvn", &["-q", "-B", "compile"][..]),
        ("typescript", "npm", &["ci", "--ignore-scripts", "--no-audit", "--no-fund"]),
        ("typescript", "npm", &["run", "lint"]),
    ] {
        cmd::run(Command::new(program).args(args).current_dir(examples.path().join(language)))?;
    }
    Ok(examples)
}
