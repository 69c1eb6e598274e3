//! `cargo xtask bench kubernetes-load`: replays the load of a large Kubernetes cluster through several compactions.
//!
//! `clients/go/internal/benchload` generates, times and checks the load. This module starts the stores, one at a time
//! and each with its default timing, and measures what they use.

mod generator;
pub mod mix;
mod phases;
mod report;
mod usage;

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use quorate_testbed::TempCa;

use super::OtherServerArgs;
use super::cluster::{BenchCluster, proc_bytes};
use super::rounds::PairedRounds;
use super::setup::BenchSetup;
use generator::MixGenerator;
use mix::{KubernetesMix, ModelledNodes};
use phases::MixRun;
use report::MixFigures;

const MIB: f64 = 1_048_576.0;

#[derive(Args, Debug)]
pub struct KubernetesLoadOptions {
    /// The size of the Kubernetes cluster whose load is replayed
    #[arg(long, default_value = "5000")]
    nodes: ModelledNodes,
    /// Multiplies the object counts, the compaction interval and the TTL of events, but not the rate
    #[arg(long, default_value_t = 0.1)]
    scale: f64,
    /// Choose the scale at which the store has this size, including history, just before a compaction
    #[arg(long, conflicts_with = "scale")]
    size_mib: Option<u32>,
    /// Multiplies the rate of requests
    #[arg(long, default_value_t = 1.0)]
    rate: f64,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    members: u8,
    /// The phases to run, in this order. etcd runs only `steady` and `ramp`
    #[arg(long, value_delimiter = ',', default_value = "steady,ramp")]
    phases: Vec<MixPhase>,
    /// The length of `steady`, in compaction intervals
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    compactions: u32,
    /// Use plain text instead of mutual TLS
    #[arg(long)]
    no_tls: bool,
    /// Also print the CPU time of each thread during `steady`
    #[arg(long)]
    threads: bool,
    /// Measure only the current build
    #[arg(long, conflicts_with_all = ["against", "etcd"])]
    alone: bool,
    /// A flag for the members of the current build, as --NAME=VALUE; may be repeated
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    member_flag: Vec<String>,
    /// The same for etcd, or for the build of --against
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    other_flag: Vec<String>,
    /// A build of clients/go/internal/benchload; `cargo xtask bench` provides it
    #[arg(long, value_name = "PROGRAM")]
    go_load: PathBuf,
    #[command(flatten)]
    other: OtherServerArgs,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum MixPhase {
    /// Measure latency, CPU time, memory and disk writes through several compactions
    Steady,
    /// Find the highest rate with a p99 below 100 ms and no failure, in steps of --seconds. Lists and compactions speed
    /// up with the writes, so the history keeps its size
    Ramp,
    /// Pause the load, kill a follower or the only member, and wait until it serves again
    Restart,
    /// Read a backup from a follower or the only member under load
    Backup,
    /// Stop and start each member in turn under load
    RollingRestart,
}

struct MixSide<'a> {
    name: &'static str,
    program: &'a Path,
    is_etcd: bool,
    flags: &'a [String],
    phases: Vec<MixPhase>,
}

impl KubernetesLoadOptions {
    fn checked_scale(&self) -> Result<f64> {
        ensure!((0.01..=100.0).contains(&self.rate), "--rate {}: give a factor from 0.01 to 100", self.rate);
        let full_mib = KubernetesMix::new(self.nodes, 1.0, self.rate).peak_bytes() / MIB;
        let scale = self.size_mib.map_or(self.scale, |mib| f64::from(mib) / full_mib);
        ensure!(
            (0.002..=10.0).contains(&scale),
            "the scale {scale} is not from 0.002 to 10: change --scale or --size-mib"
        );
        let needed = full_mib * scale * f64::from(self.members);
        let free = proc_bytes("/proc/meminfo", "MemAvailable:")? as f64 / MIB;
        ensure!(
            needed < free,
            "the data needs {needed:.0} MiB of memory, and {free:.0} are free: lower --scale or --size-mib"
        );
        Ok(scale)
    }
}

pub async fn run(options: &KubernetesLoadOptions, setup: &BenchSetup) -> Result<()> {
    ensure!(
        options.members >= 3 || !options.phases.contains(&MixPhase::RollingRestart),
        "--members {}: a rolling restart needs at least 3",
        options.members
    );
    let (scale, node) = (options.checked_scale()?, setup.node());
    let mix = KubernetesMix::new(options.nodes, scale, options.rate);
    let (mut phases, is_etcd) = (options.phases.clone(), options.other.against.is_none());
    let ours = MixSide {
        name: "Quorate",
        program: &node,
        is_etcd: false,
        flags: &options.member_flag,
        phases: phases.clone(),
    };
    let mut sides = vec![ours];
    phases.retain(|phase| !is_etcd || matches!(phase, MixPhase::Steady | MixPhase::Ramp));
    if !options.alone && !phases.is_empty() {
        let (name, program) = (options.other.name(), options.other.program()?);
        sides.push(MixSide { name, program, is_etcd, flags: &options.other_flag, phases });
    }
    println!(
        "The load is {:.0} writes per second. Object counts and the compaction interval are {scale:.3} of the model's:\n\
         {} nodes, {} pods, {} events, and {:.0} s.\n",
        mix.writes_per_second(),
        mix.nodes.objects,
        mix.pods.objects,
        mix.events.objects,
        mix.compaction_interval
    );
    let rounds = PairedRounds::run(setup.rounds, &sides, async |side| measure(options, setup, &mix, side)).await?;
    let names: Vec<_> = sides.iter().map(|side| side.name).collect();
    report::print(&rounds, &names);
    if options.threads {
        report::print_threads(&rounds, &names);
    }
    Ok(())
}

fn member_flags(side: &MixSide<'_>, size_bytes: u64) -> Vec<String> {
    // etcd's quota also counts the free and partly filled pages of its file.
    let quota = if side.is_etcd { 3 * size_bytes } else { size_bytes + size_bytes / 8 };
    let mut flags =
        vec![format!("--quota-backend-bytes={}", quota.max(8 << 30)), "--watch-progress-notify-interval=5s".to_owned()];
    flags.retain(|flag| side.flags.iter().all(|given| given.split('=').next() != flag.split('=').next()));
    flags.extend_from_slice(side.flags);
    flags
}

fn measure(
    options: &KubernetesLoadOptions,
    setup: &BenchSetup,
    mix: &KubernetesMix,
    side: &MixSide<'_>,
) -> Result<MixFigures> {
    let mut flags = member_flags(side, mix.peak_bytes() as u64);
    eprintln!("{} {}", side.program.display(), flags.join(" "));
    let mut cluster = BenchCluster::define(setup, side.program, options.members)?;
    let ca = (!options.no_tls).then(TempCa::generate);
    if let Some(ca) = &ca {
        flags.extend(cluster.use_mutual_tls(ca));
    }
    let cluster = cluster.launch_with_default_timing(&flags.iter().map(String::as_str).collect::<Vec<_>>())?;
    let client = ca.as_ref().map(|ca| (ca, ca.issue("client")));
    let tls_files =
        client.as_ref().map(|(ca, client)| [ca.ca().to_path_buf(), client.cert.clone(), client.key.clone()]);
    let spawn = || MixGenerator::spawn(&options.go_load, &cluster.endpoints(), tls_files.as_ref());
    let (generator, backup_client) = (spawn()?, spawn()?);
    let (compactions, is_etcd, figures) = (options.compactions, side.is_etcd, MixFigures::default());
    MixRun { generator, backup_client, cluster, setup, mix, compactions, is_etcd, figures }.measure(&side.phases)
}
