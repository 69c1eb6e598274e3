//! Retries idempotent calls across elections and overload.

use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

/// Concurrent requests: enough to keep the leader's disk busy.
pub const UNDER_WAY: usize = 8;
/// A cluster without a leader for longer needs a person.
const PATIENCE: Duration = Duration::from_secs(60);
/// A member that is frozen never answers; another one does.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Calls again while the cluster may still answer: between two leaders, or busy.
pub async fn patiently<T>(mut call: impl AsyncFnMut() -> Result<tonic::Response<T>, Status>) -> Result<T> {
    let began = Instant::now();
    loop {
        let silent = |_| Err(Status::deadline_exceeded("no member answers"));
        match timeout(ANSWERED_WITHIN, call()).await.unwrap_or_else(silent) {
            Ok(response) => return Ok(response.into_inner()),
            Err(refused) if is_passing(&refused) && began.elapsed() < PATIENCE => sleep(RETRY_AFTER).await,
            Err(refused) if is_passing(&refused) => {
                bail!("{}; the last request may have taken effect", refused.message())
            }
            Err(refused) => bail!("{}", refused.message()),
        }
    }
}

/// A full store says that its resources are exhausted, and stays full; one that is busy says so in other words. A cluster that has just begun
/// has not agreed yet on what its members can, and one that grows has members that take no writes.
fn is_passing(refused: &Status) -> bool {
    let words = ["too many requests", "cluster has agreed on", "not supported for learner"];
    let codes = [Code::Unavailable, Code::DeadlineExceeded, Code::Unknown, Code::Cancelled, Code::Aborted];
    codes.contains(&refused.code()) || words.iter().any(|words| refused.message().contains(words))
}
