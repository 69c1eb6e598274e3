//! Compatibility with earlier versions, tested against their real programs and the files they wrote.

mod cluster;
pub mod fixtures;
pub mod kubernetes;
pub mod names;
mod patterns;
pub mod rolling;
mod workload;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

const PREVIOUS_VERSION: &str = "0.1";
pub const CURRENT_VERSION: &str = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
/// What a member logs when it is too old for the cluster version.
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
    ensure!(result.status.success(), "{shown} failed: {}", String::from_utf8_lossy(&result.stderr));
    Ok(String::from_utf8(result.stdout)?)
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}
