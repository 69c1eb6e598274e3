//! Runs the compatibility suites against earlier versions, and records the fixtures that they read.
//!
//! - `cargo xtask e2e fixtures`: The current build opens the fixtures of `c8fc396`, 0.1, 0.3, 0.4,
//!   0.5 and 0.6 with the recorded state, and has every public name of those releases.
//! - `cargo xtask e2e upgrade`: Each mix of old and current members under either leader, snapshots
//!   and learners in both directions, the hold, rollback after clean stops and after kills, and
//!   another upgrade after each rollback. Clients use every pattern, and audits
//!   must reach every member. From 0.3 or later, it also covers logins, permissions, restores, the
//!   `CORRUPT` alarm, and a log archive that spans the upgrade.
//! - `cargo xtask e2e release`: actionlint and chart values. On kind: `install.yaml`, then upgrade
//!   and rollback of the old chart under a writer. `--all` adds a fresh chart installation, a
//!   denied rollback, the hold and a refused image.
//!
//! The last two read earlier commits, so they need a full clone. xtask builds each release once,
//! without optimization, and keeps it in `~/.cache/quorate/baselines`.
//!
//! To use built programs instead, name their directory in `QUORATE_PROGRAMS` for the checkout, or
//! in a variable such as `QUORATE_PROGRAMS_30add8e` for that commit.
//!
//! # Fixtures
//!
//! `cargo xtask fixtures RELEASE` builds one release, such as `0.6`, and regenerates its directory
//! in `e2e/fixtures`. Do not edit these files.
//!
//! - `data.tar.gz`, `state.txt` (since `c8fc396`): The data directories of three killed members
//!   that used each feature of the release, and what they reported.
//! - `backup.db`, `backup.txt` (since 0.1): A backup and its contents.
//! - `public-names.txt` (since 0.1): Commands, flags, variables, routes, metrics, RPCs, fields,
//!   chart values, headers, labels and annotations.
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

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::baseline::{
    Baseline, LATEST_RELEASE, PRERELEASE, RELEASE_0_1, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6,
};
use crate::cmd::{self, Programs};
use crate::kind::fresh_dir;
use crate::{suite, tools};

/// The program of an earlier release that the rolling upgrade runs.
pub const PREVIOUS_MEMBER: &str = "quorate-node";
/// The programs of an earlier release that the chart upgrade runs.
pub const PREVIOUS_PROGRAMS: [&str; 2] = ["quorate-node", "quorate-operator"];
const TOOLS_0_1: [&str; 4] = ["quorate-backup", "quorate-tx", "quorate-audit", "kubectl-quorate"];
const TOOLS_SINCE_0_3: [&str; 2] = ["quoratectl", "quorate-postgres"];

/// Each version that has fixtures, with the programs that record them.
const FIXTURES: [(&Baseline, &[&[&str]]); 6] = [
    (&PRERELEASE, &[&["quorate-node"]]),
    (&RELEASE_0_1, &[&PREVIOUS_PROGRAMS, &TOOLS_0_1]),
    (&RELEASE_0_3, &[&PREVIOUS_PROGRAMS, &TOOLS_0_1, &TOOLS_SINCE_0_3]),
    (&RELEASE_0_4, &[&PREVIOUS_PROGRAMS, &TOOLS_0_1, &TOOLS_SINCE_0_3]),
    (&RELEASE_0_5, &[&PREVIOUS_PROGRAMS, &TOOLS_0_1, &TOOLS_SINCE_0_3]),
    (&RELEASE_0_6, &[&PREVIOUS_PROGRAMS, &TOOLS_0_1, &TOOLS_SINCE_0_3]),
];

/// The member of the latest release.
pub fn previous_member() -> Result<PathBuf> {
    Ok(LATEST_RELEASE.programs(&[PREVIOUS_MEMBER])?.node())
}

pub fn rolling_upgrade(programs: &Programs, from: &Baseline) -> Result<()> {
    let mut names = vec![PREVIOUS_MEMBER];
    // Release 0.1 has no --restore-from flag, so its suite also needs quorate-backup.
    names.extend((from.name() == RELEASE_0_1.name()).then_some("quorate-backup"));
    let previous = from.programs(&names)?;
    let mut command = driver(programs, "upgrade", from.name(), programs)?;
    cmd::run(command.args(["--previous-version", from.version, "--previous"]).arg(previous.dir))
}

/// Checks the committed fixtures. This does not need git history.
pub fn check_fixtures(programs: &Programs) -> Result<()> {
    let mut names = driver(programs, "public-names", "current", programs)?;
    for (baseline, _) in FIXTURES {
        cmd::run(&mut stored_data(programs, baseline, programs)?)?;
        if is_release(baseline) {
            names.arg("--list").arg(names_file(baseline));
        }
    }
    cmd::run(names.arg("--source").arg(cmd::root()))?;
    println!("{} passed, 0 failed", FIXTURES.len());
    Ok(())
}

/// Regenerates the fixtures of the version that has this number or short commit.
pub fn record_fixtures(release: &str) -> Result<()> {
    let found = FIXTURES.into_iter().find(|(baseline, _)| [baseline.version, baseline.name()].contains(&release));
    let known = FIXTURES.map(|(baseline, _)| baseline.version).join(", ");
    let (baseline, names) = found.with_context(|| format!("unknown release {release:?}; choose one of {known}"))?;
    let current = cmd::build_programs(&suite::PROGRAMS)?;
    let previous = baseline.programs(&names.concat())?;
    cmd::run(stored_data(&current, baseline, &previous)?.args(["--record", "--etcd"]).arg(tools::etcd()?))?;
    if is_release(baseline) {
        let mut names = driver(&current, "public-names", baseline.name(), &previous)?;
        names.args(["--record", baseline.version, "--list"]).arg(names_file(baseline));
        cmd::run(names.arg("--source").arg(baseline.source()?))?;
    }
    Ok(())
}

fn is_release(baseline: &Baseline) -> bool {
    baseline.name() != PRERELEASE.name()
}

fn fixture_dir(baseline: &Baseline) -> PathBuf {
    cmd::root().join("e2e/fixtures").join(baseline.name())
}

fn names_file(baseline: &Baseline) -> PathBuf {
    fixture_dir(baseline).join("public-names.txt")
}

fn stored_data(current: &Programs, baseline: &Baseline, subject: &Programs) -> Result<Command> {
    let mut command = driver(current, "fixture", baseline.name(), subject)?;
    command.arg("--fixture").arg(fixture_dir(baseline));
    if is_release(baseline) {
        command.args(["--release", baseline.version]);
    } else {
        command.args(["--release", RELEASE_0_1.version, "--keys-only"]);
    }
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
