//! Many processes sell from one stock, under one lock, and some of them sleep at the worst moment.
//!
//! ```text
//! cargo run -p quorate-node --example fencing -- --endpoint http://127.0.0.1:2379
//! cargo run -p quorate-node --example fencing -- --endpoint http://127.0.0.1:2379 --without-fence
//! ```
//!
//! Each seller takes the lock, reads how much is left, and writes one less with a receipt. Now and then one is frozen (`SIGSTOP`) in
//! between, until its lease has ended and others have sold on. When it wakes it still believes that it holds the lock. Its write carries the fence that
//! the lock's answer gave it, so the cluster refuses it. Without the fence the stock is sold twice.
//!
//! What was sold is counted by an auditor. Two processes stand for that post; the second takes over when the first one resigns or dies.

use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use quorate_client::{Client, ClientConfig, Keys, Outcome, Reason, Txn};
use tokio::time::sleep;

const LOCK: &str = "inventory/lock";
const STOCK: &str = "inventory/stock";
/// One key for each thing sold.
const RECEIPTS: &str = "inventory/sold/";
const AUDITOR: &str = "inventory/auditor";
const AUDITORS: u64 = 2;
/// How much the auditor has counted.
const COUNTED: &str = "inventory/counted";
const COUNTED_EVERY: Duration = Duration::from_millis(500);
/// It is there once all sellers have gone.
const CLOSED: &str = "inventory/closed";
const AUDITOR_TTL: Duration = Duration::from_secs(10);
/// Longer than a lease lives.
const FROZEN_SECONDS: u64 = 4;

#[derive(Parser, Debug)]
struct Args {
    /// Any member
    #[arg(long, default_value = "http://127.0.0.1:2379")]
    endpoint: String,
    /// Things to sell
    #[arg(long, default_value_t = 200)]
    stock: u64,
    #[arg(long, default_value_t = 8)]
    sellers: u64,
    /// Each seller is frozen whenever it has had the lock so many times
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    frozen_every: u64,
    /// Seconds until the lock of a frozen seller is free again
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3))]
    ttl: u64,
    /// Write without the fence, to see what it is for
    #[arg(long)]
    without_fence: bool,
    /// This process is the seller of this number
    #[arg(long, hide = true)]
    seller: Option<u64>,
    /// This process stands for auditor, under this number
    #[arg(long, hide = true)]
    auditor: Option<u64>,
}

/// `node/tests/inventory.rs` calls it as well.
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

/// Starts this program again with one more argument, once for each number.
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

/// Fills the stock, lets sellers sell until nothing is left, and looks at what the auditor has counted.
async fn supervise(client: &Client, args: &Args) -> Result<()> {
    client.delete(Keys::prefix("inventory/")).await?;
    client.put(STOCK, args.stock.to_string()).await?;
    let (auditors, sellers) = (start("--auditor", AUDITORS)?, start("--seller", args.sellers)?);
    await_all(sellers, "a seller")?;
    client.put(CLOSED, "").await?;
    await_all(auditors, "an auditor")?;
    let sold = number_at(client, COUNTED).await?;
    println!("{} in stock, {sold} sold", args.stock);
    ensure!(sold == args.stock, "the stock was not sold once");
    Ok(())
}

/// Counts what is sold while it is elected, and a last time when all sellers have gone.
async fn audit(client: &Client, number: u64) -> Result<()> {
    loop {
        let elected = client.campaign(AUDITOR, number.to_string(), AUDITOR_TTL).await?;
        println!("auditor {number} is elected");
        while !elected.is_lost() {
            let is_last = client.get(CLOSED).await?.is_some();
            let sold = client.range(Keys::prefix(RECEIPTS)).await?.count;
            match elected.put(COUNTED, sold.to_string()).await {
                // The process was paused after the check above.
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

/// This process stands still for a while, as under a hypervisor that has no time for it.
fn freeze() -> Result<()> {
    let pid = std::process::id();
    let mut alarm = Command::new("sh").args(["-c", &format!("sleep {FROZEN_SECONDS}; kill -s CONT {pid}")]).spawn()?;
    Command::new("kill").args(["-s", "STOP", &pid.to_string()]).status()?;
    alarm.wait()?;
    Ok(())
}

/// Sells one after the other until nothing is left.
async fn sell(client: &Client, args: &Args, number: u64) -> Result<()> {
    for turn in 1.. {
        let lock = client.lock(LOCK, Duration::from_secs(args.ttl)).await?;
        let left = number_at(client, STOCK).await?;
        if left == 0 {
            lock.release().await?;
            break;
        }
        // Not all at once.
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
