//! Runs programs to completion, with a time limit.

use std::ffi::OsStr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::process::Command;

/// Timeout for a system tool.
pub(crate) const TOOL_LIMIT: Duration = Duration::from_secs(60);

/// Runs a tool to completion and returns its standard output.
pub async fn tool<S: AsRef<OsStr>>(program: &str, args: impl IntoIterator<Item = S>) -> Result<String> {
    tool_within(TOOL_LIMIT, program, args).await
}

/// Like [`tool`], with another time limit.
pub async fn tool_within<S: AsRef<OsStr>>(
    limit: Duration,
    program: &str,
    args: impl IntoIterator<Item = S>,
) -> Result<String> {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null()).kill_on_drop(true);
    let shown = format!("{:?}", command.as_std());
    let output = tokio::time::timeout(limit, command.output())
        .await
        .with_context(|| format!("{shown} timed out"))?
        .with_context(|| format!("cannot start {program}: is it installed?"))?;
    if !output.status.success() {
        bail!("{shown}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Like [`tool`], but takes a command line and splits it at whitespace.
pub(crate) async fn run(words: &str) -> Result<String> {
    let mut words = words.split_whitespace();
    tool(words.next().context("no program")?, words).await
}
