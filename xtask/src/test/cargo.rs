//! Runs Cargo's test programs concurrently. Cargo runs one at a time, which leaves the processors idle while a test
//! waits.
//!
//! A test that needs more than the toolchain, or a long time, is marked `#[ignore]`. Its reason names the part that
//! runs it, as in ``#[ignore = "needs etcdctl: `cargo xtask test tools`"]``.

use std::cmp::Reverse;
use std::io::{Read, Seek};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Instant, SystemTime};

use anyhow::{Context, Result, ensure};

use super::parts::RUNS_IGNORED;
use super::passed;
use super::report::LEFT_OUT;
use crate::build::{BuildProfile, CargoExecutable, Programs};
use crate::cmd;

/// Packages whose tests do no I/O and therefore pass at any speed.
const PURE_PACKAGES: [&str; 12] = [
    "quorate-plan",
    "quorate-sim",
    "quorate-spec",
    "quorate-log",
    "quorate-raft",
    "quorate-state",
    "quorate-commit",
    "quorate-member",
    "quorate-register",
    "quorate-checker",
    "quorate-fuzz",
    "quorate-api",
];
/// The package with the most tests that start members. Its run time determines how long the integration tests take.
const MEMBER_PACKAGE: &str = "quorate-node";
/// The only pure package whose tests read files outside its directory: the CRDs, the chart and the manual.
const API_PACKAGE: &str = "quorate-api";
const CONCURRENT_PROGRAMS: usize = 3;
/// The time limit of one test program, which is reached only if a test hangs. The output then names the tests that were
/// still running.
const PROGRAM_LIMIT: &str = "40m";
/// The same for ignored tests, some of which take half an hour.
const IGNORED_LIMIT: &str = "3h";

/// The tests of the pure crates.
pub fn unit_tests(skips_unchanged: bool) -> Result<()> {
    let mut programs = test_programs()?;
    programs.retain(|program| PURE_PACKAGES.contains(&program.package.as_str()));
    if skips_unchanged {
        let total = programs.len();
        programs.retain(|program| program.package == API_PACKAGE || !passed::is_current(program));
        if total > programs.len() {
            println!("{LEFT_OUT}{} test programs are unchanged since they passed", total - programs.len());
        }
    }
    programs.sort_by_key(|program| PURE_PACKAGES.iter().position(|package| *package == program.package));
    run_all(programs.into_iter().map(|program| TestJob::new(program, PROGRAM_LIMIT)).collect())
}

/// The tests of all other packages. They start servers and spend most of their time waiting for them.
pub fn integration_tests(built: &Programs) -> Result<()> {
    let mut programs = test_programs()?;
    programs.iter().try_for_each(|program| ignored_in(program).map(drop))?;
    programs.retain(|program| !PURE_PACKAGES.contains(&program.package.as_str()));
    run_all(programs.into_iter().map(|program| TestJob::with_servers(program, PROGRAM_LIMIT, built)).collect())
}

/// The ignored tests whose reason names `part`.
pub fn ignored_tests(part: &str, built: &Programs, variables: &[(&str, &Path)]) -> Result<()> {
    let mut jobs = Vec::new();
    for program in test_programs()? {
        let mut tests = ignored_in(&program)?;
        tests.retain(|(_, owner)| *owner == part);
        if !tests.is_empty() {
            let mut job = TestJob::with_servers(program, IGNORED_LIMIT, built);
            job.command.args(["--ignored", "--exact", "--show-output"]).args(tests.iter().map(|(name, _)| name));
            job.command.envs(variables.iter().copied());
            jobs.push(TestJob { is_complete: false, ..job });
        }
    }
    run_all(jobs)
}

/// Builds all programs and tests in one Cargo run, which keeps every processor busy.
pub fn build_tests() -> Result<()> {
    cmd::run(BuildProfile::Test.cargo("build")?.arg("--all-targets"))
}

fn test_programs() -> Result<Vec<CargoExecutable>> {
    let mut build = BuildProfile::Test.cargo("test")?;
    build.args(["--no-run", "--quiet", "--message-format=json-render-diagnostics"]).stderr(Stdio::inherit());
    let messages = cmd::output(&mut build)?;
    let mut programs: Vec<_> =
        messages.lines().filter_map(CargoExecutable::parse).filter(|program| program.is_test).collect();
    programs.sort_by_key(|program| Reverse((program.target == "integration", program.package == MEMBER_PACKAGE)));
    Ok(programs)
}

/// Returns each ignored test of a program, with the part that runs it.
fn ignored_in(program: &CargoExecutable) -> Result<Vec<(String, &'static str)>> {
    let listed = cmd::output(Command::new(&program.path).args(["--list", "--ignored"]))?;
    let names: Vec<&str> = listed.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    // The list has no reasons. The harness prints a reason only when it skips the test.
    let skipped = cmd::output(Command::new(&program.path).arg("--exact").args(&names))?;
    names.into_iter().map(|name| Ok((name.to_owned(), owner_of(name, &skipped)?))).collect()
}

fn owner_of(test: &str, output: &str) -> Result<&'static str> {
    let reason = output.lines().find_map(|line| line.strip_prefix(&format!("test {test} ... ignored")));
    let is_named = |name: &&str| reason.is_some_and(|reason| reason.contains(&format!("`cargo xtask test {name}`")));
    RUNS_IGNORED.into_iter().find(is_named).with_context(|| {
        format!("no part runs the ignored test {test}: add `cargo xtask test PART` to the reason in its #[ignore], with one of {RUNS_IGNORED:?}")
    })
}

/// One run of a test program.
struct TestJob {
    program: CargoExecutable,
    command: Command,
    threads: usize,
    /// Whether the run selects all tests that are not ignored.
    is_complete: bool,
}

impl TestJob {
    fn new(program: CargoExecutable, limit: &str) -> TestJob {
        let mut command = Command::new("timeout");
        command.args(["--verbose", "--foreground", limit]).arg(&program.path);
        command.current_dir(&program.dir).env("CARGO_MANIFEST_DIR", &program.dir);
        TestJob { program, command, threads: cmd::processors(), is_complete: true }
    }

    fn with_servers(program: CargoExecutable, limit: &str, built: &Programs) -> TestJob {
        let mut job = TestJob::new(program, limit);
        // Without this variable, the tests would ask Cargo to build the programs.
        job.command.env("QUORATE_PROGRAMS", &built.dir);
        job.threads *= if job.program.package == MEMBER_PACKAGE { 2 } else { 1 };
        job
    }

    /// Returns whether the program passed, and its output.
    fn run(&mut self) -> Result<(bool, String)> {
        // Capture the output in a file, because a pipe would stay open if a failed test left a server running.
        let (mut log, started) = (tempfile::tempfile()?, SystemTime::now());
        if std::env::var_os("RUST_TEST_THREADS").is_none() {
            self.command.env("RUST_TEST_THREADS", self.threads.to_string());
        }
        let status = self.command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?).status()?;
        if self.is_complete {
            passed::record(&self.program, started, status.success()).context("cannot record its result")?;
        }
        let mut output = Vec::new();
        log.rewind()?;
        log.read_to_end(&mut output)?;
        Ok((status.success(), String::from_utf8_lossy(&output).into_owned()))
    }
}

fn run_all(jobs: Vec<TestJob>) -> Result<()> {
    ensure!(!jobs.is_empty(), "no test program has a test for this part");
    let results = cmd::in_parallel(CONCURRENT_PROGRAMS, jobs, |mut job| {
        let (name, started) = (format!("{} ({})", job.program.package, job.program.target), Instant::now());
        let (has_passed, output) = job.run().with_context(|| format!("cannot run {name}"))?;
        println!("--- {name}, {} s{output}", started.elapsed().as_secs());
        Ok((!has_passed).then_some(name))
    })?;
    let failed: Vec<String> = results.into_iter().flatten().collect();
    ensure!(failed.is_empty(), "tests failed in {}", failed.join(", "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_test_must_name_the_part_that_runs_it() {
        let output = "test a::b ... ignored, needs etcd: `cargo xtask test tools`\ntest a ... ignored\n\
                      test c ... ignored, `cargo xtask test clients`\n";
        assert_eq!(owner_of("a::b", output).unwrap(), "tools");
        for test in ["a", "c"] {
            assert!(owner_of(test, output).unwrap_err().to_string().contains(&format!("test {test}: add")));
        }
    }
}
