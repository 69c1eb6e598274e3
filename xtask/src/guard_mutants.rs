//! Runs cargo-mutants over the code that guards access, data and availability. `.cargo/mutants.toml` lists the files.
//!
//! Each group of mutants has a few tests without servers that must detect them. A mutant that makes a test hang counts
//! as detected if it does so again with a longer time limit. The part fails if a mutant survives, and leaves each
//! mutant's diff and log in `target/reports/mutants-GROUP`.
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
/// The exit codes of cargo-mutants after a complete run: 0 if all mutants were caught, 2 if some survived, and 3 if
/// some made a test hang.
const COMPLETE: [i32; 3] = [0, 2, 3];
/// Repeats the mutants that were not caught. The first time limit is a multiple of the unmutated tests' duration, and
/// passing tests also exceed it if the machine is busy, or if another build has locked the target directory.
const REPEAT_WITH_LONGER_TIMEOUT: [&str; 2] = ["--iterate", "--timeout=120"];

/// Mutants of one package, and the tests that must detect them.
struct MutantGroup {
    name: &'static str,
    package: &'static str,
    /// A regular expression for the names of the mutants, which contain the file and the function. cargo-mutants does
    /// not apply it to mutants that delete a field of a struct expression, so a package cannot be split between groups.
    mutants: &'static str,
    programs: &'static [&'static str],
    /// Only tests whose names contain one of these run. An empty list selects all tests.
    tests: &'static [&'static str],
}

const fn whole(name: &'static str, package: &'static str, programs: &'static [&'static str]) -> MutantGroup {
    MutantGroup { name, package, mutants: ".", programs, tests: &[] }
}

const GROUPS: [MutantGroup; 6] = [
    whole("permissions", "quorate-state", &["--test=permissions"]),
    whole("backup", "quorate-backup", &["--test=directory"]),
    whole("archive", "quorate-archive", &["--test=retention"]),
    whole("repository", "quorate-repository", &["--lib"]),
    MutantGroup {
        tests: &["grants::", "script::edits::", "scripts::"],
        ..whole("plan", "quorate-plan", &["--test=integration"])
    },
    MutantGroup {
        name: "successor",
        package: "quorate-member",
        mutants: r"::(successors|yield_if_slow|note_stepped_down|responding)\b",
        programs: &["--lib", "--test=integration"],
        tests: &["slowness::"],
    },
];

pub fn run() -> Result<()> {
    let program = tools::cargo_tool("cargo-mutants", VERSION)?;
    let mut survivors = String::new();
    for group in &GROUPS {
        survivors += &survivors_in(&program, group)?;
    }
    ensure!(
        survivors.is_empty(),
        "these mutants survived; add a test, or exclude an equivalent mutant in .cargo/mutants.toml:\n{survivors}"
    );
    Ok(())
}

/// Tests one group. Returns one line for each survivor.
fn survivors_in(program: &Path, group: &MutantGroup) -> Result<String> {
    let name = group.name;
    let report = cmd::report_path(&format!("mutants-{name}"))?;
    let read = |file: &str| {
        let path = report.join("mutants.out").join(file);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    };
    test_mutants(program, group, &report, &[])?;
    ensure!(
        !read("missed.txt")?.is_empty() || !read("caught.txt")?.is_empty(),
        "no mutant of {name} was tested: update the paths in .cargo/mutants.toml"
    );
    if !read("timeout.txt")?.is_empty() {
        test_mutants(program, group, &report, &REPEAT_WITH_LONGER_TIMEOUT)?;
    }
    read("missed.txt")
}

/// Runs cargo-mutants in a temporary copy of the tree, and leaves the results in the directory `report`.
fn test_mutants(program: &Path, group: &MutantGroup, report: &Path, flags: &[&str]) -> Result<()> {
    let MutantGroup { name, package, mutants, programs, tests } = *group;
    let mut command = Command::new(program);
    for (name, value) in cmd::cargo().get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    // The target directory is shared with other builds, so the mutated artifacts must be kept separate. Cargo caches
    // workspace crates separately for each compiler wrapper, so set a harmless wrapper that no other build uses.
    // Parallel jobs are disabled, because they would overwrite each other's artifacts.
    command.env("RUSTC_WORKSPACE_WRAPPER", "nice").env_remove("CARGO_MUTANTS_JOBS").current_dir(cmd::root());
    command.args(["mutants", "--package", package, "--re", mutants, "--output"]).arg(report).args(flags);
    command.args(programs.iter().map(|program| format!("--cargo-arg={program}")));
    // The first separator ends the arguments of cargo-mutants, and the second those of `cargo test`.
    command.args(["--", "--"]).args(tests);
    let status = command.status().with_context(|| format!("cannot start {}", program.display()))?;
    ensure!(
        status.code().is_some_and(|code| COMPLETE.contains(&code)),
        "cargo-mutants ended with {status} for {name}: see {}",
        report.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// cargo-mutants silently ignores a pattern that matches no file.
    #[test]
    fn the_mutants_configuration_names_only_existing_files() {
        let config = fs::read_to_string(cmd::root().join(".cargo/mutants.toml")).unwrap();
        let files: Vec<_> = config.split('"').filter(|text| text.ends_with(".rs")).collect();
        assert!(files.len() >= GROUPS.len(), "{files:?}");
        for file in files {
            let path = cmd::root().join(file.trim_end_matches("/*.rs"));
            assert!(path.exists(), "{file} does not exist: update .cargo/mutants.toml");
        }
    }
}
