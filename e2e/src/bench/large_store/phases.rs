//! The phases of the benchmark. Each phase prints its results as a table row.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{CompactionRequest, StatusResponse};

use super::cluster::{LargeCluster, POLL_INTERVAL, STEP_TIMEOUT};
use super::writer::{self, TimedWriters};
use super::{BATCH_KEYS_MAX, GIB, LargeStoreOptions, LargeStorePhase, PREFIX, SNAPSHOT_MESSAGE};
use crate::bench::fill::StoreFill;
use crate::bench::rounds::percentiles_ms;
use crate::bench::setup::{BenchSetup, output};
use crate::bench::table::ResultTable;
use crate::members::channel;

const CLIENTS: usize = 4;
const BASELINE: Duration = Duration::from_secs(8);
/// After this percentage of the keys is overwritten and compacted, a member rewrites its checkpoint in full.
const OVERWRITTEN_PERCENT: usize = 28;

struct LargeStoreRun {
    cluster: LargeCluster,
    store: StoreFill,
    writers: TimedWriters,
    /// The index of the member to which all clients connect. This member was the cluster's first leader.
    serving: usize,
    /// The p99 latency of the `normal` row, or NaN before that row.
    normal_p99_ms: f64,
    table: ResultTable,
}

/// The time and cluster status at the start of the measurement for one table row.
struct RowStart {
    time: Instant,
    status: StatusResponse,
}

pub async fn run(options: &LargeStoreOptions, setup: &BenchSetup, store: StoreFill, dir: &Path) -> Result<()> {
    let flags = vec![
        format!("--quota-backend-bytes={}", 2 * options.size_bytes()),
        format!("--max-txn-ops={BATCH_KEYS_MAX}"),
        format!("--election-timeout={}", options.election_timeout),
    ];
    let mut cluster = LargeCluster::new(setup.node(), dir, flags);
    cluster.bootstrap("m", options.members.into(), &[]).await?;
    let (serving, _) = cluster.leader().await?;
    let writers = TimedWriters::start(&cluster.members[serving].client_url, CLIENTS).await?;
    let table =
        ResultTable::new("Phase | Seconds | p99 ms | × normal | Max ms | Elections | Data GiB | Peak GiB | × data");
    let mut run = LargeStoreRun { cluster, store, writers, serving, normal_p99_ms: f64::NAN, table };

    run.write_in_bulk("fill", store.keys).await?;
    let start = run.begin_row().await?;
    tokio::time::sleep(BASELINE).await;
    run.normal_p99_ms = run.end_row("normal", start).await?;
    if options.runs(LargeStorePhase::Restart) {
        run.restart().await?;
    }
    if options.runs(LargeStorePhase::Snapshot) {
        run.snapshot().await?;
    } else if options.runs(LargeStorePhase::Checkpoint) {
        run.overwrite().await?;
    }
    if options.runs(LargeStorePhase::Checkpoint) {
        run.compact_and_checkpoint().await?;
    }
    if options.runs(LargeStorePhase::Replace) {
        let start = run.begin_row().await?;
        run.cluster.replace(run.other_member().await?, run.serving).await?;
        run.end_row("replace", start).await?;
    }
    let (file, saved_puts) = (dir.join("backup.db"), run.writers.acknowledged());
    if options.runs(LargeStorePhase::Backup) || options.runs(LargeStorePhase::Restore) {
        let start = run.begin_row().await?;
        output(setup.command("quoratectl").args(["--endpoints", run.url(), "backup", "save"]).arg(&file))?;
        run.end_row("backup", start).await?;
    }
    run.writers.stop();
    let acknowledged = run.writers.acknowledged();
    run.verify(&acknowledged).await?;
    if options.runs(LargeStorePhase::Restore) {
        run.restore(&file).await?;
        run.verify(&saved_puts).await?;
    }
    let (value_bytes, puts) = (store.value_bytes, acknowledged.iter().sum::<u64>());
    println!("\nThe values have {value_bytes} bytes. Every member had all {puts} acknowledged puts.");
    Ok(())
}

impl LargeStoreRun {
    fn url(&self) -> &str {
        &self.cluster.members[self.serving].client_url
    }

    /// Returns a follower to which no client connects, or the only member of a single-member cluster. The leader is
    /// looked up each time, because bulk writes can stall the disk and move the leadership.
    async fn other_member(&self) -> Result<usize> {
        let (leader, _) = self.cluster.leader().await?;
        Ok((0..self.cluster.members.len()).find(|at| ![self.serving, leader].contains(at)).unwrap_or(self.serving))
    }

    async fn begin_row(&self) -> Result<RowStart> {
        let (_, status) = self.cluster.leader().await?;
        self.cluster.reset_peak_memory()?;
        self.writers.take_latencies();
        Ok(RowStart { time: Instant::now(), status })
    }

    /// Ends the measurement and prints its table row. Returns the p99 put latency in milliseconds.
    async fn end_row(&mut self, name: &str, start: RowStart) -> Result<f64> {
        let seconds = start.time.elapsed().as_secs_f64();
        // Wait briefly, so that any puts delayed by an outage can complete and be included in this row.
        tokio::time::sleep(POLL_INTERVAL).await;
        let (latencies, (_, status)) = (self.writers.take_latencies(), self.cluster.leader().await?);
        let [p99, max] = percentiles_ms(latencies, [99, 100]);
        let elections = status.raft_term.saturating_sub(start.status.raft_term) as f64;
        let data = status.db_size.max(start.status.db_size) as f64 / GIB;
        let peak = self.cluster.peak_memory_bytes()? as f64 / GIB;
        self.table.row(&[name], &[seconds, p99, p99 / self.normal_p99_ms, max, elections, data, peak, peak / data]);
        Ok(p99)
    }

    async fn write_in_bulk(&mut self, name: &str, keys: usize) -> Result<()> {
        let start = self.begin_row().await?;
        StoreFill { keys, ..self.store }.write(self.url()).await?;
        for _ in 0..2 {
            // Writes that accumulate during one checkpoint can trigger the next checkpoint, so wait twice.
            self.cluster.await_checkpoints().await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.end_row(name, start).await.map(drop)
    }

    async fn overwrite(&mut self) -> Result<()> {
        self.write_in_bulk("overwrite", self.store.keys * OVERWRITTEN_PERCENT / 100).await
    }

    async fn restart(&mut self) -> Result<()> {
        let (start, at) = (self.begin_row().await?, self.other_member().await?);
        self.cluster.members[at].kill();
        self.cluster.members[at].spawn(|command| command)?;
        self.cluster.await_current(at).await?;
        self.end_row("restart", start).await.map(drop)
    }

    async fn snapshot(&mut self) -> Result<()> {
        let at = self.other_member().await?;
        self.cluster.members[at].kill();
        self.overwrite().await?;
        let (start, log_offset) = (self.begin_row().await?, self.cluster.members[at].log_bytes());
        self.cluster.members[at].spawn(|command| command)?;
        self.cluster.await_current(at).await?;
        self.cluster.await_checkpoints().await?;
        let transfers = self.cluster.members[at].log_since(log_offset).matches(SNAPSHOT_MESSAGE).count();
        ensure!(transfers == 1, "the follower needed {transfers} snapshot transfers instead of one");
        self.end_row("snapshot", start).await.map(drop)
    }

    async fn compact_and_checkpoint(&mut self) -> Result<()> {
        let (start, before) = (self.begin_row().await?, self.cluster.full_checkpoints());
        let revision = start.status.header.as_ref().map_or(0, |header| header.revision);
        let mut kv = KvClient::new(channel(self.url(), STEP_TIMEOUT).await?);
        kv.compact(CompactionRequest { revision, physical: true }).await?;
        self.end_row("compaction", start).await?;

        let is_rewritten = || self.cluster.full_checkpoints().iter().zip(&before).all(|(now, before)| now > before);
        let (began, mut start) = (Instant::now(), None);
        while !is_rewritten() {
            ensure!(began.elapsed() < STEP_TIMEOUT, "the members did not write a full checkpoint");
            if !self.cluster.has_open_file("whole.tmp") {
                // Write more keys, because a member starts a checkpoint only after enough writes.
                StoreFill { keys: self.store.keys.min(4 * self.store.batch_keys), ..self.store }
                    .write(self.url())
                    .await?;
            } else if start.is_none() {
                start = Some(self.begin_row().await?);
            }
            tokio::time::sleep(POLL_INTERVAL / 4).await;
        }
        self.cluster.await_checkpoints().await?;
        match start {
            Some(start) => drop(self.end_row("checkpoint", start).await?),
            None => eprintln!("the checkpoint finished during the compaction"),
        }
        Ok(())
    }

    async fn restore(&mut self, file: &Path) -> Result<()> {
        self.cluster.destroy()?;
        self.writers.take_latencies();
        let time = Instant::now();
        self.cluster.bootstrap("restored", 1, &[format!("--restore-from={}", file.display())]).await?;
        let (_, status) = self.cluster.leader().await?;
        self.end_row("restore", RowStart { time, status }).await.map(drop)
    }

    async fn verify(&self, acknowledged: &[u64]) -> Result<()> {
        for member in &self.cluster.members {
            let (url, keys) = (&member.client_url, self.store.keys as u64);
            let found = writer::count_keys(url, PREFIX.to_owned(), format!("{PREFIX}~")).await?;
            ensure!(found == keys, "{url} has {found} of the {keys} keys that were written");
            writer::verify(url, acknowledged).await?;
        }
        Ok(())
    }
}
