//! Demonstrates fencing: several processes sell items from a shared inventory under a lock, and some are paused while
//! they hold the lock.
//!
//! ```text
//! cargo run -p quorate-node --example fencing -- --endpoint http://127.0.0.1:2379
//! cargo run -p quorate-node --example fencing -- --endpoint http://127.0.0.1:2379 --without-fence
//! ```
//!
//! Each seller acquires the lock, reads the stock, decrements it and writes a receipt. Occasionally a seller is frozen
//! with `SIGSTOP` between the read and the write. It stays frozen until its lease has expired and other sellers have
//! sold more items. When the seller resumes, it still assumes that it holds the lock. Its write carries the outdated
//! fencing token of that lock, so the cluster rejects the write. Without the token, items would be sold twice.
//!
//! An elected auditor counts the sales. Two processes campaign for the role, and the second takes over if the first
//! resigns or dies.

use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use quorate_client::{Client, ClientConfig, Keys, Outcome, Reason, Txn};
use tokio::time::sleep;

const LOCK: &str = "inventory/lock";
const STOCK: &str = "inventory/stock";
/// Prefix of the receipts, one key per item sold.
const RECEIPTS: &str = "inventory/sold/";
const AUDITOR: &str = "inventory/auditor";
const AUDITORS: u64 = 2;
/// The number of sales that the auditor has counted.
const COUNTED: &str = "inventory/counted";
const COUNTED_EVERY: Duration = Duration::from_millis(500);
/// The key that is created once all sellers have exited.
const CLOSED: &str = "inventory/closed";
const AUDITOR_TTL: Duration = Duration::from_secs(10);
/// How long a seller stays frozen. This is longer than the TTL of the lock's lease.
const FROZEN_SECONDS: u64 = 4;

#[derive(Parser, Debug)]
struct Args {
    /// Client URL of any member
    #[arg(long, default_value = "http://127.0.0.1:2379")]
    endpoint: String,
    /// Number of items to sell
    #[arg(long, default_value_t = 200)]
    stock: u64,
    #[arg(long, default_value_t = 8)]
    sellers: u64,
    /// Freeze each seller on every Nth lock acquisition, where N is this value
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    frozen_every: u64,
    /// TTL of the lock in seconds; a seller that is frozen for longer loses the lock
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3))]
    ttl: u64,
    /// Write without the fencing token, to show the resulting double sales
    #[arg(long)]
    without_fence: bool,
    /// Run as the seller with this number
    #[arg(long, hide = true)]
    seller: Option<u64>,
    /// Run as the auditor candidate with this number
    #[arg(long, hide = true)]
    auditor: Option<u64>,
}

/// The entry point of the example. `node/tests/inventory.rs` also calls this function.
#[tokio::main(worker_threads = 1)]
pub async fn main() -> Result<()> {
    let args = Args::parse();
    let client = Client::connect(ClientConfig::new([&args.endpoint])).await?;
    match (args.seller, args.auditor) {
        (Some(number), _) => sell(&client, &args, number).await,
        (None, Some(number)) => audit(&client, number).await,
        (None, None) => supervise(&client, &args).await,
    }
}

/// Starts `count` copies of this program, each with the flag `role` and its own number.
fn start(role: &str, count: u64) -> Result<Vec<Child>> {
    let start = |number: u64| {
        let mut process = Command::new(std::env::current_exe()?);
        Ok(process.args(std::env::args_os().skip(1)).args([role, &number.to_string()]).spawn()?)
    };
    (0..count).map(start).collect()
}

fn await_all(processes: Vec<Child>, what: &str) -> Result<()> {
    for mut process in processes {
        ensure!(process.wait()?.success(), "{what} failed");
    }
    Ok(())
}

/// Creates the stock, runs the sellers until it is sold out, and checks the auditor's count.
async fn supervise(client: &Client, args: &Args) -> Result<()> {
    client.delete(Keys::prefix("inventory/")).await?;
    client.put(STOCK, args.stock.to_string()).await?;
    let (auditors, sellers) = (start("--auditor", AUDITORS)?, start("--seller", args.sellers)?);
    // The auditors must also stop after a seller has failed.
    let selling = await_all(sellers, "a seller");
    client.put(CLOSED, "").await?;
    selling.and(await_all(auditors, "an auditor"))?;
    let sold = number_at(client, COUNTED).await?;
    println!("{} in stock, {sold} sold", args.stock);
    ensure!(sold == args.stock, "the stock was not sold exactly once");
    Ok(())
}

/// Counts the sales for as long as this process is the elected auditor. Makes a final count after all sellers have
/// exited.
async fn audit(client: &Client, number: u64) -> Result<()> {
    loop {
        let elected = client.campaign(AUDITOR, number.to_string(), AUDITOR_TTL).await?;
        println!("auditor {number} is elected");
        while !elected.is_lost() {
            let is_last = client.get(CLOSED).await?.is_some();
            let sold = client.range(Keys::prefix(RECEIPTS)).await?.count;
            match elected.put(COUNTED, sold.to_string()).await {
                // This process lost the election after the `is_lost` check above, for example because it was paused.
                Err(error) if error.reason() == Reason::LockLost => break,
                result => drop(result?),
            }
            if is_last {
                return Ok(elected.resign().await?);
            }
            sleep(COUNTED_EVERY).await;
        }
    }
}

async fn number_at(client: &Client, key: &str) -> Result<u64> {
    let found = client.get(key).await?.with_context(|| format!("there is no {key}"))?;
    Ok(std::str::from_utf8(&found.value)?.parse()?)
}

/// Pauses this process for a while, as a hypervisor might pause a VM.
fn freeze() -> Result<()> {
    let pid = std::process::id();
    Command::new("sh")
        .args(["-c", &format!("kill -s STOP {pid}; sleep {FROZEN_SECONDS}; kill -s CONT {pid}")])
        .status()?;
    Ok(())
}

/// Sells one item at a time until the stock is empty.
async fn sell(client: &Client, args: &Args, number: u64) -> Result<()> {
    for turn in 1.. {
        let lock = client.lock(LOCK, Duration::from_secs(args.ttl)).await?;
        let left = number_at(client, STOCK).await?;
        if left == 0 {
            lock.release().await?;
            break;
        }
        // Add the seller's number, so that different sellers freeze on different turns.
        if (turn + number).is_multiple_of(args.frozen_every) {
            freeze()?;
        }
        let sale = Txn::new().put(STOCK, (left - 1).to_string()).put(format!("{RECEIPTS}{number}-{turn}"), "sold");
        let writer: &Client = if args.without_fence { client } else { &lock };
        match writer.txn(sale).await {
            Err(error) if error.outcome() == Outcome::NotApplied => println!("seller {number} sold nothing: {error}"),
            result => drop(result?),
        }
    }
    Ok(())
}
