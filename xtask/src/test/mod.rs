//! `cargo xtask test`: selects the test parts, runs them in parallel lanes, and reports their results.
//!
//! Once the programs and tools are built, the parts with real processes run one at a time.
//! Meanwhile, the tests are compiled and the parts that only compute run at the lowest CPU
//! priority. Each part writes `target/reports/PART.log`, which is printed when the part ends. The
//! parts that only `--full` selects run last.

mod cargo;
mod parts;
mod passed;
mod prerequisites;

use std::fs::{self, File};
use std::process::Stdio;
use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Result, bail, ensure};
use clap::Args;

use crate::baseline::RELEASE_0_4;
use crate::compatibility::PREVIOUS_MEMBER;
use crate::tools::run::last_lines;
use crate::{cmd, kind, suite};
use parts::{Lane, Needs, PARTS, TestPart, TestRun, Tier};

#[derive(Args, Debug)]
pub struct TestArgs {
    /// Run only these parts
    parts: Vec<String>,
    /// Skip kind, upgrades, the Go and Python clients, most simulation seeds, and unchanged unit tests that have passed
    #[arg(long, conflicts_with = "full")]
    fast: bool,
    /// Also run the long suites, which take hours
    #[arg(long)]
    full: bool,
    /// Print the names of the selected parts instead of running them
    #[arg(long)]
    list: bool,
    /// Run the parts without setup or report, as a child of another test run
    #[arg(long, hide = true)]
    child: bool,
}

impl TestArgs {
    fn tier(&self) -> Tier {
        match (self.fast, self.full) {
            (true, _) => Tier::Fast,
            (_, true) => Tier::Full,
            _ => Tier::Default,
        }
    }

    fn selected(&self) -> Result<Vec<&'static TestPart>> {
        if let Some(unknown) = self.parts.iter().find(|name| PARTS.iter().all(|part| part.name != *name)) {
            let known: Vec<&str> = PARTS.iter().map(|part| part.name).collect();
            bail!("the test suite has no part named {unknown:?}; choose from {}", known.join(", "));
        }
        let is_selected = |part: &&TestPart| {
            if self.parts.is_empty() {
                part.tier <= self.tier()
            } else {
                self.parts.iter().any(|name| name == part.name)
            }
        };
        Ok(PARTS.iter().filter(is_selected).collect())
    }
}

struct PartResult {
    name: &'static str,
    seconds: u64,
    error: Option<String>,
}

struct TestReport {
    started: Instant,
    results: Mutex<Vec<PartResult>>,
}

impl TestReport {
    /// Runs a part and returns whether it passed.
    fn run(&self, name: &'static str, body: impl FnOnce() -> Result<()>) -> bool {
        let started = Instant::now();
        eprintln!("\n=== {name} (at {} s)", self.started.elapsed().as_secs());
        let error = body().err().map(|error| format!("{error:#}"));
        let (seconds, has_passed) = (started.elapsed().as_secs(), error.is_none());
        match &error {
            None => eprintln!("=== {name}: ok in {seconds} s"),
            Some(error) => eprintln!("=== {name}: FAILED after {seconds} s: {error}"),
        }
        self.results.lock().expect("no holder panics").push(PartResult { name, seconds, error });
        has_passed
    }

    fn finish(self) -> Result<()> {
        let results = self.results.into_inner().expect("no holder panics");
        // Repeat the errors here, because CI systems often keep only the end of a long log.
        let mut failed = Vec::new();
        for PartResult { name, error, .. } in &results {
            if let Some(error) = error {
                eprintln!("\n=== {name} failed: {error}");
                failed.push(*name);
            }
        }
        eprintln!();
        for PartResult { name, seconds, error } in &results {
            eprintln!("{name:<20} {seconds:>5} s  {}", if error.is_none() { "ok" } else { "FAILED" });
        }
        eprintln!("total time: {} s", self.started.elapsed().as_secs());
        println!("{} passed, {} failed", results.len() - failed.len(), failed.len());
        ensure!(failed.is_empty(), "failed: {}; `cargo xtask test PART` repeats one part", failed.join(", "));
        Ok(())
    }
}

pub fn test(args: &TestArgs) -> Result<()> {
    let selected = args.selected()?;
    if args.list {
        selected.iter().for_each(|part| println!("{}", part.name));
        return Ok(());
    }
    let run = TestRun::new(args.tier());
    if args.child {
        return selected.iter().try_for_each(|part| (part.run)(&run));
    }
    let mut needs: Vec<Needs> = selected.iter().flat_map(|part| part.needs).copied().collect();
    needs.sort();
    needs.dedup();
    prerequisites::check(&needs)?;
    let report = TestReport { started: Instant::now(), results: Mutex::default() };
    if report.run("setup", || set_up(&needs)) {
        let (exclusive, concurrent): (Vec<&TestPart>, Vec<&TestPart>) =
            selected.iter().partition(|part| part.lane == Lane::Exclusive);
        let in_order = if concurrent.len() > 1 {
            run_lanes(&report, &concurrent, args.tier());
            exclusive
        } else {
            selected
        };
        for part in in_order {
            report.run(part.name, || (part.run)(&run));
        }
    }
    if needs.contains(&Needs::Kind)
        && let Err(error) = kind::down()
    {
        eprintln!("[kind] not taken down (`cargo xtask down` tries again): {error:#}");
    }
    report.finish()
}

/// Builds the programs while the tools are installed. The tests themselves compile later, in parallel with the first suites.
fn set_up(needs: &[Needs]) -> Result<()> {
    let build = || {
        if needs.contains(&Needs::Build) {
            cmd::build_programs(&suite::PROGRAMS)?;
        }
        if needs.contains(&Needs::History) {
            RELEASE_0_4.programs(&[PREVIOUS_MEMBER])?;
        }
        anyhow::Ok(())
    };
    std::thread::scope(|scope| {
        let installed = scope.spawn(|| needs.iter().try_for_each(|need| need.install()));
        build().and(installed.join().expect("the thread that installs the tools does not panic"))
    })
}

fn run_lanes(report: &TestReport, parts: &[&TestPart], tier: Tier) {
    let run = |lane: Lane| {
        for part in parts.iter().filter(|part| part.lane == lane) {
            report.run(part.name, || run_with_log(part, tier));
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Lower the scheduling priority, which on Linux affects only the calling thread and its children. Ignore a failure, because
            // it only increases CPU contention.
            let _ = rustix::process::nice(19);
            run(Lane::Background);
        });
        run(Lane::Foreground);
    });
}

/// Runs a test part in a child process and prints its output at the end, so that the output of parallel parts does not interleave.
fn run_with_log(part: &TestPart, tier: Tier) -> Result<()> {
    let path = cmd::report_path(&format!("{}.log", part.name))?;
    eprintln!("output: {}", path.display());
    let log = File::create(&path)?;
    let mut child = cmd::xtask();
    child.args(["test", "--child", part.name]).args((tier == Tier::Fast).then_some("--fast"));
    let status = child.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).status()?;
    let output = String::from_utf8_lossy(&fs::read(&path)?).into_owned();
    eprint!("\n=== output of {}\n{output}", part.name);
    ensure!(status.success(), "{} ends with:\n{}", path.display(), last_lines(&without_backtraces(&output), ""));
    Ok(())
}

/// Removes stack backtraces, which would otherwise fill the last lines of a failed part's output.
fn without_backtraces(output: &str) -> String {
    let is_frame = |line: &str| {
        let is_numbered = line.trim_start().split_once(": ").is_some_and(|(number, _)| number.parse::<u32>().is_ok());
        line.starts_with("  ") && (is_numbered || line.trim_start().starts_with("at "))
    };
    let mut is_in_backtrace = false;
    let mut lines: Vec<&str> = output.lines().collect();
    lines.retain(|line| {
        is_in_backtrace = line.eq_ignore_ascii_case("stack backtrace:") || (is_in_backtrace && is_frame(line));
        !is_in_backtrace
    });
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(parts: &[&str], fast: bool, full: bool) -> Result<Vec<&'static str>> {
        let args =
            TestArgs { parts: parts.iter().map(|&name| name.into()).collect(), fast, full, list: false, child: false };
        Ok(args.selected()?.iter().map(|part| part.name).collect())
    }

    #[test]
    fn each_test_tier_includes_the_parts_of_the_smaller_tiers() {
        let [fast, default, full] =
            [(true, false), (false, false), (false, true)].map(|(a, b)| names(&[], a, b).unwrap());
        assert!(fast.iter().all(|name| default.contains(name)) && !fast.contains(&"kubernetes"));
        assert!(["kubernetes", "upgrade"].iter().all(|name| default.contains(name)) && !default.contains(&"chaos"));
        assert_eq!(full.len(), PARTS.len());
    }

    #[test]
    fn only_the_named_test_parts_run_and_unknown_names_are_refused() {
        assert_eq!(names(&["chaos", "format"], false, false).unwrap(), ["format", "chaos"]);
        let error = names(&["chaoss"], false, true).unwrap_err().to_string();
        assert!(error.contains("\"chaoss\"") && error.contains("chaos,"), "{error}");
    }

    #[test]
    fn backtraces_are_removed_but_errors_and_their_numbered_causes_are_kept() {
        let backtrace = "Stack backtrace:\n   0: <unknown>\n             at ./main.c:58:16\n  10: main\n";
        let (first, second) = ("Error: a scenario failed\nCaused by:\n    0: a timeout\n", "Error: the part failed");
        assert_eq!(without_backtraces(&format!("{first}{backtrace}{second}\n{backtrace}")), format!("{first}{second}"));
    }

    #[test]
    fn the_manual_describes_every_part_of_the_test_suite() {
        let page = std::fs::read_to_string(crate::cmd::root().join("docs/internals/testing.md")).unwrap();
        for part in PARTS {
            assert!(page.contains(&format!("| `{}` |", part.name)), "docs/internals/testing.md lacks {}", part.name);
        }
    }
}
