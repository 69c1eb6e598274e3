//! Small commands: formatting, lints, generated files, the plugin and the simulator.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::Value;

use crate::build::BuildProfile;
use crate::{cmd, console, tools};

const CARGO_DENY_VERSION: &str = "0.22.3";

pub fn check_format() -> Result<()> {
    cmd::run(cmd::cargo().args(["fmt", "--all", "--check"]))
}

/// Fails on any warning for these targets of the test build, which is compiled through Clippy. Cargo replays the cached
/// warnings of crates that are up to date.
pub fn lints(subcommand: &str, targets: &[&str]) -> Result<()> {
    let mut build = BuildProfile::Test.cargo(subcommand)?;
    build.args(targets).arg("--message-format=json").stderr(Stdio::inherit());
    let output = build.output().context("cannot start Cargo")?;
    let warnings = diagnostics(&String::from_utf8_lossy(&output.stdout));
    warnings.iter().for_each(|warning| eprint!("{warning}"));
    ensure!(output.status.success(), "the build failed");
    ensure!(warnings.is_empty(), "the compiler or Clippy reported {} warnings", warnings.len());
    Ok(())
}

/// The distinct compiler messages in Cargo's JSON output.
fn diagnostics(messages: &str) -> std::collections::BTreeSet<String> {
    let rendered = |line| {
        let message: Value = serde_json::from_str(line).ok()?;
        message["message"]["rendered"].as_str().map(str::to_owned)
    };
    messages.lines().filter_map(rendered).collect()
}

/// Checks the licenses, versions and sources of the dependencies. The test workflow also checks advisories, which needs
/// the network.
pub fn check_dependencies() -> Result<()> {
    let program = tools::found("cargo-deny").map_or_else(|| tools::cargo_tool("cargo-deny", CARGO_DENY_VERSION), Ok)?;
    let mut deny = Command::new(program);
    cmd::run(deny.args(["--locked", "--all-features", "check", "licenses", "bans", "sources"]).current_dir(cmd::root()))
}

pub fn verify() -> Result<()> {
    check_format()?;
    cmd::run(cmd::cargo().args(["clippy", "--workspace", "--all-targets", "--locked", "--", "-D", "warnings"]))?;
    console::lint()
}

pub fn fix() -> Result<()> {
    cmd::run(cmd::cargo().args([
        "clippy",
        "--workspace",
        "--all-targets",
        "--fix",
        "--allow-dirty",
        "--allow-staged",
    ]))?;
    cmd::run(cmd::cargo().args(["fmt", "--all"]))?;
    console::format()
}

/// Runs the tests that check that generated files are up to date, with `UPDATE=1` so that the tests rewrite those
/// files.
pub fn generate() -> Result<()> {
    let update = |targets: &[&str], filters: &[&str]| {
        cmd::run(BuildProfile::Test.cargo("test")?.args(targets).arg("--").args(filters).env("UPDATE", "1"))
    };
    // Generate the protobuf code first and separately, because the other crates compile only if that code is up to
    // date.
    update(&["--test", "generated"], &[])?;
    // A test program with a harness of its own accepts only one filter.
    ["crd::", "chart::", "objects::", "network::", "reference"]
        .iter()
        .try_for_each(|filter| update(&["--tests"], &[filter]))
}

pub fn sim(args: &[String]) -> Result<()> {
    cmd::run(Command::new(BuildProfile::Optimized.build(&["quorate-sim"], &[])?.sim()).args(args))
}

#[derive(Args, Debug)]
pub struct PluginArgs {
    /// Copy the plugin into this directory, which should be in PATH
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
}

pub fn plugin(args: &PluginArgs) -> Result<()> {
    let built = cmd::release_programs(&["kubectl-quorate"])?.plugin();
    let Some(dir) = &args.to else {
        println!("{}", built.display());
        return Ok(());
    };
    let path = dir.join("kubectl-quorate");
    std::fs::create_dir_all(dir).with_context(|| format!("--to {}: cannot make it", dir.display()))?;
    std::fs::copy(&built, &path).with_context(|| format!("--to {}: cannot write there", dir.display()))?;
    println!("{}", path.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_reported_for_a_library_and_its_tests_is_counted_once() {
        let warning = r#"{"reason":"compiler-message","message":{"rendered":"warning: unused"}}"#;
        let artifact = r#"{"reason":"compiler-artifact","fresh":true}"#;
        assert_eq!(Vec::from_iter(diagnostics(&[warning, artifact, warning].join("\n"))), ["warning: unused"]);
        assert!(diagnostics(artifact).is_empty());
    }
}
