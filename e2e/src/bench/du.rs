//! `cargo xtask bench du`: measures the duration of `quoratectl du` on large stores, and compares it with the duration
//! of reading one key.

use std::num::NonZeroUsize;
use std::time::Instant;

use anyhow::Result;
use clap::Args;

use super::cluster::BenchCluster;
use super::fill::StoreFill;
use super::rounds::PairedRounds;
use super::setup::{BenchSetup, output};
use super::table::ResultTable;

#[derive(Args, Debug)]
pub struct DuBenchOptions {
    /// Number of keys in each store
    #[arg(long, default_value = "1000000")]
    keys: NonZeroUsize,
}

struct StoreLayout {
    name: &'static str,
    key: fn(usize) -> String,
    /// The command of each table row.
    rows: &'static [&'static str],
}

const LAYOUTS: [StoreLayout; 3] = [
    StoreLayout {
        name: "40 resources, 500 namespaces",
        key: |number| format!("/registry/resource{}/namespace{}/object{number}", number % 40, number / 40 % 500),
        rows: &["du", "du --kubernetes --depth=2", "du --kubernetes=namespace"],
    },
    StoreLayout { name: "One prefix per key", key: |number| format!("orders/{number}/total"), rows: &["du orders/"] },
    StoreLayout {
        name: "No separator",
        key: |number| format!("session{number}"),
        rows: &["du", "du --separator= --depth=3"],
    },
];

pub async fn run(options: &DuBenchOptions, setup: &BenchSetup) -> Result<()> {
    let mut table = ResultTable::new("Keys | Command | ms | `get` ms | Ratio");
    for StoreLayout { name, key, rows } in LAYOUTS {
        let cluster = BenchCluster::start(setup, 1, &["--quota-backend-bytes=8000000000"]).await?;
        StoreFill { keys: options.keys.get(), key, value_bytes: 5, batch_keys: 128 }.write(cluster.url(0)).await?;
        for &du in rows {
            let rounds = PairedRounds::run(setup.rounds, &[du, "get absent"], async |words| {
                let began = Instant::now();
                output(setup.command("quoratectl").args(["--endpoints", cluster.url(0)]).args(words.split(' ')))?;
                Ok(began.elapsed())
            })
            .await?;
            table.row(&[name, &format!("`{du}`")], &rounds.compare(|time| time.as_secs_f64() * 1e3));
        }
    }
    Ok(())
}
