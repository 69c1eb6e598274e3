//! What a call costs by what it asks for: each choice beside the others, on the same members, in the same minutes.
//!
//! Members stand on one machine with a relay between them that puts them apart. Each round measures every choice once, and every other
//! round goes backwards. The figures are kept in `docs/costs`, from which the tables and pictures are made.

pub mod levels;
mod page;
mod picture;
pub mod policies;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::{Deserialize, Serialize};

use super::BenchmarkArgs;
use super::cluster::BenchCluster;
use super::measure::{Measurement, measure, median, wait_for};
use super::programs::{BenchPrograms, output};
use page::PriceList;

const SECONDS_DEFAULT: f64 = 1.0;
/// Of one measurement: an election in its midst is no cost of what it measures.
const TRIES: usize = 3;

#[derive(Args, Debug)]
pub struct CostArgs {
    /// Measure what writes cost by who must have them, and quorum registers; writes docs/costs and the tables that show it
    #[arg(long)]
    pub policies: bool,
    /// Measure what reads cost by their consistency, through the leader and through a follower; writes the same
    #[arg(long)]
    pub levels: bool,
    /// Make tables and pictures anew from the figures in docs/costs, and measure nothing
    #[arg(long)]
    pub redraw: bool,
    /// With --policies and --levels: sizes of clusters
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3, 5])]
    members: Vec<usize>,
    /// With --policies and --levels: milliseconds between any two members, each way
    #[arg(long, default_value_t = 1.0, value_name = "MS")]
    zone_delay: f64,
    /// With --policies: milliseconds between one slow member and the others, each way
    #[arg(long, default_value_t = 20.0, value_name = "MS")]
    slow_delay: f64,
    /// With --policies and --levels: clients that call at the same time, beside a lone one
    #[arg(long, default_value_t = 32)]
    crowd: usize,
    /// The checkout whose docs/costs.md is updated
    #[arg(long, default_value = ".", value_name = "DIR")]
    checkout: PathBuf,
}

impl CostArgs {
    fn check(&self, writes_pages: bool) -> Result<()> {
        const MEMBERS_MAX: usize = 9;
        const DELAY_MAX_MS: f64 = 200.0;
        for members in &self.members {
            ensure!((1..=MEMBERS_MAX).contains(members), "--members {members}: give sizes from 1 to {MEMBERS_MAX}");
        }
        ensure!(
            !writes_pages || self.members.contains(&page::MEMBERS_SHOWN),
            "--members has no {}, which the charts show: add it, or give --out FILE to leave the pages as they are",
            page::MEMBERS_SHOWN
        );
        for (flag, delay) in [("--zone-delay", self.zone_delay), ("--slow-delay", self.slow_delay)] {
            ensure!((0.0..=DELAY_MAX_MS).contains(&delay), "{flag} {delay}: give from 0 to {DELAY_MAX_MS} ms");
        }
        ensure!(self.crowd > 1, "--crowd {}: give at least 2 clients", self.crowd);
        Ok(())
    }
}

/// Everything that one run measured.
#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "camelCase")]
struct Costs {
    zone_delay_ms: f64,
    slow_delay_ms: f64,
    crowd: usize,
    rounds: usize,
    seconds: f64,
    cores: usize,
    /// What else used them, on average over moments between the measurements.
    cores_busy: f64,
    figures: Vec<Figure>,
}

/// One choice on one cluster.
#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "camelCase")]
struct Figure {
    members: usize,
    circumstance: Circumstance,
    choice: String,
    lone: Price,
    crowd: Price,
}

/// Medians of the rounds.
#[derive(Serialize, Deserialize, Clone, Copy, Debug)]
#[serde(rename_all = "camelCase")]
struct Price {
    per_second: f64,
    p50_us: f64,
    p99_us: f64,
    /// The p50 beside that of the first choice, round by round.
    factor: f64,
}

/// What else makes a difference.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "camelCase")]
enum Circumstance {
    AllNear,
    OneSlow,
    AtLeader,
    AtFollower,
}

/// A way to call, as a person would choose it. The first of a list is what the others are compared with.
struct Choice {
    /// As the tables show it.
    name: String,
    circumstance: Circumstance,
    /// Flags of `quorate-e2e load`.
    call: Vec<String>,
    /// Of the cluster, as NAME=VALUE.
    settings: Vec<String>,
    /// In a list of clusters.
    cluster: usize,
}

/// The programs, and how they are to be used.
struct Laboratory<'a> {
    programs: &'a BenchPrograms,
    args: &'a BenchmarkArgs,
    cores_busy: Vec<f64>,
}

impl<'a> Laboratory<'a> {
    fn open(args: &'a BenchmarkArgs, programs: &'a BenchPrograms) -> Result<Laboratory<'a>> {
        args.costs.check(args.out.is_none())?;
        Ok(Laboratory { programs, args, cores_busy: Vec::new() })
    }

    /// A cluster whose members are called `zone-a` and so on; the first leads, and the second is the slow one if one is.
    fn cluster(
        &mut self,
        dir: &Path,
        number: u16,
        members: usize,
        has_slow: bool,
        flags: &[&str],
    ) -> Result<BenchCluster> {
        self.cores_busy.push(cores_busy()?);
        let delay_us = |n: usize| {
            let is_slow = has_slow && n == 1;
            let delay_ms = if is_slow { self.args.costs.slow_delay } else { self.args.costs.zone_delay };
            // From 0 to 200,000.
            (delay_ms * 1e3) as u64
        };
        let delays_us: Vec<u64> = (0..members).map(delay_us).collect();
        let cluster =
            BenchCluster::in_zones(self.programs, &dir.join(format!("{members}-{number}")), &delays_us, flags)?;
        // Registers come last: a leader has to say who holds them.
        wait_for(
            &self.programs.e2e(),
            &cluster,
            &flags_of(&["--operation", "register-write"], &cluster.endpoints[0]),
            "the cluster",
        )?;
        Ok(cluster)
    }

    /// Writes what reads look for.
    fn fill(&self, cluster: &BenchCluster) -> Result<()> {
        const SECONDS: f64 = 2.0;
        let put = flags_of(&["--operation", "put"], &cluster.endpoints[0]);
        measure(&self.programs.e2e(), cluster, &put, self.args.costs.crowd, SECONDS).map(drop)
    }

    fn measure(&self, members: usize, clusters: &[BenchCluster], choices: &[Choice]) -> Result<Vec<Figure>> {
        let crowds = [1, self.args.costs.crowd];
        let mut rounds = Vec::new();
        for round in 0..self.args.rounds {
            let mut measured = vec![None; choices.len()];
            let mut order: Vec<usize> = (0..choices.len()).collect();
            if round % 2 == 1 {
                order.reverse();
            }
            for at in order {
                let (choice, cluster) = (&choices[at], &clusters[choices[at].cluster]);
                let [lone, crowd] = crowds.map(|clients| self.try_to_measure(cluster, choice, clients));
                measured[at] = Some([lone?, crowd?]);
            }
            rounds.push(measured.into_iter().flatten().collect::<Vec<_>>());
            eprint!(".");
        }
        eprintln!();
        let figures = choices.iter().enumerate().map(|(at, choice)| {
            let first = choices.iter().position(|other| other.circumstance == choice.circumstance).unwrap_or(at);
            let price = |crowd: usize| {
                let of = |field: fn(&Measurement) -> f64| median(rounds.iter().map(|r| field(&r[at][crowd])).collect());
                let factors = rounds.iter().map(|r| r[at][crowd].p50 / r[first][crowd].p50);
                Price {
                    per_second: of(|m| m.rate).round(),
                    p50_us: of(|m| m.p50),
                    p99_us: of(|m| m.p99),
                    factor: (median(factors.collect()) * 100.0).round() / 100.0,
                }
            };
            let (circumstance, choice) = (choice.circumstance, choice.name.clone());
            Figure { members, circumstance, choice, lone: price(0), crowd: price(1) }
        });
        Ok(figures.collect())
    }

    fn try_to_measure(&self, cluster: &BenchCluster, choice: &Choice, clients: usize) -> Result<Measurement> {
        let seconds = self.args.seconds.unwrap_or(SECONDS_DEFAULT);
        let measured = || {
            let mut prepare = std::process::Command::new(self.programs.e2e());
            prepare.args([
                "prepare",
                "--admin",
                &cluster.members[0].admin_url,
                "--endpoints",
                &cluster.endpoints.join(","),
            ]);
            prepare.args(choice.settings.iter().flat_map(|setting| ["--setting", setting]));
            output(&mut prepare)?;
            measure(&self.programs.e2e(), cluster, &choice.call, clients, seconds)
        };
        let mut last = measured();
        for _ in 1..TRIES {
            if last.is_ok() {
                break;
            }
            last = measured();
        }
        last.with_context(|| format!("{} with {clients} clients", choice.name))
    }

    /// Tells the figures where they belong.
    fn publish(self, list: &PriceList, figures: Vec<Figure>) -> Result<()> {
        let costs = Costs {
            zone_delay_ms: self.args.costs.zone_delay,
            slow_delay_ms: self.args.costs.slow_delay,
            crowd: self.args.costs.crowd,
            rounds: self.args.rounds,
            seconds: self.args.seconds.unwrap_or(SECONDS_DEFAULT),
            cores: std::thread::available_parallelism()?.get(),
            cores_busy: (self.cores_busy.iter().sum::<f64>() / self.cores_busy.len() as f64 * 10.0).round() / 10.0,
            figures,
        };
        let text = serde_json::to_string_pretty(&costs)? + "\n";
        match &self.args.out {
            Some(out) => std::fs::write(out, text).with_context(|| format!("cannot write {}", out.display())),
            None => {
                let file = list.figures_file(&self.args.costs.checkout);
                std::fs::create_dir_all(file.parent().context("it is in a directory")?)?;
                std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
                list.write(&costs, &self.args.costs.checkout)
            }
        }
    }
}

fn flags_of(flags: &[&str], endpoint: &str) -> Vec<String> {
    ["--endpoints", endpoint].iter().chain(flags).map(|flag| (*flag).to_owned()).collect()
}

/// How many cores are at work, over a second.
fn cores_busy() -> Result<f64> {
    /// Columns of the first line of /proc/stat that stand for rest: idle, and waiting for a disk.
    const REST: std::ops::Range<usize> = 3..5;
    let read = || -> Result<(f64, f64)> {
        let stat = std::fs::read_to_string("/proc/stat")?;
        let ticks: Vec<f64> =
            stat.lines().next().unwrap_or_default().split_whitespace().skip(1).filter_map(|n| n.parse().ok()).collect();
        ensure!(ticks.len() > REST.end, "/proc/stat has no times");
        // The last two are contained in the first two.
        Ok((ticks.iter().take(8).sum(), ticks[REST].iter().sum()))
    };
    let (all, rest) = read()?;
    std::thread::sleep(std::time::Duration::from_secs(1));
    let (all_later, rest_later) = read()?;
    let (all, rest) = (all_later - all, rest_later - rest);
    Ok((1.0 - rest / all.max(1.0)) * std::thread::available_parallelism()?.get() as f64)
}

/// Tables and pictures from the figures that are kept.
pub fn redraw(args: &CostArgs) -> Result<()> {
    for list in page::PRICE_LISTS {
        list.write(&list.figures(&args.checkout)?, &args.checkout)?;
    }
    Ok(())
}
