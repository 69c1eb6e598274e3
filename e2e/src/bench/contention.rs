//! `cargo xtask bench contention`: measures the commit rate of transactions that all write the same key and the same PostgreSQL row.
//! The baseline is the same workload with a second Quorate cluster in place of PostgreSQL.

use std::fs::File;
use std::num::NonZeroU8;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use futures::future::try_join_all;
use quorate_proto::quorate::v1::transactions_client::TransactionsClient;
use quorate_proto::quorate::v1::{ExecuteRequest, ListTransactionsRequest, Share, TransactionState};
use quorate_testbed::postgres::Postgres;
use quorate_testbed::{LOOPBACK, OwnedProcess, free_port};
use serde_json::json;
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tonic::transport::Channel;

use super::cluster::BenchCluster;
use super::measure::median;
use super::programs::BenchPrograms;
use super::transactions::{START_LIMIT, START_POLL, channel, introduce};
use crate::poll;
use crate::transfers::put;

/// The two alternatives for the second participant of a purchase transaction.
const PAYEES: [&str; 2] = ["postgres", "cluster"];
const LOCK_WAITS_MS: [u64; 2] = [0, 2_000];

type Coordinator = TransactionsClient<Channel>;

#[derive(Args, Debug)]
pub struct ContentionOptions {
    /// Concurrent clients; each begins a new transaction as soon as its last one has committed or aborted
    #[arg(long, default_value = "4")]
    buyers: NonZeroU8,
    /// Members in each cluster; PostgreSQL runs without a standby
    #[arg(long, default_value = "1")]
    members: NonZeroU8,
    /// Number of paired rounds; the table shows medians
    #[arg(long, default_value = "5")]
    rounds: NonZeroU8,
    /// Length of one round
    #[arg(long, default_value = "3s", value_parser = quorate_duration::parse)]
    duration: Duration,
}

pub fn run(options: &ContentionOptions, programs: &BenchPrograms) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let start = |name| BenchCluster::with_admin(&programs.node(), &dir.path().join(name), options.members.get());
    let clusters = [start("stock")?, start("billing")?];
    let postgres = Postgres::create();
    // Quorate flushes every commit, so enable fsync in PostgreSQL too for a fair comparison.
    postgres.sql("ALTER SYSTEM SET fsync = on");
    postgres.sql("SELECT pg_reload_conf(); CREATE TABLE accounts AS SELECT 0 AS spent");
    let address = format!("{LOOPBACK}:{}", free_port());
    let _adapter = start_adapter(programs, dir.path(), &address, &postgres)?;
    block_in_place(|| Handle::current().block_on(measure(options, &clusters, &address)))
}

fn start_adapter(programs: &BenchPrograms, dir: &Path, address: &str, postgres: &Postgres) -> Result<OwnedProcess> {
    let config = json!({
        "listen": address,
        "database": {"url": format!("postgres://admin@127.0.0.1:{}/postgres", postgres.port)},
        "statements": {"charge": {"sql": "UPDATE accounts SET spent = spent + $1", "rows": 1}},
    });
    let file = dir.join("adapter.yaml");
    std::fs::write(&file, config.to_string())?;
    let log = File::create(file.with_extension("log"))?;
    OwnedProcess::spawn(Command::new(programs.postgres_adapter()).arg("--config").arg(file).stderr(log))
}

async fn measure(options: &ContentionOptions, clusters: &[BenchCluster; 2], adapter: &str) -> Result<()> {
    let [stock, billing] = clusters.each_ref().map(|cluster| cluster.endpoints.join(","));
    introduce(clusters, [("stock", stock), (PAYEES[0], format!("http://{adapter}")), (PAYEES[1], billing)]).await?;
    let coordinator = TransactionsClient::new(channel(&clusters[0].endpoints[0])?);
    for payee in PAYEES {
        poll::until("the first transaction", START_LIMIT, START_POLL, async || {
            ensure!(buy(coordinator.clone(), payee, 0).await?, "it was aborted");
            Ok(())
        })
        .await?;
    }
    println!("{} buyers of one item, commits per second, median of {} paired rounds", options.buyers, options.rounds);
    println!("{:<14}{:>12}{:>14}{:>8}", "lock_wait_ms", "PostgreSQL", "two clusters", "ratio");
    for lock_wait_ms in LOCK_WAITS_MS {
        let mut rounds = Vec::new();
        for round in 0..usize::from(options.rounds.get()) {
            let mut rates = [0.0; 2];
            for side in [round % 2, 1 - round % 2] {
                rates[side] = commit_rate(options, &coordinator, PAYEES[side], lock_wait_ms).await?;
            }
            rounds.push([rates[0], rates[1], rates[0] / rates[1]]);
        }
        let [postgres, cluster, ratio] = [0, 1, 2].map(|at| median(rounds.iter().map(|round| round[at]).collect()));
        println!("{lock_wait_ms:<14}{postgres:>12.1}{cluster:>14.1}{ratio:>8.2}");
    }
    println!("Target: a commit rate ratio (PostgreSQL / two clusters) of at least 0.5.");
    Ok(())
}

async fn commit_rate(
    options: &ContentionOptions,
    coordinator: &Coordinator,
    payee: &str,
    lock_wait_ms: u64,
) -> Result<f64> {
    poll::until("earlier transactions to finish", START_LIMIT, START_POLL, async || {
        let open = coordinator.clone().list(ListTransactionsRequest::default()).await?.into_inner().coordinated;
        ensure!(open.is_empty(), "{} are open", open.len());
        Ok(())
    })
    .await?;
    let began = Instant::now();
    let buyer = async || {
        let mut commits = 0;
        while began.elapsed() < options.duration {
            commits += u32::from(buy(coordinator.clone(), payee, lock_wait_ms).await?);
        }
        anyhow::Ok(commits)
    };
    let commits: u32 = try_join_all((0..options.buyers.get()).map(|_| buyer())).await?.into_iter().sum();
    Ok(f64::from(commits) / began.elapsed().as_secs_f64())
}

/// Returns whether the purchase committed. PostgreSQL runs the put as a call of the statement `charge`.
async fn buy(mut coordinator: Coordinator, payee: &str, lock_wait_ms: u64) -> Result<bool> {
    let share = |participant: &str, key: &str| Share {
        participant: participant.to_owned(),
        operations: vec![put(key.to_owned(), "[1]".to_owned())],
        compare: Vec::new(),
    };
    let shares = vec![share("stock", "apples"), share(payee, "charge")];
    let response = coordinator.execute(ExecuteRequest { shares, lock_wait_ms, ..Default::default() }).await?;
    Ok(response.get_ref().state() == TransactionState::Committed)
}
