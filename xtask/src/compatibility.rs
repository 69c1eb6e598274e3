//! Runs the compatibility suites against earlier versions, and records the fixtures that they read.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::baseline::{Baseline, PRERELEASE, RELEASE_0_1};
use crate::cmd::{self, Programs};
use crate::kind::fresh_dir;
use crate::suite;

/// The programs of the previous release that the suites run.
pub const PREVIOUS_PROGRAMS: [&str; 3] = ["quorate-node", "quorate-backup", "quorate-operator"];

pub fn rolling_upgrade(programs: &Programs) -> Result<()> {
    let previous = RELEASE_0_1.programs(&PREVIOUS_PROGRAMS)?;
    cmd::run(driver(programs, "upgrade", programs)?.arg("--previous").arg(previous.dir))
}

/// Checks the committed fixtures. This does not need git history.
pub fn check_fixtures(programs: &Programs) -> Result<()> {
    cmd::run(stored_data(programs, &PRERELEASE, programs)?.arg("--keys-only"))?;
    cmd::run(&mut stored_data(programs, &RELEASE_0_1, programs)?)?;
    cmd::run(public_names(programs, programs)?.arg("--source").arg(cmd::root()))
}

pub fn record_fixtures() -> Result<()> {
    let current = cmd::build_programs(&suite::PROGRAMS)?;
    let prerelease = PRERELEASE.programs(&["quorate-node"])?;
    let tools = ["quorate-tx", "kubectl-quorate", "quorate-audit"];
    let previous = RELEASE_0_1.programs(&[PREVIOUS_PROGRAMS, tools].concat())?;
    cmd::run(stored_data(&current, &PRERELEASE, &prerelease)?.args(["--keys-only", "--record"]))?;
    cmd::run(stored_data(&current, &RELEASE_0_1, &previous)?.arg("--record"))?;
    cmd::run(public_names(&current, &previous)?.args(["--record", "--source"]).arg(RELEASE_0_1.source()?))
}

fn fixture_dir(baseline: &Baseline) -> PathBuf {
    cmd::root().join("e2e/fixtures").join(baseline.name())
}

fn stored_data(current: &Programs, baseline: &Baseline, subject: &Programs) -> Result<Command> {
    let mut command = driver(current, "fixture", subject)?;
    command.arg("--fixture").arg(fixture_dir(baseline));
    Ok(command)
}

fn public_names(current: &Programs, subject: &Programs) -> Result<Command> {
    let mut command = driver(current, "public-names", subject)?;
    command.arg("--list").arg(fixture_dir(&RELEASE_0_1).join("public-names.txt"));
    Ok(command)
}

/// A suite of the current test driver that runs the programs `subject`.
fn driver(current: &Programs, suite: &str, subject: &Programs) -> Result<Command> {
    let work = cmd::report_path(suite)?;
    fresh_dir(&work)?;
    let mut command = Command::new(current.e2e());
    command.args([suite, "--programs"]).arg(&subject.dir).arg("--work").arg(work);
    Ok(command)
}
