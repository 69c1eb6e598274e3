//! Tests compatibility with earlier releases, using their real programs and the files that they wrote.

mod authenticated;
mod backups;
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
use clap::ValueEnum;
use tokio::process::Command;

pub const CURRENT_VERSION: &str = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
/// Part of the message that a member logs when it is too old for the cluster version.
const TOO_OLD: &str = "has agreed on version";

const WAIT_LIMIT: Duration = Duration::from_secs(90);
const CALL_LIMIT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

/// A release that the current build must be compatible with.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum EarlierRelease {
    #[value(name = "0.1")]
    V0_1,
    #[value(name = "0.3")]
    V0_3,
    #[value(name = "0.4")]
    V0_4,
    #[value(name = "0.5")]
    V0_5,
    #[value(name = "0.6")]
    V0_6,
}

impl EarlierRelease {
    /// The highest cluster version that the release supports.
    fn as_str(self) -> &'static str {
        match self {
            EarlierRelease::V0_1 => "0.1",
            EarlierRelease::V0_3 => "0.3",
            EarlierRelease::V0_4 => "0.4",
            EarlierRelease::V0_5 => "0.5",
            EarlierRelease::V0_6 => "0.6",
        }
    }
}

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
