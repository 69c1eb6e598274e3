//! Installs Patroni, jetcd and microsoft/etcd3, and runs the tests that use them.

use std::process::Command;

use anyhow::Result;

use crate::build::BuildProfile;
use crate::{cmd, tools};

pub fn suite() -> Result<()> {
    tools::apt(&[("patroni", "patroni python3-etcd"), ("mvn", "maven default-jdk-headless")])?;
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
    let mut tests = BuildProfile::Test.cargo("test")?;
    tests.args(["--test=integration", "--", "--ignored", "ecosystem::"]);
    cmd::run(tests.env("QUORATE_EXAMPLES", examples.path()))
}
