//! Runs one suite against one server, and saves the outcome of each test.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, Result, ensure};

use super::outcomes::{self, CaseOutcome, CaseOutcomes};
use super::{ConformanceArgs, ConformanceSuite, ConformanceTarget, differences, name_of, programs};
use crate::cmd;
use crate::tools::{self, run::Run};

const TEST_LIMIT_SECONDS: u64 = 20 * 60;
/// The number of retries for the cases of tests/common. They have deadlines of a few seconds, which a busy machine can
/// miss.
const COMMON_RETRIES: usize = 2;

struct SuiteRun {
    suite: ConformanceSuite,
    target: ConformanceTarget,
    dir: PathBuf,
}

pub(super) fn run(suite: ConformanceSuite, target: ConformanceTarget, args: &ConformanceArgs) -> Result<CaseOutcomes> {
    let run = SuiteRun { suite, target, dir: programs::work_dir().join(name_of(suite)).join(name_of(target)) };
    run.prepare()?;
    let is_selected = |test: &String| args.only.is_empty() || args.only.iter().any(|text| test.contains(text));
    let queue = Mutex::new(run.list()?.into_iter().filter(is_selected));
    let next = || queue.lock().expect("no worker panics").next();
    let work = || std::iter::from_fn(next).map(|test| run.outcomes(&test, args.fresh)).collect::<Result<Vec<_>>>();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..args.jobs.get()).map(|_| scope.spawn(work)).collect();
        let mut all = CaseOutcomes::new();
        for worker in workers {
            all.extend(worker.join().expect("no worker panics")?.into_iter().flatten());
        }
        Ok(all)
    })
}

/// Runs a program with its own loopback interface. All its descendants are killed when it exits.
fn isolated(program: &Path) -> Run {
    Run::new("unshare", "running a suite in its own network namespace (needs root or user namespaces)")
        .args((!tools::is_root()).then_some("--map-root-user"))
        .args(["--net", "--pid", "--kill-child", "--mount-proc"])
        .args(["sh", "-c", r#"PATH=$PATH:/usr/sbin:/sbin ip link set lo up && "$@""#, "sh"])
        .arg(program)
}

impl SuiteRun {
    /// Installs the suite's programs. If any program differs from the one used in the previous run, the saved outcomes
    /// are discarded.
    fn prepare(&self) -> Result<()> {
        let programs = programs::build(self.suite, self.target)?;
        let is_installed = |(name, path): &programs::NamedProgram| {
            cmd::output(std::process::Command::new("cmp").arg(path).arg(self.dir.join("bin").join(name))).is_ok()
        };
        if programs.iter().all(is_installed) {
            return Ok(());
        }
        if self.dir.exists() {
            fs::remove_dir_all(&self.dir)?;
        }
        fs::create_dir_all(self.dir.join("bin"))?;
        // The tests expect their certificates in `../fixtures`.
        symlink(programs::fixtures()?, self.dir.join("fixtures"))?;
        for (name, path) in programs {
            fs::copy(&path, self.dir.join("bin").join(name))
                .with_context(|| format!("cannot copy {}", path.display()))?;
        }
        Ok(())
    }

    fn command(&self) -> Run {
        let bin = self.dir.join("bin");
        // Run both servers with etcd's default heartbeat interval and election timeout.
        let run =
            isolated(&bin.join("suite")).env("ETCD_ELECTION_TIMEOUT", "1000").env("ETCD_HEARTBEAT_INTERVAL", "100");
        run.dir(&bin).arg("-bin-dir").arg(&bin).limit(TEST_LIMIT_SECONDS)
    }

    fn list(&self) -> Result<Vec<String>> {
        let pattern = match self.suite {
            ConformanceSuite::Common | ConformanceSuite::KubernetesStorage | ConformanceSuite::KubernetesCache => {
                "^Test"
            }
            ConformanceSuite::Robustness => "^TestRobustness",
            ConformanceSuite::EtcdClient => "^TestCrate",
            ConformanceSuite::Kubernetes => "^TestKubernetes",
            ConformanceSuite::KubernetesE2e => "^TestUpstreamConformance",
        };
        let listing = self.command().args(["-test.list", pattern]).output()?;
        ensure!(!listing.is_empty(), "the suite {} has no tests", name_of(self.suite));
        let is_included = |test: &&str| differences::excluded(self.suite).iter().all(|(name, _)| name != test);
        Ok(listing.lines().filter(is_included).map(str::to_owned).collect())
    }

    fn outcomes(&self, test: &str, is_fresh: bool) -> Result<CaseOutcomes> {
        let path = self.dir.join(format!("{test}.json"));
        let saved = fs::read(&path).ok().filter(|_| !is_fresh).and_then(|json| serde_json::from_slice(&json).ok());
        let retries = match self.suite {
            ConformanceSuite::Common => COMMON_RETRIES,
            ConformanceSuite::EtcdClient => usize::from(saved.is_some()),
            // Never retry these suites, because a retry could hide a rare loss of data.
            ConformanceSuite::Robustness
            | ConformanceSuite::Kubernetes
            | ConformanceSuite::KubernetesE2e
            | ConformanceSuite::KubernetesStorage
            | ConformanceSuite::KubernetesCache => 0,
        };
        let mut outcomes = saved.map_or_else(|| self.execute(test, "log"), Ok)?;
        for retry in 1..=retries {
            let failed: Vec<_> = outcomes.extract_if(.., |case, outcome| self.is_unexpected(case, outcome)).collect();
            for (case, _) in failed {
                let again = self.execute(&case, &format!("retry{retry}.log"))?.into_iter();
                let mark = |outcome| if outcome == CaseOutcome::Pass { CaseOutcome::PassOnRetry } else { outcome };
                outcomes.extend(again.map(|(case, outcome)| (case, mark(outcome))));
            }
        }
        tools::write(&path, serde_json::to_vec(&outcomes)?)?;
        Ok(outcomes)
    }

    fn is_unexpected(&self, case: &str, outcome: &CaseOutcome) -> bool {
        let is_known = differences::of(self.suite).iter().any(|known| known.covers(case) && outcome.shows(known));
        outcome.is_failure() && !(is_known && self.target == ConformanceTarget::Quorate)
    }

    fn execute(&self, case: &str, log_suffix: &str) -> Result<CaseOutcomes> {
        let pattern: Vec<_> = case.split('/').map(|part| format!(r"^\Q{part}\E$")).collect();
        let data = tempfile::tempdir()?;
        let ended =
            self.command().env("TMPDIR", data.path()).args(["-test.v", "-test.run", &pattern.join("/")]).end()?;
        let outcomes = outcomes::parse(case, &ended.stdout);
        tools::write(&self.dir.join(format!("{}.{log_suffix}", case.replace('/', "."))), ended.stdout + &ended.stderr)?;
        let failed = outcomes.values().filter(|outcome| outcome.is_failure()).count();
        eprintln!("[conformance] {} {case}: {failed} of {} failed", name_of(self.target), outcomes.len());
        Ok(outcomes)
    }
}
