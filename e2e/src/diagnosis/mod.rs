//! Tests the diagnosis against the truth, with real members and the real `quoratectl status --cluster`.
//!
//! A run either injects one or two [`faults`] and repairs them by following the printed [`remedies`], or performs a
//! [`planned`] operation. The [`oracle`] checks every status, and other suites use it too.

mod certificates;
mod faults;
pub mod oracle;
mod planned;
pub mod remedies;
mod run;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::explore;
use crate::scenario::ScenarioReport;
use faults::{INJECTIONS, Injection};
use oracle::{DETECTION_LIMIT, HEALTH_LIMIT, KnownFault, PrintedStatus};
use planned::{EPISODES, PlannedEpisode};
use run::DiagnosisRun;

/// A diagnosis must stay right for this long.
const STABLE_FOR: Duration = Duration::from_secs(8);
/// The time within which a remedy must repair a fault. The remedy for a silent member is to wait for the first minute.
const REPAIR_LIMIT: Duration = Duration::from_secs(100);

#[derive(Args, Debug)]
pub struct DiagnosisArgs {
    /// Path of quorate-node, such as that of an earlier release [default: the current build]
    #[arg(long)]
    node: Option<PathBuf>,
    /// The seed of the first run
    #[arg(long, default_value = "0")]
    seed: u64,
    /// The number of runs
    #[arg(long, default_value = "200")]
    runs: u64,
    /// The number of runs at a time [default: 4]
    #[arg(long)]
    concurrency: Option<NonZeroUsize>,
    /// Also print the transcripts of the runs that pass
    #[arg(long)]
    verbose: bool,
}

pub async fn run(args: DiagnosisArgs) -> Result<()> {
    let node = args.node.unwrap_or_else(|| quorate_testbed::program("quorate-node"));
    let (latencies, mut report) = (RefCell::new(Vec::new()), ScenarioReport::default());
    let concurrency = args.concurrency.map_or(explore::WAITING_RUNS, NonZeroUsize::get);
    let explore = async |seed| {
        let transcript = run_seed(&node, seed, &latencies).await?;
        if args.verbose {
            eprintln!("{transcript}");
        }
        Ok(())
    };
    // The report records the result.
    let _ =
        report.scenario("diagnosis", explore::run_seeds(args.seed..args.seed + args.runs, concurrency, explore)).await;
    let mut latencies = latencies.take();
    latencies.sort();
    if let Some(last) = latencies.len().checked_sub(1) {
        let [median, p90, p99, max] = [50, 90, 99, 100].map(|percent| latencies[last * percent / 100].as_millis());
        eprintln!("    {} status calls: median {median} ms, p90 {p90} ms, p99 {p99} ms, maximum {max} ms", last + 1);
    }
    report.print()
}

/// Returns the transcript. Consecutive seeds go through all faults and planned operations.
async fn run_seed(node: &Path, seed: u64, latencies: &RefCell<Vec<Duration>>) -> Result<String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let turn = usize::try_from(seed)? % (INJECTIONS.len() + EPISODES.len());
    let injections = INJECTIONS.get(turn).map(|first| faults::choose(*first, &mut rng)).unwrap_or_default();
    let episode = turn.checked_sub(INJECTIONS.len()).map(|at| EPISODES[at]);
    // These episodes need the same relay as a cut.
    let needs_relay = matches!(episode, Some(PlannedEpisode::NewDistance | PlannedEpisode::StalledConnections));
    let needs = if needs_relay { &[Injection::CutLink][..] } else { &injections[..] };
    let setup = faults::setup_for(needs, &mut rng);
    let mut run = DiagnosisRun::new(node, setup, rng).await?;
    let subject = episode.map_or_else(|| format!("{injections:?}"), |episode| format!("{episode:?}"));
    run.history.push(format!("seed {seed}: {subject} with {setup:?}"));
    let result = Box::pin(async {
        match episode {
            Some(episode) => run.perform(episode).await?,
            None => run.break_and_repair(&injections).await?,
        }
        run.verify_writes().await
    })
    .await;
    latencies.borrow_mut().append(&mut run.latencies);
    let transcript = run.history.join("\n");
    result.with_context(|| format!("{transcript}\nthe logs are in {}", run.rig.keep_files().display()))?;
    Ok(transcript)
}

impl DiagnosisRun {
    /// Starts all members and writes the first keys. Returns the leader.
    async fn form_cluster(&mut self) -> Result<usize> {
        (0..self.setup.size).try_for_each(|at| self.start(at, &[]))?;
        let leader = self.settle().await?;
        if self.setup.has_login {
            self.enable_login().await?;
        }
        self.verify_writes().await?;
        self.note(&format!("m{leader} leads"));
        Ok(leader)
    }

    async fn break_and_repair(&mut self, injections: &[Injection]) -> Result<()> {
        let (leader, size) = (self.form_cluster().await?, self.setup.size);
        if self.rng.u8(..6) == 0 {
            // An unsatisfied policy is then an effect of most faults, and must not be named first.
            self.command("settings set synchronous=ALL").await?;
        }
        // Positions count from the leader, so that a seed affects the same roles each time.
        let mut unaffected: Vec<usize> = (leader..leader + size).map(|at| at % size).collect();
        self.rng.shuffle(&mut unaffected);
        for injection in injections {
            self.inject(*injection, &mut unaffected).await?;
        }
        let injected = self.faults.clone();
        while !self.faults.is_empty() {
            self.note(&format!("the faults are {:?}", self.faults));
            self.await_detection(&injected).await?;
            // One fault of a pair can block the remedy for the other. Otherwise the first remedy must be enough.
            let is_pair = injections.len() > 1 && self.faults.len() > 1;
            self.repair_one(&injected, if is_pair { usize::MAX } else { 1 }).await?;
            if let [KnownFault::Moved(_)] = self.faults[..] {
                crate::poll::until("the member update to succeed", REPAIR_LIMIT, oracle::POLL, async || {
                    self.confirm_update().await
                })
                .await?;
            }
        }
        self.await_health(|status| status.check_harmless(&injected)).await
    }

    /// Waits until every running member names a fault first, and keeps doing so.
    async fn await_detection(&mut self, injected: &[KnownFault]) -> Result<()> {
        let (started, running) = (Instant::now(), self.running());
        let (mut right_since, mut right_answers, mut have_detected) = (started, 0, BTreeSet::new());
        for &via in running.iter().cycle() {
            let is_due = started.elapsed() >= DETECTION_LIMIT;
            let status = self.observe(via).await;
            if let Ok(status) = &status {
                status.check_harmless(injected)?;
                let has_relapsed = status.verdict == "healthy" && have_detected.contains(&via);
                ensure!(!has_relapsed, "falsely healthy again with {:?}", self.faults);
            }
            match status.and_then(|status| status.check_cause(&self.faults)) {
                Ok(()) if right_answers >= running.len() && right_since.elapsed() >= STABLE_FOR => break,
                Ok(()) => {
                    right_answers += 1;
                    have_detected.insert(via);
                }
                Err(error) if is_due => return Err(error),
                Err(_) => (right_since, right_answers) = (Instant::now(), 0),
            }
        }
        Ok(())
    }

    /// Follows the remedies of the first `findings_max` findings until a fault is gone.
    async fn repair_one(&mut self, injected: &[KnownFault], findings_max: usize) -> Result<()> {
        let (end, count, mut tried) = (Instant::now() + REPAIR_LIMIT, self.faults.len(), String::new());
        loop {
            ensure!(Instant::now() < end, "useless remedy for {:?}: {tried}", self.faults);
            let via = self.running()[0];
            let Ok(status) = self.observe(via).await else { continue };
            status.check_harmless(injected)?;
            ensure!(status.verdict != "healthy", "falsely healthy again with {:?}", self.faults);
            for finding in status.problems().take(findings_max) {
                tried = finding.to_string();
                self.follow(finding).await?;
                if self.faults.len() < count {
                    self.note(&format!("followed {finding}"));
                    return Ok(());
                }
            }
            tokio::time::sleep(2 * oracle::POLL).await;
        }
    }

    /// Waits until each member has called the cluster healthy. Every status until then must pass `check`.
    async fn await_health(&mut self, check: impl Fn(&PrintedStatus) -> Result<()>) -> Result<()> {
        let (end, mut healthy) = (Instant::now() + HEALTH_LIMIT, BTreeSet::new());
        while healthy.len() < self.setup.size {
            self.fill_vacancy().await?;
            let (running, is_due) = (self.running(), Instant::now() >= end);
            ensure!(!is_due || self.vacancy.is_none(), "the cluster accepts no new member");
            let via = *running.iter().find(|at| !healthy.contains(*at)).unwrap_or(&running[0]);
            let status = self.observe(via).await;
            status.as_ref().map_or(Ok(()), &check)?;
            match status.and_then(|status| status.check_cause(&[])) {
                Ok(()) => healthy.extend(self.vacancy.is_none().then_some(via)),
                Err(error) if is_due => return Err(error),
                Err(_) => healthy.clear(),
            }
        }
        Ok(())
    }
}
