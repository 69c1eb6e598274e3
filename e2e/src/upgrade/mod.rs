//! Tests compatibility with earlier releases, using their real programs and the files that they wrote.

mod authenticated;
mod backups;
mod below_floor;
mod cluster;
mod contents;
pub mod fixtures;
pub mod kubernetes;
mod lease_owners;
pub mod names;
mod origins;
mod patterns;
mod quotas;
mod repository;
pub mod rolling;
mod users;
mod workload;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

pub const CURRENT_VERSION: &str = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
/// The release from which a rolling upgrade is possible. Its cluster version is the floor of the current build.
const PREVIOUS_VERSION: &str = "0.7";
/// A cluster version below the floor, at which the previous release can be held.
const OLD_VERSION: &str = "0.6";
/// Part of the message that a member logs when it is too old for the cluster version.
const TOO_OLD: &str = "has agreed on version";

const WAIT_LIMIT: Duration = Duration::from_secs(90);
const CALL_LIMIT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

async fn eventually<T>(what: &str, probe: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    crate::poll::until(what, WAIT_LIMIT, POLL, probe).await
}

/// Runs a command to successful completion and returns its standard output.
async fn output(command: &mut Command) -> Result<String> {
    let shown = format!("{:?}", command.as_std());
    let result = tokio::time::timeout(WAIT_LIMIT, command.kill_on_drop(true).output()).await;
    let result =
        result.with_context(|| format!("{shown} timed out"))?.with_context(|| format!("cannot run {shown}"))?;
    let [stdout, stderr] = [&result.stdout, &result.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(result.status.success(), "{shown} failed: {stderr}{stdout}");
    Ok(String::from_utf8(result.stdout)?)
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}
