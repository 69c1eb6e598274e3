//! Runs cargo-mutants over the permission checks and backup retention. `.cargo/mutants.toml` selects the mutants.
//!
//! Each package has one test program without servers that must detect its mutants. A mutant that
//! makes a test hang counts as detected. The part fails if a mutant survives, and leaves each
//! mutant's diff and log in `target/reports/mutants-PACKAGE`.
//!
//! cargo-mutants replaces operators, match guards and whole function bodies, but it does not delete
//! a single call. When you add a check, also add a case that only this check refuses. Token
//! signatures, password hashing and the calls of the checks in `node/src` are not mutated.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{cmd, tools};

const VERSION: &str = "27.1.0";
/// The exit codes of cargo-mutants after a complete run: 0 if all mutants were caught, 2 if some survived, and 3 if some made a test
/// hang.
const COMPLETE: [i32; 3] = [0, 2, 3];

/// Each package, and the test program that must detect its mutants. None of these programs starts a server.
const TARGETS: [(&str, &str); 4] = [
    ("quorate-state", "--test=permissions"),
    ("quorate-backup", "--test=directory"),
    ("quorate-archive", "--test=retention"),
    ("quorate-repository", "--lib"),
];

pub fn run() -> Result<()> {
    let program = tools::cargo_tool("cargo-mutants", VERSION)?;
    let mut survivors = String::new();
    for (package, target) in TARGETS {
        survivors += &survivors_in(&program, package, target)?;
    }
    ensure!(
        survivors.is_empty(),
        "these mutants survived; add a test, or exclude an equivalent mutant in .cargo/mutants.toml:\n{survivors}"
    );
    Ok(())
}

/// Mutates one package in a temporary copy of the tree. Returns one line for each survivor.
fn survivors_in(program: &Path, package: &str, target: &str) -> Result<String> {
    let report = cmd::report_path(&format!("mutants-{package}"))?;
    let mut command = Command::new(program);
    for (name, value) in cmd::cargo().get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    // The target directory is shared with other builds, so the mutated artifacts must be kept separate. Cargo caches workspace crates
    // separately for each compiler wrapper, so set a harmless wrapper that no other build uses. Parallel jobs are disabled, because
    // they would overwrite each other's artifacts.
    command.env("RUSTC_WORKSPACE_WRAPPER", "nice").env_remove("CARGO_MUTANTS_JOBS").current_dir(cmd::root());
    command.args(["mutants", "--package", package, &format!("--cargo-arg={target}"), "--output"]).arg(&report);
    let status = command.status().with_context(|| format!("cannot start {}", program.display()))?;
    ensure!(
        status.code().is_some_and(|code| COMPLETE.contains(&code)),
        "cargo-mutants ended with {status} for {package}: see {}",
        report.display()
    );
    let read = |name: &str| {
        let path = report.join("mutants.out").join(name);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    };
    let survivors = read("missed.txt")?;
    ensure!(
        !survivors.is_empty() || !read("caught.txt")?.is_empty(),
        "no mutant of {package} was tested: update the paths in .cargo/mutants.toml"
    );
    Ok(survivors)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// cargo-mutants silently ignores a pattern that matches no file.
    #[test]
    fn the_mutants_configuration_names_only_existing_files() {
        let config = fs::read_to_string(cmd::root().join(".cargo/mutants.toml")).unwrap();
        let files: Vec<_> = config.split('"').filter(|text| text.ends_with(".rs")).collect();
        assert!(files.len() >= TARGETS.len(), "{files:?}");
        for file in files {
            assert!(cmd::root().join(file).is_file(), "{file} does not exist: update .cargo/mutants.toml");
        }
    }
}
