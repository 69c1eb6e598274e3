//! Runs single tests and simulator seeds from the mutated tree, with or without an active mutant.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{Read, Seek};
use std::process::{Command, Stdio};
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::edits::VARIABLE;
use crate::build::CargoExecutable;
use crate::cmd;

/// The name of the simulator's package and of its program.
pub const SIMULATOR: &str = "quorate-sim";
const MEMBER: &str = "quorate-node";

const BASELINE_LIMIT: Duration = Duration::from_secs(900);
/// A check counts as hung if it exceeds its duration without a mutant multiplied by this factor, plus `HANG_MARGIN`.
const HANG_FACTOR: u32 = 10;
const HANG_MARGIN: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MutantCheck {
    Test { package: String, target: String, name: String },
    Sim { seed: u64, flags: Vec<String> },
}

impl FromStr for MutantCheck {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<MutantCheck> {
        let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        match &words[..] {
            [sim, seed, flags @ ..] if sim == "sim" => {
                let seed = seed.parse().with_context(|| format!("`{seed}` is not a seed"))?;
                Ok(MutantCheck::Sim { seed, flags: flags.to_vec() })
            }
            [package, target, name] => {
                Ok(MutantCheck::Test { package: package.clone(), target: target.clone(), name: name.clone() })
            }
            _ => bail!("`{text}` is neither `PACKAGE TEST-TARGET TEST-NAME` nor `sim SEED [FLAG...]`"),
        }
    }
}

impl fmt::Display for MutantCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MutantCheck::Test { package, target, name } => write!(f, "{package} {target} {name}"),
            MutantCheck::Sim { seed, flags } => {
                write!(f, "sim {seed}")?;
                flags.iter().try_for_each(|flag| write!(f, " {flag}"))
            }
        }
    }
}

impl MutantCheck {
    /// Returns a list that starts with this check. For a simulator check, the list continues with the same check for
    /// every other seed up to `seeds_max`.
    pub fn with_other_seeds(&self, seeds_max: u64) -> Vec<MutantCheck> {
        let mut checks = vec![self.clone()];
        if let MutantCheck::Sim { seed: listed, flags } = self {
            let others = (1..=seeds_max).filter(|seed| seed != listed);
            checks.extend(others.map(|seed| MutantCheck::Sim { seed, flags: flags.clone() }));
        }
        checks
    }
}

pub struct CheckRunner {
    programs: BTreeMap<(String, String), CargoExecutable>,
    /// The duration of each check that has passed with no mutant active.
    baselines: Mutex<BTreeMap<MutantCheck, Duration>>,
}

impl CheckRunner {
    pub fn new(programs: BTreeMap<(String, String), CargoExecutable>) -> CheckRunner {
        CheckRunner { programs, baselines: Mutex::default() }
    }

    /// Verifies that the check exists and passes with no mutant active. Returns its duration.
    pub fn baseline(&self, check: &MutantCheck) -> Result<Duration> {
        let baselines = || self.baselines.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(duration) = baselines().get(check) {
            return Ok(*duration);
        }
        let started = Instant::now();
        let (passed, output) = self.run(check, "", BASELINE_LIMIT)?;
        let duration = started.elapsed();
        ensure!(passed, "`{check}` fails with no mutant active:\n{output}");
        ensure!(output.contains("1 passed"), "`{check}` matches no test");
        baselines().insert(check.clone(), duration);
        Ok(duration)
    }

    /// Returns the first check that fails or hangs with the mutant active, and passes without it.
    pub fn first_failure(&self, checks: Vec<MutantCheck>, mutant: &str) -> Result<Option<MutantCheck>> {
        for check in checks {
            let limit = self.baseline(&check)? * HANG_FACTOR + HANG_MARGIN;
            let (passed, _) = self.run(&check, mutant, limit)?;
            if !passed {
                return Ok(Some(check));
            }
        }
        Ok(None)
    }

    /// Lists the other tests in the same test program.
    pub fn other_tests(&self, check: &MutantCheck) -> Result<Vec<MutantCheck>> {
        let MutantCheck::Test { package, target, name: listed } = check else { return Ok(Vec::new()) };
        let list = cmd::output(self.command(package, target)?.args(["--list", "--format=terse"]))?;
        let names = list.lines().filter_map(|line| line.strip_suffix(": test")).filter(|name| name != listed);
        let test =
            |name: &str| MutantCheck::Test { package: package.clone(), target: target.clone(), name: name.into() };
        Ok(names.map(test).collect())
    }

    fn command(&self, package: &str, target: &str) -> Result<Command> {
        let program = self.programs.get(&(package.to_owned(), target.to_owned()));
        let program = program.with_context(|| format!("package {package} has no target {target}"))?;
        let mut command = Command::new(&program.path);
        // Remove UPDATE, because script tests would otherwise rewrite their expected output instead of failing.
        command.current_dir(&program.dir).env("CARGO_MANIFEST_DIR", &program.dir).env_remove("UPDATE");
        // Name the mutated programs, because a test that starts a member would otherwise build them again.
        if let Some(member) = self.programs.get(&(MEMBER.to_owned(), MEMBER.to_owned())) {
            command.env("QUORATE_PROGRAMS", member.path.with_file_name(""));
        }
        Ok(command)
    }

    /// Returns whether the check passed within the time limit, and its output.
    fn run(&self, check: &MutantCheck, mutant: &str, limit: Duration) -> Result<(bool, String)> {
        let mut command;
        match check {
            MutantCheck::Test { package, target, name } => {
                command = self.command(package, target)?;
                command.args(["--include-ignored", "--exact", name]);
            }
            MutantCheck::Sim { seed, flags } => {
                command = self.command(SIMULATOR, SIMULATOR)?;
                command.args(["--seed", &seed.to_string()]).args(flags);
            }
        }
        // Disable backtraces, because resolving one can take longer than the check itself.
        command.envs([("RUST_BACKTRACE", "0"), ("ALL_FAULTS", "1")]);
        let mut log = tempfile::tempfile()?;
        command.env(VARIABLE, mutant).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?);
        let mut child = command.spawn().with_context(|| format!("cannot start `{check}`"))?;
        let deadline = Instant::now() + limit;
        while child.try_wait()?.is_none() {
            if Instant::now() > deadline {
                child.kill()?;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let mut output = Vec::new();
        log.rewind()?;
        log.read_to_end(&mut output)?;
        Ok((child.wait()?.success(), String::from_utf8_lossy(&output).into_owned()))
    }
}
