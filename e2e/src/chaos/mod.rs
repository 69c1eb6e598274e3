//! Fault injection on real processes: `cargo xtask chaos`.
//!
//! Each suite injects one kind of fault in rounds while clients run. A fault class passes only if its self-test shows
//! that injection works, every round triggers the fault, and the clients' history passes verification. The working
//! directory of a failed run is kept. `quorate-checker` checks the history.

mod flip;
mod flush;
mod full;
pub mod judge;
pub mod load;
mod network;
mod power;
mod processes;
mod transactions;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use fastrand::Rng;
use quorate_testbed::faults::volume::Image;

use crate::diagnosis::oracle::{KnownFault, await_diagnosis};
use crate::members::{Home, Kind, Members, Program};
use load::{ChaosRecorder, Load};

/// Timeout for every member to accept writes again after a fault.
const HEAL_LIMIT: Duration = Duration::from_secs(20);
/// The number of writes that must succeed between faults, so that each fault hits a working cluster.
const WRITES_BETWEEN: u64 = 20;
/// The findings that stay true between faults: the clients never compact, and a slow member stays marked for minutes.
const LOAD_FINDINGS: [&str; 2] = ["StoreFilling", "MemberSlow"];

#[derive(Args, Debug, Clone)]
pub struct ChaosArgs {
    /// Suites to run (default: all)
    #[arg(value_enum)]
    suites: Vec<Suite>,
    /// Rounds per fault class (default: depends on the suite)
    #[arg(long)]
    rounds: Option<u32>,
    /// Run only the fault classes whose name contains this text
    #[arg(long)]
    class: Option<String>,
    /// Path of the quorate-node binary
    #[arg(long)]
    node: PathBuf,
    /// Concurrent clients
    #[arg(long, default_value_t = 6)]
    clients: usize,
    /// Random seed for the choice of members, delays and operations. It does not make timing reproducible (default:
    /// taken from the clock)
    #[arg(long)]
    seed: Option<u64>,
    /// Where data, logs and histories are kept during the run
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Keep the directory even if the run passes
    #[arg(long)]
    keep: bool,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Suite {
    /// SIGKILL of the leader, a follower or all members
    Kill,
    /// SIGSTOP and SIGCONT of the leader and a follower
    Stop,
    /// One-way link failures, partitions and packet loss between network namespaces
    Net,
    /// Power loss on all members, which discards unflushed data
    Power,
    /// Flushes that fail or hang
    Fsync,
    /// Full disks
    Full,
    /// Flipped bits in the files of a stopped member
    Flip,
    /// Transactions across three clusters while leaders are killed, frozen and partitioned; `--rounds 6 --clients 50`
    /// takes ten minutes
    Transactions,
}

impl Suite {
    const ALL: [Suite; 8] = [
        Suite::Kill,
        Suite::Stop,
        Suite::Net,
        Suite::Power,
        Suite::Fsync,
        Suite::Full,
        Suite::Flip,
        Suite::Transactions,
    ];
}

/// The configuration of one suite.
#[derive(Debug, Clone)]
pub struct Setting {
    args: ChaosArgs,
    dir: PathBuf,
    seed: u64,
}

/// The result of one fault class: a row of the final table.
#[derive(Debug, Clone, Default)]
pub struct ClassResult {
    class: String,
    rounds: u32,
    /// The number of faults that were confirmed to take effect.
    faults: u32,
    operations: u64,
    worst_gap: Duration,
    remark: String,
    problem: Option<String>,
}

pub async fn run(args: ChaosArgs) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "chaos needs root: run it through `cargo xtask chaos`");
    let clock = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    let seed = args.seed.unwrap_or_else(|| u64::from(clock.subsec_nanos()) ^ clock.as_secs());
    let base = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    let dir = base.join(format!("quorate-chaos-{}-{}", clock.as_secs(), std::process::id()));
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    eprintln!("seed {seed}, directory {}", dir.display());
    let suites = if args.suites.is_empty() { Suite::ALL.to_vec() } else { args.suites.clone() };
    let mut rows = Vec::new();
    for suite in suites {
        let name = suite.to_possible_value().map_or_else(String::new, |v| v.get_name().to_owned());
        let context = Setting { args: args.clone(), dir: dir.join(&name), seed };
        std::fs::create_dir_all(&context.dir)?;
        eprintln!("--- {name}");
        let started = Instant::now();
        let result = match suite {
            Suite::Kill => processes::kill(&context).await,
            Suite::Stop => processes::stop(&context).await,
            Suite::Net => network::run_suite(&context).await,
            Suite::Power => power::run(&context).await,
            Suite::Fsync => flush::run(&context).await,
            Suite::Full => full::run(&context).await,
            Suite::Flip => flip::run(&context).await,
            Suite::Transactions => transactions::run(&context).await,
        };
        eprintln!("    {name} took {:.1} s", started.elapsed().as_secs_f64());
        rows.extend(result.unwrap_or_else(|error| vec![ClassResult::broken(&name, &error)]));
    }
    finish(&rows, &dir, args.keep)
}

fn finish(rows: &[ClassResult], dir: &Path, keep: bool) -> Result<()> {
    println!("\n{:<26} {:>6} {:>6} {:>8} {:>9}  result", "class", "rounds", "faults", "ops", "gap ms");
    for row in rows {
        let result = row.problem.as_ref().map_or_else(|| format!("ok  {}", row.remark), |p| format!("VIOLATION  {p}"));
        println!(
            "{:<26} {:>6} {:>6} {:>8} {:>9}  {result}",
            row.class,
            row.rounds,
            row.faults,
            row.operations,
            row.worst_gap.as_millis()
        );
    }
    let broken = rows.iter().filter(|row| row.problem.is_some()).count();
    if broken > 0 {
        bail!("{broken} violation(s); logs and histories are kept in {}", dir.display());
    }
    if keep {
        eprintln!("kept: {}", dir.display());
    } else {
        std::fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    }
    Ok(())
}

impl ClassResult {
    fn new(class: &str) -> ClassResult {
        ClassResult { class: class.to_owned(), ..ClassResult::default() }
    }

    fn broken(class: &str, error: &anyhow::Error) -> ClassResult {
        ClassResult { problem: Some(format!("{error:#}")), ..ClassResult::new(class) }
    }
}

impl Setting {
    /// Returns `quorate-node` with the suite's extra flags.
    fn program(&self, flags: &[&str]) -> Program {
        Program {
            kind: Kind::Quorate,
            path: self.args.node.clone(),
            prefix: Vec::new(),
            flags: flags.iter().map(|f| (*f).to_owned()).collect(),
        }
    }

    fn rounds(&self, default: u32) -> u32 {
        self.args.rounds.unwrap_or(default)
    }

    /// Creates a separate file system for each member.
    async fn on_images(&self, size_mib: u64) -> Result<(Vec<Image>, Vec<Home>)> {
        let (mut images, mut homes) = (Vec::new(), Vec::new());
        for n in 0..3 {
            let image = Image::create(&self.dir, &format!("m{n}"), size_mib).await?;
            homes.push(Home::on_loopback(image.mount.join("data"), n, 0));
            images.push(image);
        }
        Ok((images, homes))
    }

    fn rng(&self, salt: u64) -> Rng {
        Rng::with_seed(self.seed ^ salt)
    }
}

/// A cluster under load for the duration of one suite.
struct Campaign {
    context: Setting,
    members: Members,
    load: Load,
    rows: Vec<ClassResult>,
}

impl Campaign {
    async fn start(context: &Setting, mut members: Members) -> Result<Campaign> {
        members.start_all()?;
        members.ready().await?;
        let load = Load::start(members.endpoints(), context.args.clients, context.seed);
        load.progress(WRITES_BETWEEN, HEAL_LIMIT).await?;
        Ok(Campaign { context: context.clone(), members, load, rows: Vec::new() })
    }

    /// Starts a cluster on loopback, with data and logs in the suite's directory.
    async fn on_loopback(context: &Setting, flags: &[&str]) -> Result<Campaign> {
        let members = Members::on_loopback(context.program(flags), &context.dir, 0)?;
        Campaign::start(context, members).await
    }

    fn recorder(&self) -> &Arc<ChaosRecorder> {
        &self.load.recorder
    }

    /// Runs the rounds of a fault class. Each call of `round` injects the fault, removes it, and returns how many times
    /// the fault took effect.
    async fn class(
        &mut self,
        name: &str,
        rounds: u32,
        mut round: impl AsyncFnMut(&mut Campaign, u32) -> Result<u32>,
    ) -> Result<()> {
        if self.context.args.class.as_ref().is_some_and(|wanted| !name.contains(wanted.as_str())) {
            return Ok(());
        }
        let operations = self.recorder().operations();
        let mut row = ClassResult::new(name);
        for n in 0..rounds {
            row.rounds += 1;
            self.recorder().forget_gap();
            let result = match round(self, n).await {
                Ok(0) => Err(anyhow::anyhow!("the fault did not take effect, so nothing was tested")),
                Ok(faults) => {
                    row.faults += faults;
                    self.healed().await
                }
                Err(error) => Err(error),
            };
            row.worst_gap = row.worst_gap.max(self.recorder().take_gap());
            if let Err(error) = result {
                row.problem = Some(format!("round {n}: {error:#}"));
                break;
            }
        }
        // Only the last round waits for this, so that the others can hit a cluster that is still recovering.
        if row.problem.is_none() {
            row.problem = self.check_status(0, &[]).await.err().map(|error| format!("{error:#}"));
        }
        row.operations = self.recorder().operations() - operations;
        eprintln!(
            "    {name}: {} rounds, {} faults, worst gap {} ms{}",
            row.rounds,
            row.faults,
            row.worst_gap.as_millis(),
            row.problem.as_ref().map_or_else(String::new, |p| format!(", VIOLATION: {p}"))
        );
        let is_broken = row.problem.is_some();
        self.rows.push(row);
        ensure!(!is_broken, "fault class {name} failed");
        Ok(())
    }

    /// Waits until the status through member `via` names one of `faults`, or is healthy if there are none.
    async fn check_status(&self, via: usize, faults: &[KnownFault]) -> Result<()> {
        await_diagnosis(&self.members.list[via].client_url, faults, &LOAD_FINDINGS).await
    }

    /// Checks that every member is running and accepts writes, and that the clients make progress.
    async fn healed(&mut self) -> Result<()> {
        for member in &mut self.members.list {
            if let Some(status) = member.try_ended()? {
                bail!("{} exited unexpectedly ({status}): {}", member.name, member.log_tail(3));
            }
        }
        self.load.answers_everywhere(HEAL_LIMIT).await.context("the cluster did not recover after the fault")?;
        self.load.progress(WRITES_BETWEEN, HEAL_LIMIT).await.context("the cluster did not recover after the fault")
    }

    /// Stops the clients, verifies the history and returns all results. `body` is the result of running the fault
    /// classes.
    async fn finish(mut self, suite: &str, body: Result<()>) -> Result<Vec<ClassResult>> {
        if let Err(error) = &body
            && self.rows.iter().all(|row| row.problem.is_none())
        {
            self.rows.push(ClassResult::broken(suite, error));
        }
        let (recorder, started) = (self.load.stop().await?, Instant::now());
        // Restart any members that a failed fault class left stopped, so that the history can still be verified.
        let restarted = self.members.start_missing();
        let verdict = match restarted {
            Ok(()) => judge::judge(&recorder, &self.members, &self.context.dir).await,
            Err(error) => Err(error),
        };
        self.rows.push(ClassResult {
            class: format!("{suite}: judged"),
            rounds: self.rows.iter().map(|r| r.rounds).sum(),
            faults: self.rows.iter().map(|r| r.faults).sum(),
            operations: recorder.operations(),
            worst_gap: self.rows.iter().map(|r| r.worst_gap).max().unwrap_or_default(),
            remark: verdict.as_ref().map_or_else(|_| String::new(), ToString::to_string),
            problem: verdict.err().map(|error| format!("{error:#}")),
        });
        eprintln!("    verified in {:.1} s", started.elapsed().as_secs_f64());
        self.members.end().await;
        Ok(self.rows)
    }
}
