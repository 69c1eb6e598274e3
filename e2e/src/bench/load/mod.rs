//! Generates closed-loop load on any cluster that serves the etcd v3 API, and prints the results as one JSON line.

mod call;
mod logins;
mod workloads;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use tokio::time::Interval;

use crate::chaos::members::{channel, status};
use call::{CallArgs, KEYS, LoadClient};
use logins::LoginLoadArgs;
use workloads::ControlPlaneArgs;

/// Number of clients that share one connection, as they would with a pooled client library.
const CLIENTS_PER_CONNECTION: usize = 8;
const CONNECT_LIMIT: Duration = Duration::from_secs(10);

#[derive(Args, Debug, Clone)]
pub struct LoadArgs {
    #[arg(long, value_delimiter = ',', required = true)]
    endpoints: Vec<String>,
    #[command(flatten)]
    call: CallArgs,
    #[command(flatten)]
    workload: ControlPlaneArgs,
    #[command(flatten)]
    login: LoginLoadArgs,
    #[arg(long, default_value_t = 1)]
    clients: usize,
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Limit all clients together to this many requests per second
    #[arg(long)]
    rate: Option<NonZeroU32>,
    /// Run until standard input is closed
    #[arg(long, conflicts_with = "seconds")]
    until_eof: bool,
}

/// The measurements of one load client.
#[derive(Debug, Default)]
struct Worked {
    latencies_us: Vec<u32>,
    failed: u64,
    /// The first error that the client received.
    error: Option<String>,
}

pub async fn run(mut args: LoadArgs) -> Result<()> {
    let endpoints = leader_first(args.endpoints).await;
    if let Some(time) = args.workload.run(&endpoints[0]).await? {
        println!("{}", time.as_secs_f64() * 1e3);
        return Ok(());
    }
    let connections = args.clients.div_ceil(CLIENTS_PER_CONNECTION);
    let written = match &args.call.after_write_to {
        Some(url) => Some(channel(url, CONNECT_LIMIT).await?),
        None => None,
    };
    let mut channels = Vec::new();
    for n in 0..connections {
        channels.push(channel(&endpoints[n % endpoints.len()], CONNECT_LIMIT).await?);
    }
    if let Some(token) = args.login.token(&channels[0]).await? {
        args.call.headers.push(("token".parse()?, token));
    }
    args.call.prepare(&channels[0]).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let started = Instant::now();
    let caller = |n: usize| LoadClient::new(&args.call, channels[n % connections].clone(), written.clone());
    // Give each client a different start offset within the pacing interval, so that the requests do not arrive in bursts.
    let pace = |n: usize| {
        let gap = Duration::from_secs(1) / args.rate?.get();
        Some(tokio::time::interval_at((started + gap * n as u32).into(), gap * args.clients as u32))
    };
    let workers: Vec<_> =
        (0..args.clients).map(|n| tokio::spawn(client(caller(n), n, pace(n), stop.clone()))).collect();
    if args.until_eof {
        tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await?;
    } else {
        tokio::time::timeout(Duration::from_secs_f64(args.seconds), args.login.repeat(&channels))
            .await
            .unwrap_or(Ok(()))?;
    }
    stop.store(true, Ordering::Relaxed);
    let (mut latencies_us, mut failed, mut error) = (Vec::new(), 0, None);
    for worker in workers {
        let mut worked = worker.await.context("a client panicked")?;
        latencies_us.append(&mut worked.latencies_us);
        failed += worked.failed;
        error = error.or(worked.error);
    }
    let elapsed = started.elapsed().as_secs_f64();
    let error = error.unwrap_or_default();
    ensure!(!latencies_us.is_empty(), "no request succeeded, {failed} failed: {error}");
    latencies_us.sort_unstable();
    let at = |quantile: usize| latencies_us[(latencies_us.len() - 1) * quantile / 1000];
    println!(
        "{}",
        serde_json::json!({
            "operations": latencies_us.len(), "failed": failed, "ratePerSecond": latencies_us.len() as f64 / elapsed,
            "p50Us": at(500), "p99Us": at(990), "error": error,
        })
    );
    Ok(())
}

/// Moves the leader's endpoint to the front of the list. Followers forward requests to the leader, so a single client's results would
/// otherwise depend on which member won the election.
async fn leader_first(mut endpoints: Vec<String>) -> Vec<String> {
    for at in 0..endpoints.len() {
        let leads = status(&endpoints[at]).await.is_ok_and(|s| s.header.is_some_and(|h| h.member_id == s.leader));
        if leads {
            endpoints.rotate_left(at);
            break;
        }
    }
    endpoints
}

async fn client(mut caller: LoadClient, n: usize, mut pace: Option<Interval>, stop: Arc<AtomicBool>) -> Worked {
    // Each client steps through the keys with a fixed stride, so that both sides of a comparison do equal work without a random source.
    let mut key = n as u64 * 7919;
    let mut worked = Worked::default();
    while !stop.load(Ordering::Relaxed) {
        if let Some(pace) = &mut pace {
            pace.tick().await;
        }
        key = (key + 104_729) % KEYS;
        match caller.call(key).await {
            Ok(took) => worked.latencies_us.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX)),
            Err(status) => {
                worked.failed += 1;
                worked.error.get_or_insert_with(|| format!("{:?}: {}", status.code(), status.message()));
            }
        }
    }
    worked
}
