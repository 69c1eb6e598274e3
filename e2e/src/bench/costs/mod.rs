//! Measures the cost of each replication policy and consistency level, on the same members and in the same run.
//!
//! The members share one machine, and a relay adds latency between them. Each round measures every request option once, and every other
//! round reverses the order. The results are stored in `docs/costs`, from which the tables and charts are generated.

pub mod levels;
mod page;
pub mod picture;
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
/// Attempts per measurement, because an unrelated election can make one fail.
const TRIES: usize = 3;

#[derive(Args, Debug)]
pub struct CostArgs {
    /// Measure writes by replication policy, and quorum registers; updates docs/costs and its tables
    #[arg(long)]
    pub policies: bool,
    /// Measure reads by consistency level, through the leader and a follower; updates docs/costs and its tables
    #[arg(long)]
    pub levels: bool,
    /// Regenerate the tables and charts from the results in docs/costs, without measuring
    #[arg(long)]
    pub redraw: bool,
    /// With --policies and --levels: cluster sizes
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3, 5])]
    members: Vec<usize>,
    /// With --policies and --levels: one-way delay between any two members
    #[arg(long, default_value_t = 1.0, value_name = "MS")]
    zone_delay: f64,
    /// With --policies: one-way delay between the slow member and the others
    #[arg(long, default_value_t = 20.0, value_name = "MS")]
    slow_delay: f64,
    /// With --policies and --levels: number of clients in the concurrent measurement; a single client is always measured too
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
            "the charts need --members to include {}; add it, or pass --out FILE to leave the documentation unchanged",
            page::MEMBERS_SHOWN
        );
        for (flag, delay) in [("--zone-delay", self.zone_delay), ("--slow-delay", self.slow_delay)] {
            ensure!((0.0..=DELAY_MAX_MS).contains(&delay), "{flag} {delay}: give from 0 to {DELAY_MAX_MS} ms");
        }
        ensure!(self.crowd > 1, "--crowd {}: give at least 2 clients", self.crowd);
        Ok(())
    }
}

/// The parameters and results of one run.
#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "camelCase")]
struct Costs {
    zone_delay_ms: f64,
    slow_delay_ms: f64,
    crowd: usize,
    rounds: usize,
    seconds: f64,
    cores: usize,
    /// The average number of cores that other processes used, sampled between measurements.
    cores_busy: f64,
    figures: Vec<Figure>,
}

/// The results of one request option on one cluster, for a single client and for concurrent clients.
#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "camelCase")]
struct Figure {
    members: usize,
    circumstance: Circumstance,
    choice: String,
    lone: Price,
    crowd: Price,
}

/// Throughput and latency, as medians over the rounds.
#[derive(Serialize, Deserialize, Clone, Copy, Debug)]
#[serde(rename_all = "camelCase")]
struct Price {
    per_second: f64,
    p50_us: f64,
    p99_us: f64,
    /// The median, over the rounds, of the ratio of this option's p50 latency to the baseline's.
    factor: f64,
}

/// The network layout of a measurement, or the member that receives the requests.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "camelCase")]
enum Circumstance {
    AllNear,
    OneSlow,
    AtLeader,
    AtFollower,
}

/// A request option to measure. Within each `Circumstance`, the first option is the baseline.
struct Choice {
    /// The row label in the tables.
    name: String,
    circumstance: Circumstance,
    /// Flags of `quorate-e2e load`.
    call: Vec<String>,
    /// Cluster settings, as NAME=VALUE.
    settings: Vec<String>,
    /// The index of the cluster on which this option is measured.
    cluster: usize,
}

/// Starts the clusters and runs the measurements.
struct CostRunner<'a> {
    programs: &'a BenchPrograms,
    args: &'a BenchmarkArgs,
    cores_busy: Vec<f64>,
}

impl<'a> CostRunner<'a> {
    fn open(args: &'a BenchmarkArgs, programs: &'a BenchPrograms) -> Result<CostRunner<'a>> {
        args.costs.check(args.out.is_none())?;
        Ok(CostRunner { programs, args, cores_busy: Vec::new() })
    }

    /// Starts a cluster with members named `zone-a`, `zone-b` and so on. The first member becomes the leader. If `has_slow` is set, the
    /// second member has a slow link.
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
            // `CostArgs::check` limits the result to 200,000, so the cast is safe.
            (delay_ms * 1e3) as u64
        };
        let delays_us: Vec<u64> = (0..members).map(delay_us).collect();
        let cluster =
            BenchCluster::in_zones(self.programs, &dir.join(format!("{members}-{number}")), &delays_us, flags)?;
        // Wait for a register write to succeed. Registers are the last feature to become available, because the leader must first
        // choose their replicas.
        wait_for(
            &self.programs.e2e(),
            &cluster,
            &flags_of(&["--operation", "register-write"], &cluster.endpoints[0]),
            "the cluster",
        )?;
        Ok(cluster)
    }

    /// Writes the keys that the reads will fetch.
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

    /// Writes the results to `--out` if that flag is set. Otherwise writes them to `docs/costs` and regenerates the tables and charts.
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
                std::fs::create_dir_all(file.parent().context("the results file has no parent directory")?)?;
                std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
                list.write(&costs, &self.args.costs.checkout)
            }
        }
    }
}

fn flags_of(flags: &[&str], endpoint: &str) -> Vec<String> {
    ["--endpoints", endpoint].iter().chain(flags).map(|flag| (*flag).to_owned()).collect()
}

/// Measures the average number of busy cores over one second.
fn cores_busy() -> Result<f64> {
    /// The idle and iowait columns in the first line of /proc/stat.
    const REST: std::ops::Range<usize> = 3..5;
    let read = || -> Result<(f64, f64)> {
        let stat = std::fs::read_to_string("/proc/stat")?;
        let ticks: Vec<f64> =
            stat.lines().next().unwrap_or_default().split_whitespace().skip(1).filter_map(|n| n.parse().ok()).collect();
        ensure!(ticks.len() > REST.end, "/proc/stat has no times");
        // Skip the two guest columns, which are already included in user and nice.
        Ok((ticks.iter().take(8).sum(), ticks[REST].iter().sum()))
    };
    let (all, rest) = read()?;
    std::thread::sleep(std::time::Duration::from_secs(1));
    let (all_later, rest_later) = read()?;
    let (all, rest) = (all_later - all, rest_later - rest);
    Ok((1.0 - rest / all.max(1.0)) * std::thread::available_parallelism()?.get() as f64)
}

/// Regenerates the tables and charts from the stored results.
pub fn redraw(args: &CostArgs) -> Result<()> {
    for list in page::PRICE_LISTS {
        list.write(&list.figures(&args.checkout)?, &args.checkout)?;
    }
    Ok(())
}
