//! `cargo xtask test`: selects the test parts, runs those whose prerequisites exist, and reports their results.
//!
//! Once the programs and tools are built, the parts run in [lanes](Lane). Each part is a child process that writes
//! `target/reports/PART.log`.

mod cargo;
mod inputs;
mod parts;
mod passed;
mod prerequisites;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;

use crate::baseline::LATEST_RELEASE;
use crate::compatibility::PREVIOUS_MEMBER;
use crate::kind::KindSlot;
use crate::tools::host;
use crate::tools::run::last_lines;
use crate::{cmd, kind, suite};
use inputs::InputSnapshot;
use parts::{Lane, PARTS, TestPart, TestRun, Tier};
use prerequisites::Needs;
use report::TestReport;

/// Gives the background lane a third of the CPU time of other processes. At the lowest priority, it would stall on a
/// busy machine.
const BACKGROUND_NICENESS: i32 = 5;

#[derive(Args, Default, Debug)]
pub struct TestArgs {
    /// Run only these parts
    parts: Vec<String>,
    /// Skip most simulation seeds
    #[arg(long, conflicts_with_all = ["system", "full"])]
    fast: bool,
    /// Run the second tier instead: kind, the upgrade, the Go and Python clients, the browser, and tests with
    /// third-party servers
    #[arg(long, conflicts_with = "full")]
    system: bool,
    /// Run both tiers and the long suites, which take hours. Parts that have passed with the same inputs are skipped
    #[arg(long)]
    full: bool,
    /// With --full: skip no part
    #[arg(long, requires = "full")]
    fresh: bool,
    /// Print the names of the selected parts instead of running them
    #[arg(long)]
    list: bool,
    /// Run the parts without setup or report, as a child of another test run
    #[arg(long, hide = true)]
    child: bool,
    /// With --child: skip the deterministic tests that have passed since their last change
    #[arg(long, hide = true)]
    skip_unchanged: bool,
}

impl TestArgs {
    fn selected(&self) -> Result<Vec<&'static TestPart>> {
        if let Some(unknown) = self.parts.iter().find(|name| PARTS.iter().all(|part| part.name != *name)) {
            let known: Vec<&str> = PARTS.iter().map(|part| part.name).collect();
            bail!("the test suite has no part named {unknown:?}; choose from {}", known.join(", "));
        }
        let is_selected = |part: &&TestPart| {
            if self.parts.is_empty() {
                self.full || part.tier == if self.system { Tier::System } else { Tier::Default }
            } else {
                self.parts.iter().any(|name| name == part.name)
            }
        };
        Ok(PARTS.iter().filter(is_selected).collect())
    }

    /// Lists the parts of the other tiers, with the command that runs them.
    fn unselected(&self) -> Vec<String> {
        if self.full || !self.parts.is_empty() {
            return Vec::new();
        }
        let other = if self.system { (Tier::Default, "") } else { (Tier::System, " --system") };
        let line = |(tier, flag): (Tier, &str)| {
            let names: Vec<&str> = PARTS.iter().filter(|part| part.tier == tier).map(|part| part.name).collect();
            format!("`cargo xtask test{flag}` runs {}", names.join(", "))
        };
        [other, (Tier::Full, " --full")].map(line).into()
    }

    /// Whether the user asked for specific parts or for a complete result. A missing prerequisite then fails the run,
    /// and unchanged tests run again.
    fn is_strict(&self) -> bool {
        self.full || !self.parts.is_empty() || host::has_consent() || std::env::var_os("CI").is_some()
    }
}

pub fn test(args: &TestArgs) -> Result<()> {
    let mut parts = args.selected()?;
    if args.list {
        parts.iter().for_each(|part| println!("{}", part.name));
        return Ok(());
    }
    if args.child {
        let run = |part| TestRun { part, is_fast: args.fast, skips_unchanged: args.skip_unchanged };
        return parts.iter().try_for_each(|part| (part.run)(&run(part.name)));
    }
    // A run with `--fast` checks less, so it must not count as a pass. The first tier alone must not call the other
    // toolchains.
    let is_recorded = !args.fast && parts.iter().any(|part| part.tier != Tier::Default);
    let inputs = if is_recorded { InputSnapshot::take()? } else { None };
    let skips_unchanged = args.fast || !args.is_strict();
    let child_flags = [(args.fast, "--fast"), (skips_unchanged, "--skip-unchanged")];
    let child_flags = child_flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
    let session = TestSession { report: TestReport::start(), child_flags, inputs };
    if args.full && args.parts.is_empty() && !args.fresh {
        parts.retain(|part| !session.skips_unchanged(part));
    }
    let missing = prerequisites::missing(&needs_of(&parts));
    session.leave_out(&mut parts, &missing);
    let (needs, mut failed, is_empty) = (needs_of(&parts), BTreeMap::new(), parts.is_empty());
    if !is_empty && session.report.run("setup", |_| set_up(&parts, &mut failed)) {
        session.leave_out(&mut parts, &failed);
        session.run_all(&parts);
    }
    if needs.contains(&Needs::Kind) {
        kind::down_or_warn(KindSlot::Test);
    }
    // A run must not pass if it could test nothing, or if an installation has failed.
    let is_strict = args.is_strict() || is_empty || missing.contains_key(&Needs::Build) || !failed.is_empty();
    session.report.finish(&args.unselected(), is_strict)
}

fn needs_of(parts: &[&TestPart]) -> Vec<Needs> {
    BTreeSet::from_iter(parts.iter().flat_map(|part| part.needs).copied()).into_iter().collect()
}

/// Builds the workspace while the tools are installed. A prerequisite that cannot be installed is added to `failed`.
fn set_up(parts: &[&TestPart], failed: &mut BTreeMap<Needs, String>) -> Result<()> {
    let needs = needs_of(parts);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            failed.extend(needs.iter().filter_map(|need| Some((*need, format!("{:#}", need.install().err()?)))));
        });
        if needs.contains(&Needs::Tests) {
            cargo::build_tests()?;
        } else if needs.contains(&Needs::Build) {
            cmd::build_programs(&suite::PROGRAMS)?;
        }
        if parts.iter().any(|part| part.name == "upgrade") {
            LATEST_RELEASE.programs(&[PREVIOUS_MEMBER])?;
        }
        Ok(())
    })
}

struct TestSession {
    report: TestReport,
    child_flags: Vec<&'static str>,
    /// The inputs from before the build, or `None` if passes are not recorded.
    inputs: Option<InputSnapshot>,
}

impl TestSession {
    fn fingerprint(&self, part: &TestPart) -> Option<String> {
        self.inputs.as_ref()?.fingerprint(part.inputs).ok()
    }

    fn skips_unchanged(&self, part: &TestPart) -> bool {
        let is_unchanged =
            self.fingerprint(part).is_some_and(|fingerprint| inputs::has_passed(part.name, &fingerprint));
        if is_unchanged {
            self.report.note_unchanged(part.name);
        }
        is_unchanged
    }

    /// Removes the parts that need a missing prerequisite.
    fn leave_out(&self, parts: &mut Vec<&TestPart>, missing: &BTreeMap<Needs, String>) {
        parts.retain(|part| {
            let reasons = BTreeSet::from_iter(part.needs.iter().filter_map(|need| Some(missing.get(need)?.as_str())));
            let why = Vec::from_iter(reasons).join("; ");
            let is_runnable = why.is_empty();
            if !is_runnable {
                eprintln!("=== {}: left out: {why}", part.name);
                self.report.note_unavailable(part.name, why);
            }
            is_runnable
        });
    }

    fn run_all(&self, parts: &[&TestPart]) {
        let concurrent = parts.iter().filter(|part| part.lane != Lane::Exclusive).count();
        let run = |lane: Lane| {
            let is_alone = lane == Lane::Exclusive || concurrent == 1;
            parts.iter().filter(|part| part.lane == lane).for_each(|part| self.run(part, is_alone));
        };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // Lower the scheduling priority, which on Linux affects only the calling thread and its children.
                // Ignore a failure, because it only increases CPU contention.
                let _ = rustix::process::nice(BACKGROUND_NICENESS);
                run(Lane::Background);
            });
            scope.spawn(|| run(Lane::Kind));
            run(Lane::Foreground);
        });
        run(Lane::Exclusive);
    }

    fn run(&self, part: &TestPart, is_alone: bool) {
        self.report.run(part.name, |output| {
            let result = self.run_with_log(part, is_alone, output);
            if result.is_err() {
                inputs::record(part.name, None)?;
            } else if let Some(before) = self.fingerprint(part)
                // If a file was edited during the run, it is unknown which version has passed.
                && InputSnapshot::take()?.is_some_and(|now| now.fingerprint(part.inputs).is_ok_and(|now| now == before))
            {
                inputs::record(part.name, Some(&before))?;
            }
            result
        });
    }

    /// Runs a part in a child process. Its output is shown as it appears if the part runs alone, and otherwise at its
    /// end.
    fn run_with_log(&self, part: &TestPart, is_alone: bool, output: &mut String) -> Result<()> {
        let path = cmd::report_path(&format!("{}.log", part.name))?;
        eprintln!("output: {}", path.display());
        let (log, mut unread) = (File::create(&path)?, File::open(&path)?);
        let mut command = cmd::xtask();
        command.args(["test", "--child", part.name]).args(&self.child_flags);
        let mut child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        while is_alone && child.try_wait()?.is_none() {
            std::io::copy(&mut unread, &mut std::io::stderr())?;
            std::thread::sleep(Duration::from_millis(200));
        }
        let status = child.wait()?;
        let mut stderr = std::io::stderr().lock();
        if !is_alone {
            eprintln!("\n=== output of {}", part.name);
        }
        std::io::copy(&mut unread, &mut stderr)?;
        *output = String::from_utf8_lossy(&fs::read(&path)?).into_owned();
        ensure!(status.success(), "{} ends with:\n{}", path.display(), last_lines(&without_backtraces(output), ""));
        Ok(())
    }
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

    fn names(args: TestArgs) -> Result<Vec<&'static str>> {
        Ok(args.selected()?.iter().map(|part| part.name).collect())
    }

    #[test]
    fn the_two_tiers_share_no_part_and_each_names_all_the_others() {
        for (system, expected) in [(false, ["simulation", "local"]), (true, ["kubernetes", "upgrade"])] {
            let args = TestArgs { system, ..TestArgs::default() };
            let (left_out, selected) = (args.unselected().join(" "), names(args).unwrap());
            assert!(expected.iter().all(|name| selected.contains(name)), "{selected:?}");
            for part in PARTS {
                let is_named = left_out.split([' ', ',']).any(|word| word == part.name);
                assert_ne!(selected.contains(&part.name), is_named, "{}", part.name);
            }
        }
        assert_eq!(names(TestArgs { full: true, ..TestArgs::default() }).unwrap().len(), PARTS.len());
    }

    #[test]
    fn the_first_tier_needs_only_the_toolchain() {
        let needs = needs_of(&TestArgs::default().selected().unwrap());
        assert_eq!(needs, [Needs::Rustfmt, Needs::Clippy, Needs::Build, Needs::Tests]);
    }

    #[test]
    fn only_the_named_test_parts_run_and_unknown_names_are_refused() {
        let named = |parts: &[&str]| {
            names(TestArgs { parts: parts.iter().map(|&name| name.into()).collect(), ..TestArgs::default() })
        };
        assert_eq!(named(&["chaos", "format"]).unwrap(), ["format", "chaos"]);
        let error = named(&["chaoss"]).unwrap_err().to_string();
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
            let mut first_cells = page.lines().filter_map(|line| line.split('|').nth(1));
            let is_listed = first_cells.any(|cell| cell.contains(&format!("`{}`", part.name)));
            assert!(is_listed, "docs/internals/testing.md lacks {}", part.name);
        }
    }
}
