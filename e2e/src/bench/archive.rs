//! `cargo xtask bench archive`: the overhead of log archiving, its lag, and the replay speed.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_testbed::OwnedProcess;
use rustix::process::Signal;

use super::cluster::BenchCluster;
use super::lag::LagReporter;
use super::load::LoadRound;
use super::rounds::PairedRounds;
use super::setup::{BenchSetup, number, output};
use super::table::ResultTable;

const CLIENTS: usize = 64;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a member is frozen. This is longer than an election takes, and longer than the archiver's timeout for an
/// unresponsive member.
const FREEZE: Duration = Duration::from_secs(4);

#[derive(Default)]
struct ArchiveSample {
    load: LoadRound,
    lag: f64,
    frozen_lag: f64,
    replay_rate: f64,
}

pub async fn run(setup: &BenchSetup) -> Result<()> {
    ensure!(setup.duration.as_secs() >= 5, "--seconds {:?}: give at least 5", setup.duration);
    let rounds =
        PairedRounds::run(setup.rounds, &[true, false], async |&archives| measure(setup, archives).await).await?;
    let figures = [
        rounds.ratio(|one| one.load.rate),
        rounds.ratio(|one| one.load.p99_us),
        rounds.median(|pair| (pair[0].load.rss_mib - pair[1].load.rss_mib) / 3.0),
        rounds.subject(|one| one.lag),
        rounds.subject(|one| one.frozen_lag),
        rounds.subject(|one| one.replay_rate),
    ];
    ResultTable::new(
        "Rate ratio | p99 ratio | Added MiB per member | Largest lag s | With a frozen member | Revisions replayed/s",
    )
    .row(&[], &figures);
    Ok(())
}

/// Measures a new cluster with or without an archiver.
async fn measure(setup: &BenchSetup, archives: bool) -> Result<ArchiveSample> {
    let cluster = BenchCluster::start(setup, 3, &["--auto-compaction-retention=2s"]).await?;
    if !archives {
        return Ok(ArchiveSample { load: cluster.load(CLIENTS, setup.duration, &[])?, ..Default::default() });
    }
    let (dir, endpoints) = (tempfile::tempdir_in(&setup.dir)?, cluster.endpoints());
    let backup = |subcommand: &str| {
        let mut command = setup.command("quorate-backup");
        command.args([subcommand, "--prefix=repository", "--json", "--endpoints", &endpoints]);
        command.arg("--repository").arg(dir.path());
        command
    };
    // The archiver reports a window once it has stored a base backup.
    let archiver =
        LagReporter::start(&mut backup("archive"), |status| status["window"].is_object(), |status| status["gaps"] == 0)
            .await?;
    let (load, lag) = cluster.load_during(CLIENTS, &[], archiver.largest_lag(setup.duration, SAMPLE_INTERVAL)).await?;

    let (writers, mut frozen_lag) = (OwnedProcess::spawn(&mut cluster.background_generator(CLIENTS, &[]))?, 0.0);
    // Freeze every member in turn, so that the leader is frozen at least once.
    for member in &cluster.members {
        for signal in [Signal::STOP, Signal::CONT] {
            member.signal(signal)?;
            frozen_lag = archiver.largest_lag(FREEZE, SAMPLE_INTERVAL).await?.max(frozen_lag);
        }
    }
    drop((writers, archiver, cluster));

    let started = Instant::now();
    let fetched = serde_json::from_str(&output(backup("fetch").arg(dir.path().join("fetched.db")))?)?;
    let replay_rate = number(&fetched, "revision")? / started.elapsed().as_secs_f64();
    Ok(ArchiveSample { load, lag, frozen_lag, replay_rate })
}
