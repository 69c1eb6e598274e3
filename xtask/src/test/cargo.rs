//! Runs Cargo's test programs concurrently. Cargo runs one at a time, which leaves the processors idle while a test waits.

use std::cmp::Reverse;
use std::io::{Read, Seek};
use std::process::{Command, Stdio};
use std::time::{Instant, SystemTime};

use anyhow::{Context, Result, ensure};

use super::passed;
use crate::build::{BuildProfile, CargoExecutable};
use crate::cmd;

/// Packages whose tests do no I/O and therefore pass at any speed.
const PURE_PACKAGES: [&str; 12] = [
    "quorate-plan",
    "quorate-sim",
    "quorate-spec",
    "quorate-log",
    "quorate-raft",
    "quorate-state",
    "quorate-patterns",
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
/// The time limit of one test program, which is reached only if a test hangs. The output then names the tests that were still running.
const PROGRAM_LIMIT: &str = "40m";

/// The tests of the pure crates, and the examples in all documentation comments.
pub fn unit_tests(skips_unchanged: bool) -> Result<()> {
    let mut programs = test_programs()?;
    programs.retain(|program| PURE_PACKAGES.contains(&program.package.as_str()));
    if skips_unchanged {
        let total = programs.len();
        programs.retain(|program| program.package == API_PACKAGE || !passed::is_current(program));
        println!("skipping {} test programs that are unchanged since they passed", total - programs.len());
    }
    programs.sort_by_key(|program| PURE_PACKAGES.iter().position(|package| *package == program.package));
    std::thread::scope(|scope| {
        let examples = scope.spawn(|| cmd::run(BuildProfile::Test.cargo("test")?.args(["--doc", "--quiet"])));
        run_all(programs, |_| cmd::processors()).and(examples.join().expect("running Cargo does not panic"))
    })
}

/// The tests of all other packages. They start servers and spend most of their time waiting for them.
pub fn integration_tests() -> Result<()> {
    let mut programs = test_programs()?;
    programs.retain(|program| !PURE_PACKAGES.contains(&program.package.as_str()));
    programs.sort_by_key(|program| Reverse((program.target == "integration", program.package == MEMBER_PACKAGE)));
    run_all(programs, |program| cmd::processors() * if program.package == MEMBER_PACKAGE { 2 } else { 1 })
}

fn test_programs() -> Result<Vec<CargoExecutable>> {
    let mut build = BuildProfile::Test.cargo("test")?;
    build.args(["--no-run", "--quiet", "--message-format=json-render-diagnostics"]).stderr(Stdio::inherit());
    let messages = cmd::output(&mut build)?;
    Ok(messages.lines().filter_map(CargoExecutable::parse).filter(|program| program.is_test).collect())
}

fn run_all(programs: Vec<CargoExecutable>, threads: impl Fn(&CargoExecutable) -> usize + Sync) -> Result<()> {
    ensure!(!programs.is_empty(), "Cargo reported no test program");
    let results = cmd::in_parallel(CONCURRENT_PROGRAMS, programs, |program| {
        let name = format!("{} ({})", program.package, program.target);
        let (started, started_at) = (Instant::now(), SystemTime::now());
        let (has_passed, output) = run(&program, threads(&program)).with_context(|| format!("cannot run {name}"))?;
        passed::record(&program, started_at, has_passed)
            .with_context(|| format!("cannot record the result of {name}"))?;
        println!("--- {name}, {} s{output}", started.elapsed().as_secs());
        Ok((!has_passed).then_some(name))
    })?;
    let failed: Vec<String> = results.into_iter().flatten().collect();
    ensure!(failed.is_empty(), "tests failed in {}", failed.join(", "));
    Ok(())
}

/// Returns whether the program passed, and its output.
fn run(program: &CargoExecutable, threads: usize) -> Result<(bool, String)> {
    // Capture the output in a file, because a pipe would stay open if a failed test left a server running.
    let mut log = tempfile::tempfile()?;
    let mut command = Command::new("timeout");
    command.args(["--verbose", "--foreground", PROGRAM_LIMIT]).arg(&program.path);
    command.current_dir(&program.dir).env("CARGO_MANIFEST_DIR", &program.dir);
    if std::env::var_os("RUST_TEST_THREADS").is_none() {
        command.env("RUST_TEST_THREADS", threads.to_string());
    }
    let status = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?).status()?;
    let mut output = Vec::new();
    log.rewind()?;
    log.read_to_end(&mut output)?;
    Ok((status.success(), String::from_utf8_lossy(&output).into_owned()))
}
