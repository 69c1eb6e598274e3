//! Runs the seeds of an explorer that uses real processes. A seed fixes the explorer's choices, but not the timing of
//! the processes.

pub mod rig;

use std::ops::Range;

use anyhow::{Result, ensure};
use futures::StreamExt;

/// The number of runs that share the machine if they mostly wait.
pub const WAITING_RUNS: usize = 4;

/// Runs every seed, even after a failure. The outermost context of a run's error should be its transcript.
pub async fn run_seeds(
    seeds: Range<u64>,
    concurrent_runs: usize,
    explore: impl AsyncFn(u64) -> Result<()>,
) -> Result<String> {
    let count = seeds.end - seeds.start;
    let runs = futures::stream::iter(seeds).map(async |seed| (seed, Box::pin(explore(seed)).await));
    let (mut runs, mut failed) = (runs.buffer_unordered(concurrent_runs), Vec::new());
    while let Some((seed, result)) = runs.next().await {
        match result {
            Ok(()) => eprintln!("    seed {seed}: ok"),
            Err(error) => {
                eprintln!("{error}\n    seed {seed}: {}", error.root_cause());
                failed.push(seed);
            }
        }
    }
    ensure!(failed.is_empty(), "the seeds {failed:?} failed: repeat one with --seed SEED --runs 1");
    Ok(format!("{count} runs"))
}
