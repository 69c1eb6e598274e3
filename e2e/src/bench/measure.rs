//! Runs the load generator and collects its results.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::cluster::BenchCluster;
use super::programs::output;

/// The results of one round.
#[derive(Clone, Copy, Debug)]
pub struct Measurement {
    pub rate: f64,
    pub p50: f64,
    pub p99: f64,
    pub cpu: f64,
    pub rss: f64,
}

/// Runs one round. `call` holds the `quorate-e2e load` flags that select the endpoints and the operation.
pub fn measure(
    load: &Path,
    cluster: &BenchCluster,
    call: &[String],
    clients: usize,
    seconds: f64,
) -> Result<Measurement> {
    let before = cluster.cpu_us()?;
    let mut command = Command::new(load);
    command.arg("load").args(call).args(["--clients", &clients.to_string(), "--seconds", &seconds.to_string()]);
    let line = output(&mut command)?;
    let after = cluster.cpu_us()?;
    let figures: serde_json::Value = serde_json::from_str(&line)?;
    let number = |name: &str| figures[name].as_f64().with_context(|| format!("no {name} in {line}"));
    if number("failed")? > 0.0 {
        bail!("{} of the requests failed: {line}", number("failed")?);
    }
    Ok(Measurement {
        rate: number("ratePerSecond")?,
        p50: number("p50Us")?,
        p99: number("p99Us")?,
        cpu: (after - before) / number("operations")?,
        rss: cluster.rss_mib()?,
    })
}

/// Waits until the cluster serves the requests that the load generator flags in `call` describe.
pub fn wait_for(load: &Path, cluster: &BenchCluster, call: &[String], name: &str) -> Result<()> {
    let mut last = None;
    for _ in 0..60 {
        match measure(load, cluster, call, 1, 0.2) {
            Ok(_) => return Ok(()),
            Err(error) => last = Some(error),
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    bail!("{name} did not answer within 30 s: {last:?}")
}

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
