//! Retries idempotent calls across elections and overload.

use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

/// Concurrent requests: enough to keep the leader's disk busy.
pub const UNDER_WAY: usize = 8;
/// Total time for retries. A cluster that has no leader for longer requires manual intervention.
const PATIENCE: Duration = Duration::from_secs(60);
/// Timeout of one attempt, so that a frozen member does not prevent a retry on another.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Retries a call while its error is transient, for example during an election or overload.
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

/// Whether an error is transient. RESOURCE_EXHAUSTED can mean either a full store or overload, so the message decides. A cluster that has
/// not yet agreed on its version, and a learner that rejects writes, are also temporary.
fn is_passing(refused: &Status) -> bool {
    let words = ["too many requests", "cluster has agreed on", "not supported for learner"];
    let codes = [Code::Unavailable, Code::DeadlineExceeded, Code::Unknown, Code::Cancelled, Code::Aborted];
    codes.contains(&refused.code()) || words.iter().any(|words| refused.message().contains(words))
}
