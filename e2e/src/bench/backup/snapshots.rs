//! `cargo xtask bench backup --compare`: `etcdctl snapshot save`, and the start of a member from that file, compared
//! with etcd.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_testbed::{LOOPBACK, MemberPorts, TestbedMember, initial_cluster};

use super::BackupBenchOptions;
use crate::bench::cluster::BenchCluster;
use crate::bench::rounds::PairedRounds;
use crate::bench::setup::{BenchSetup, output};
use crate::bench::table::ResultTable;
use crate::poll::until;

const WRITERS: usize = 4;
const START_TIMEOUT: Duration = Duration::from_mins(30);
const START_POLL: Duration = Duration::from_millis(20);

#[derive(Args, Debug)]
pub struct SnapshotComparison {
    /// Instead, compare `etcdctl snapshot save` and the start of a member from that file with etcd
    #[arg(long, requires_all = ["etcd", "etcdctl", "etcdutl"], conflicts_with = "verify")]
    compare: bool,
    /// With --compare; `cargo xtask bench` provides it
    #[arg(long, value_name = "PROGRAM", requires = "compare")]
    etcd: Option<PathBuf>,
    /// With --compare; `cargo xtask bench` provides it
    #[arg(long, value_name = "PROGRAM", requires = "compare")]
    etcdctl: Option<PathBuf>,
    /// With --compare; `cargo xtask bench` provides it
    #[arg(long, value_name = "PROGRAM", requires = "compare")]
    etcdutl: Option<PathBuf>,
}

pub struct EtcdPrograms<'a> {
    server: &'a Path,
    etcdctl: &'a Path,
    etcdutl: &'a Path,
}

impl SnapshotComparison {
    pub fn programs(&self) -> Option<EtcdPrograms<'_>> {
        let (server, etcdctl, etcdutl) = (self.etcd.as_deref()?, self.etcdctl.as_deref()?, self.etcdutl.as_deref()?);
        self.compare.then_some(EtcdPrograms { server, etcdctl, etcdutl })
    }
}

struct SnapshotSide {
    program: PathBuf,
    cluster: BenchCluster,
    file: PathBuf,
}

impl SnapshotSide {
    /// Returns the seconds that saving takes.
    fn save(&self, etcd: &EtcdPrograms<'_>) -> Result<f64> {
        // The file does not exist in the first round.
        let _ = std::fs::remove_file(&self.file);
        let (began, mut save) = (Instant::now(), Command::new(etcd.etcdctl));
        output(save.env_clear().args(["--endpoints", self.cluster.url(0), "snapshot", "save"]).arg(&self.file))?;
        Ok(began.elapsed().as_secs_f64())
    }

    /// Returns the seconds from the start of the restore until a new member answers a linearizable read.
    async fn start_member(&self, etcd: &EtcdPrograms<'_>, quota_flag: String, setup: &BenchSetup) -> Result<f64> {
        let mut member = TestbedMember::new(&self.program, &setup.dir, "restored", LOOPBACK, MemberPorts::free());
        member.serves_admin = false;
        let (initial, began, mut flags) = (initial_cluster([&member]), Instant::now(), vec![quota_flag]);
        if self.program == etcd.server {
            let mut restore = Command::new(etcd.etcdutl);
            restore.args(["snapshot", "restore", "--name", &member.name, "--initial-cluster", &initial]);
            restore.args(["--initial-advertise-peer-urls", &member.peer_url, "--data-dir"]);
            output(restore.arg(&member.data_dir).arg(&self.file))?;
        } else {
            flags.push(format!("--restore-from={}", self.file.display()));
        }
        member.set_flags(&initial, flags);
        member.spawn(|command| command)?;
        let read = async || {
            let mut kv = KvClient::connect(member.client_url.clone()).await?;
            Ok(kv.range(RangeRequest { key: "key".into(), ..Default::default() }).await?)
        };
        until("the restored member to serve", START_TIMEOUT, START_POLL, read).await?;
        let seconds = began.elapsed().as_secs_f64();
        member.kill();
        std::fs::remove_dir_all(&member.data_dir)?;
        Ok(seconds)
    }
}

pub async fn run(
    options: &BackupBenchOptions,
    etcd: &EtcdPrograms<'_>,
    storage: &Path,
    setup: &BenchSetup,
) -> Result<()> {
    let mut sides = Vec::new();
    for (program, file) in [(setup.node(), "quorate.db"), (etcd.server.to_owned(), "etcd.db")] {
        let cluster = BenchCluster::start_program(setup, &program, options.members, &[&options.quota_flag()]).await?;
        options.fill(&cluster).await?;
        sides.push(SnapshotSide { program, cluster, file: storage.join(file) });
    }
    let mut table = ResultTable::new("Measurement | Quorate | etcd | Ratio");
    let idle = PairedRounds::run(setup.rounds, &sides, async |side| side.save(etcd)).await?;
    table.row(&["Save, idle, s"], &idle.compare(|seconds| *seconds));
    let start = async |side: &SnapshotSide| side.start_member(etcd, options.quota_flag(), setup).await;
    let started = PairedRounds::run(setup.rounds, &sides, start).await?;
    table.row(&["Start from that file, s"], &started.compare(|seconds| *seconds));
    let save = async |side: &SnapshotSide| side.cluster.load_during(WRITERS, &[], async { side.save(etcd) }).await;
    let busy = PairedRounds::run(setup.rounds, &sides, save).await?;
    table.row(&["Save beside four writers, s"], &busy.compare(|(_, seconds)| *seconds));
    table.row(&["Their p99 meanwhile, ms"], &busy.compare(|(load, _)| load.p99_us / 1e3));
    Ok(())
}
