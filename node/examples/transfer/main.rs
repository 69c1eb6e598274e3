//! Transfers money between accounts in two clusters while their leaders are killed. No money is created or lost.
//!
//! ```text
//! cargo xtask up --example transfer --seconds 60
//! ```
//!
//! Each transfer is one transaction across both clusters (see `money`). The total is also read in a transaction, so it
//! never includes a partial transfer. Both are ordinary clusters, and each learns the other's endpoints from a cluster
//! setting (see `clusters`).

mod clusters;
mod money;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, anyhow, ensure};
use clap::Parser;
use clusters::{Cluster, NAMES};
use money::{Bank, Moved};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const TOTAL_EVERY: Duration = Duration::from_secs(1);
/// Timeout for in-flight transactions to finish at the end of the run, even if a leader was just killed.
const END_LIMIT: Duration = Duration::from_secs(60);

/// Moves money between two clusters while their leaders are killed, and shows that the total never changes.
///
/// Starts two clusters of three members each on this machine. Clients transfer money between accounts in the two
/// clusters. Each transfer is one transaction, which commits in both clusters or in neither. Every second, another
/// transaction reads all accounts and the total is printed. The run ends after --seconds or on Ctrl-C. The last line
/// and the exit code show whether the total is unchanged.
#[derive(Parser, Debug)]
#[command(
    after_help = "While it runs, try in another shell:\n  etcdctl --endpoints 127.0.0.1:21001 get --prefix account/\n  quoratectl \
                        --endpoints 127.0.0.1:21001 tx execute a: get account/0 b: get account/0"
)]
struct Args {
    /// Path of the quorate-node binary
    #[arg(long, value_name = "PATH")]
    node: PathBuf,
    /// Duration of the run
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 4)]
    clients: usize,
    /// Seconds between leader kills; 0 disables them
    #[arg(long, default_value_t = 5)]
    kill_every: u64,
    /// The first of the 18 consecutive ports on which the members listen
    #[arg(long, default_value_t = 21_000)]
    first_port: u16,
}

/// Counters and the stop flag that all clients share.
#[derive(Default)]
struct Progress {
    is_over: AtomicBool,
    moved: AtomicU64,
    refused: AtomicU64,
    last_refusal: Mutex<String>,
}

impl Progress {
    async fn transfer(&self, bank: Bank) -> Result<()> {
        while !self.is_over.load(Ordering::Relaxed) {
            match bank.transfer().await? {
                Moved::Yes => drop(self.moved.fetch_add(1, Ordering::Relaxed)),
                Moved::No(why) => {
                    self.refused.fetch_add(1, Ordering::Relaxed);
                    *self.last_refusal.lock().unwrap_or_else(PoisonError::into_inner) = why;
                }
            }
        }
        Ok(())
    }

    fn describe(&self) -> String {
        let (moved, refused) = (self.moved.load(Ordering::Relaxed), self.refused.load(Ordering::Relaxed));
        let why = self.last_refusal.lock().unwrap_or_else(PoisonError::into_inner);
        let why = if why.is_empty() { String::new() } else { format!(", the last: {why}") };
        format!("{moved} transfers, {refused} aborted and retried{why}")
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    ensure!(args.clients > 0, "--clients 0: at least one client is required");
    let dir = tempfile::Builder::new().prefix("quorate-transfer-").tempdir()?;
    let outcome = run(&args, dir.path()).await;
    if outcome.is_err() {
        println!("logs and data of the members are kept in {}", dir.keep().display());
    }
    let (total, before) = outcome?;
    if total != before {
        println!("total {total} CHANGED from {before}");
        std::process::exit(1);
    }
    println!("total {total} unchanged");
    Ok(())
}

/// Runs the example. Returns the final and the initial total.
async fn run(args: &Args, dir: &std::path::Path) -> Result<(i64, i64)> {
    let started = Instant::now();
    let say = move |text: String| println!("{:5.1} s  {text}", started.elapsed().as_secs_f64());
    say(format!("starting two clusters of three members each from the binary {}", args.node.display()));
    let mut a = Cluster::start(&args.node, dir, 0, args.first_port)?;
    let mut b = Cluster::start(&args.node, dir, 1, args.first_port)?;
    let urls = [a.client_urls(), b.client_urls()];
    let participants = [0, 1].map(|at| (NAMES[at], urls[at].join(",")));
    for cluster in [&a, &b] {
        cluster.introduce(&participants).await?;
    }
    participants.iter().for_each(|(name, urls)| say(format!("cluster {name} answers at {urls}")));
    let bank = Bank::connect(urls).await?;
    let before = bank.open().await?;
    say(format!("the accounts in both clusters total {before}; transferring money for {} s", args.seconds));

    let progress = Arc::new(Progress::default());
    let mut clients = JoinSet::new();
    for _ in 0..args.clients {
        let (progress, bank) = (progress.clone(), bank.clone());
        clients.spawn(async move { progress.transfer(bank).await });
    }
    let changed = tokio::select! {
        () = sleep(Duration::from_secs(args.seconds)) => None,
        () = interrupted() => None,
        changed = watch_total(&bank, before, |total| say(format!("total {total}  {}", progress.describe()))) => Some(changed?),
        killed = kill_leaders([&mut a, &mut b], args.kill_every, say) => return Err(killed),
        Some(ended) = clients.join_next() => return ended?.and(Err(anyhow!("a client stopped unexpectedly"))),
    };
    if let Some(total) = changed {
        return Ok((total, before));
    }
    progress.is_over.store(true, Ordering::Relaxed);
    let last_total = async {
        while let Some(ended) = clients.join_next().await {
            ended??;
        }
        bank.total().await
    };
    let total = timeout(END_LIMIT, last_total).await.context("timed out waiting for transactions to finish")??;
    say(progress.describe());
    Ok((total, before))
}

/// Reads the total balance periodically. Returns only if the total differs from `before`.
async fn watch_total(bank: &Bank, before: i64, report_total: impl Fn(i64)) -> Result<i64> {
    loop {
        let total = bank.total().await?;
        report_total(total);
        if total != before {
            return Ok(total);
        }
        sleep(TOTAL_EVERY).await;
    }
}

/// Kills the leader of each cluster in turn. Returns only on an error.
async fn kill_leaders(clusters: [&mut Cluster; 2], every_seconds: u64, say: impl Fn(String)) -> Error {
    if every_seconds == 0 {
        std::future::pending::<()>().await;
    }
    for at in (0..2).cycle() {
        sleep(Duration::from_secs(every_seconds)).await;
        match clusters[at].kill_leader().await {
            Ok((killed, next)) => say(format!("killed {killed}, the leader of {}; now {next} leads", NAMES[at])),
            Err(error) => return error,
        }
    }
    unreachable!("`cycle` never ends")
}

/// Waits for Ctrl-C or SIGTERM.
async fn interrupted() {
    let Ok(mut terminated) = signal(SignalKind::terminate()) else { return };
    tokio::select! { _ = tokio::signal::ctrl_c() => {}, _ = terminated.recv() => {} }
}
