//! Runs the compatibility suites against earlier versions, and records the fixtures that they read.
//!
//! - `cargo xtask e2e fixtures`: The current build opens the fixtures of every release with the
//!   recorded state, also with one member dead. It has every public name of the previous release,
//!   except those in `e2e/removed-names.txt`.
//! - `cargo xtask e2e upgrade`: Each mix of old and current members under either leader, snapshots
//!   and learners in both directions, the hold, rollback after clean stops and after kills, and
//!   another upgrade after each rollback. Clients use every pattern, and audits
//!   must reach every member. It also covers logins, permissions, restores, the `CORRUPT` alarm, a
//!   log archive that spans the upgrade, and a cluster whose version is below the floor.
//! - `cargo xtask e2e release`: actionlint and chart values. On kind: `install.yaml`, then upgrade
//!   and rollback of the old chart under a writer. `--all` adds a fresh chart installation, a
//!   denied rollback, the hold and a refused image.
//!
//! The last two read the previous release's commit, so they need a full clone. xtask builds it once,
//! without optimization, and keeps it in `~/.cache/quorate/baselines`.
//!
//! To use built programs instead, name their directory in `QUORATE_PROGRAMS` for the checkout, or
//! in a variable such as `QUORATE_PROGRAMS_3b0667e` for that commit.
//!
//! # Fixtures
//!
//! `cargo xtask fixtures` builds the previous release and regenerates its directory in
//! `e2e/fixtures`. Do not edit these files. Those of older releases cannot be recorded again, so
//! never delete them.
//!
//! - `data.tar.gz`, `state.txt` (since `c8fc396`): The data directories of three killed members
//!   that used each feature of the release, and what they reported.
//! - `backup.db`, `backup.txt` (since 0.1): A backup and its contents.
//! - `public-names.txt` (only the previous release): Commands, flags, variables, routes, metrics,
//!   RPCs, fields, chart values, headers, labels and annotations.
//! - `repositories.tar.gz`, `repositories.txt` (since 0.3): A plain and an encrypted repository,
//!   whose archives span a rise of the cluster version.
//! - `ledger.sql`, `ledger-prepared.sql`, `ledger.txt` (since 0.3): The tables of
//!   `quorate-postgres`, a prepared transaction, and the adapter's responses.
//! - `roles.tar.gz`, `roles.txt` (since 0.4): Clusters after a switchover, a migration, a move back
//!   and a demotion.
//! - `audit.jsonl` (since 0.5): The audit records of a fixed sequence of requests.
//! - `base-run.tar.gz`, `base-run.txt` (since 0.6): A member whose checkpoint begins with a base
//!   run, and its history.
//! - `halted.tar.gz` (since 0.6): A member that has halted, and the peer that made it halt.
//! - `old-log.tar.gz`, `old-log.txt` (since 0.7): A member whose log began at cluster version 0.1,
//!   with its recorded end.
//! - `damaged.tar.gz`, `damaged.txt` (since 0.7): A repository with records of damage.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::baseline::LATEST_RELEASE;
use crate::cmd::{self, Programs};
use crate::kind::fresh_dir;
use crate::{suite, tools};

/// The program of the previous release that the rolling upgrade runs.
pub const PREVIOUS_MEMBER: &str = "quorate-node";
/// The programs of the previous release that the chart upgrade runs.
pub const PREVIOUS_PROGRAMS: [&str; 2] = ["quorate-node", "quorate-operator"];
/// The other programs of the previous release, which record its fixtures.
const PREVIOUS_TOOLS: [&str; 6] =
    ["quoratectl", "quorate-backup", "quorate-tx", "quorate-audit", "kubectl-quorate", "quorate-postgres"];

/// Each release that has fixtures, with the short commit that names their directory.
const FIXTURES: [(&str, &str); 7] = [
    ("pre-0.1", "c8fc396"),
    ("0.1", "de912f3"),
    ("0.3", "e9a9ecd"),
    ("0.4", "30add8e"),
    ("0.5", "f5cca2f"),
    ("0.6", "8b9fbb0"),
    ("0.7", "3b0667e"),
];

/// The member of the latest release.
pub fn previous_member() -> Result<PathBuf> {
    Ok(LATEST_RELEASE.programs(&[PREVIOUS_MEMBER])?.node())
}

pub fn rolling_upgrade(programs: &Programs) -> Result<()> {
    let previous = LATEST_RELEASE.programs(&[PREVIOUS_MEMBER])?;
    cmd::run(driver(programs, "upgrade", LATEST_RELEASE.name(), programs)?.arg("--previous").arg(previous.dir))
}

/// Checks the committed fixtures. This does not need git history.
pub fn check_fixtures(programs: &Programs) -> Result<()> {
    for (release, commit) in FIXTURES {
        cmd::run(&mut stored_data(programs, release, commit, programs)?)?;
    }
    let mut names = public_names(programs, "current", programs)?;
    cmd::run(names.arg("--removed").arg(cmd::root().join("e2e/removed-names.txt")).arg("--source").arg(cmd::root()))?;
    println!("{} passed, 0 failed", FIXTURES.len());
    Ok(())
}

/// Regenerates the fixtures of the previous release.
pub fn record_fixtures() -> Result<()> {
    let current = cmd::build_programs(&suite::PROGRAMS)?;
    let previous = LATEST_RELEASE.programs(&[&PREVIOUS_PROGRAMS[..], &PREVIOUS_TOOLS].concat())?;
    let mut data = stored_data(&current, LATEST_RELEASE.version, LATEST_RELEASE.name(), &previous)?;
    cmd::run(data.args(["--record", "--etcd"]).arg(tools::etcd()?))?;
    let mut names = public_names(&current, LATEST_RELEASE.name(), &previous)?;
    cmd::run(names.args(["--record", "--source"]).arg(LATEST_RELEASE.source()?))
}

fn fixture_dir(commit: &str) -> PathBuf {
    cmd::root().join("e2e/fixtures").join(commit)
}

fn public_names(current: &Programs, label: &str, subject: &Programs) -> Result<Command> {
    let mut command = driver(current, "public-names", label, subject)?;
    command.arg("--list").arg(fixture_dir(LATEST_RELEASE.name()).join("public-names.txt"));
    Ok(command)
}

fn stored_data(current: &Programs, release: &str, commit: &str, subject: &Programs) -> Result<Command> {
    let mut command = driver(current, "fixture", commit, subject)?;
    command.args(["--release", release, "--fixture"]).arg(fixture_dir(commit));
    Ok(command)
}

/// Builds the command that runs a suite of the current test driver against the programs in `subject`. The suite writes
/// its logs to the report directory `SUITE-LABEL`.
fn driver(current: &Programs, suite: &str, label: &str, subject: &Programs) -> Result<Command> {
    let work = cmd::report_path(&format!("{suite}-{label}"))?;
    fresh_dir(&work)?;
    let mut command = Command::new(current.e2e());
    command.args([suite, "--programs"]).arg(&subject.dir).arg("--work").arg(work);
    Ok(command)
}
