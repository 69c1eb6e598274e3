//! `cargo xtask bench du`: measures the duration of `quoratectl du` on large stores, and compares it with the duration of reading one
//! key.

use std::num::NonZeroUsize;
use std::process::Command;
use std::time::Instant;

use anyhow::Result;
use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_client::{Client, ClientConfig, Txn};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::cluster::BenchCluster;
use super::measure::{median, wait_for};
use super::programs::{BenchPrograms, output};

const PUTS_PER_TXN: usize = 128;

#[derive(Args, Debug)]
pub struct DuBenchOptions {
    /// Number of keys in each store
    #[arg(long, default_value = "1000000")]
    keys: NonZeroUsize,
    /// Number of paired rounds; the table shows medians
    #[arg(long, default_value = "9")]
    rounds: NonZeroUsize,
}

struct StoreLayout {
    name: &'static str,
    key: fn(usize) -> String,
    /// The argument lists for `du`. Each list gives one table row.
    rows: &'static [&'static [&'static str]],
}

const LAYOUTS: [StoreLayout; 3] = [
    StoreLayout {
        name: "40 resources, 500 namespaces",
        key: |number| format!("/registry/resource{}/namespace{}/object{number}", number % 40, number / 40 % 500),
        rows: &[&[], &["--kubernetes", "--depth=2"], &["--kubernetes=namespace"]],
    },
    StoreLayout { name: "one prefix per key", key: |number| format!("orders/{number}/total"), rows: &[&["orders/"]] },
    StoreLayout {
        name: "no separator",
        key: |number| format!("session{number}"),
        rows: &[&[], &["--separator=", "--depth=3"]],
    },
];

pub fn run(options: &DuBenchOptions, programs: &BenchPrograms) -> Result<()> {
    println!(
        "{} keys, one member, median of {} paired rounds. Times include the process start.",
        options.keys, options.rounds
    );
    println!("{:<30}{:<28}{:>8}{:>8}{:>7}", "keys", "du", "du ms", "get ms", "ratio");
    for layout in &LAYOUTS {
        let dir = tempfile::tempdir()?;
        let cluster = BenchCluster::start(&programs.node(), dir.path(), 1, &["--quota-backend-bytes=8000000000"])?;
        let endpoint = &cluster.endpoints[0];
        let call = ["--endpoints", endpoint.as_str(), "--operation", "put"].map(str::to_owned);
        wait_for(&programs.e2e(), &cluster, &call, "the member")?;
        block_in_place(|| Handle::current().block_on(fill(endpoint, layout, options.keys.get())))?;
        let time_ms = |verb: &str, args: &[&str]| -> Result<f64> {
            let (mut command, began) = (Command::new(programs.node().with_file_name("quoratectl")), Instant::now());
            output(command.args(["--endpoints", endpoint.as_str(), verb]).args(args))?;
            Ok(began.elapsed().as_secs_f64() * 1e3)
        };
        for args in layout.rows {
            let pair = |_| Ok([time_ms("du", args)?, time_ms("get", &["absent"])?]);
            let pairs: Vec<[f64; 2]> = (0..options.rounds.get()).map(pair).collect::<Result<_>>()?;
            let of = |pick: fn(&[f64; 2]) -> f64| median(pairs.iter().map(pick).collect());
            let (du, get, ratio) = (of(|pair| pair[0]), of(|pair| pair[1]), of(|pair| pair[0] / pair[1]));
            println!("{:<30}{:<28}{du:>8.1}{get:>8.1}{ratio:>7.1}", layout.name, args.join(" "));
        }
    }
    Ok(())
}

async fn fill(endpoint: &str, layout: &StoreLayout, keys: usize) -> Result<()> {
    let client = Client::connect(ClientConfig::new([endpoint])).await?;
    let batches = (0..keys).step_by(PUTS_PER_TXN).map(|first| {
        let numbers = first..keys.min(first + PUTS_PER_TXN);
        client.txn(numbers.fold(Txn::new(), |txn, number| txn.put((layout.key)(number), "value")))
    });
    stream::iter(batches).buffer_unordered(8).try_for_each(|_| std::future::ready(Ok(()))).await?;
    Ok(())
}
