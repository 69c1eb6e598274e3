//! `cargo xtask bench contention`: measures the commit rate of transactions that all write the same key and the same
//! PostgreSQL row. The baseline is the same workload with a second Quorate cluster in place of PostgreSQL.

use std::fs::File;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use quorate_proto::quorate::v1::transactions_client::TransactionsClient;
use quorate_proto::quorate::v1::{ExecuteRequest, ListTransactionsRequest, Share, TransactionState};
use quorate_testbed::postgres::Postgres;
use quorate_testbed::{LOOPBACK, OwnedProcess, free_port};
use serde_json::json;
use tonic::transport::Channel;

use super::cluster::BenchCluster;
use super::rounds::PairedRounds;
use super::setup::{BenchSetup, wait_for};
use super::table::ResultTable;
use crate::transfers::put;

/// The two alternatives for the second participant of a purchase transaction.
const PAYEES: [&str; 2] = ["postgres", "cluster"];
/// Each buyer begins a new transaction as soon as its last one has committed or aborted.
const BUYERS: usize = 4;
const LOCK_WAITS_MS: [u64; 2] = [0, 2_000];

type Coordinator = TransactionsClient<Channel>;

pub async fn run(setup: &BenchSetup) -> Result<()> {
    // PostgreSQL runs without a standby, so each cluster has one member.
    let (stock, billing) = (BenchCluster::start(setup, 1, &[]).await?, BenchCluster::start(setup, 1, &[]).await?);
    let postgres = Postgres::create();
    // Quorate flushes every commit, so enable fsync in PostgreSQL too for a fair comparison.
    postgres.sql("ALTER SYSTEM SET fsync = on");
    postgres.sql("SELECT pg_reload_conf(); CREATE TABLE accounts AS SELECT 0 AS spent");
    let address = format!("{LOOPBACK}:{}", free_port());
    let _adapter = start_adapter(setup, &address, &postgres)?;
    let participants =
        [("stock", stock.endpoints()), (PAYEES[0], format!("http://{address}")), (PAYEES[1], billing.endpoints())];
    for cluster in [&stock, &billing] {
        cluster.administrator().await?.add_participants(&participants).await?;
    }
    let coordinator = TransactionsClient::new(stock.channels()?.remove(0));
    for payee in PAYEES {
        wait_for("the first transaction", async || {
            ensure!(buy(coordinator.clone(), payee, 0).await?, "it was aborted");
            Ok(())
        })
        .await?;
    }
    let mut table = ResultTable::new("`lock_wait_ms` | With PostgreSQL | With a second cluster | Ratio");
    for lock_wait_ms in LOCK_WAITS_MS {
        let rounds = PairedRounds::run(setup.rounds, &PAYEES, async |payee| {
            commit_rate(&coordinator, payee, lock_wait_ms, setup.duration).await
        })
        .await?;
        table.row(&[&lock_wait_ms.to_string()], &rounds.compare(|rate| *rate));
    }
    Ok(())
}

fn start_adapter(setup: &BenchSetup, address: &str, postgres: &Postgres) -> Result<OwnedProcess> {
    let config = json!({
        "listen": address,
        "database": {"url": format!("postgres://admin@127.0.0.1:{}/postgres", postgres.port)},
        "statements": {"charge": {"sql": "UPDATE accounts SET spent = spent + $1", "rows": 1}},
    });
    let file = setup.dir.join("adapter.yaml");
    std::fs::write(&file, config.to_string())?;
    let log = File::create(file.with_extension("log"))?;
    OwnedProcess::spawn(setup.command("quorate-postgres").arg("--config").arg(file).stderr(log))
}

async fn commit_rate(coordinator: &Coordinator, payee: &str, lock_wait_ms: u64, duration: Duration) -> Result<f64> {
    wait_for("earlier transactions to finish", async || {
        let open = coordinator.clone().list(ListTransactionsRequest::default()).await?.into_inner().coordinated;
        ensure!(open.is_empty(), "{} are open", open.len());
        Ok(())
    })
    .await?;
    let began = Instant::now();
    let buyer = async || {
        let mut commits = 0;
        while began.elapsed() < duration {
            commits += u32::from(buy(coordinator.clone(), payee, lock_wait_ms).await?);
        }
        anyhow::Ok(commits)
    };
    let commits: u32 = try_join_all((0..BUYERS).map(|_| buyer())).await?.into_iter().sum();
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
