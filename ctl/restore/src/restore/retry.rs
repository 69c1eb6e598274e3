//! Retries idempotent calls across elections and overload.

use std::time::Duration;

use anyhow::{Result, bail};
use quorate_client::{Error, Reason};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

/// The number of concurrent requests. It is enough to keep the leader's disk busy.
pub const CONCURRENT_REQUESTS: usize = 8;
/// Total time for retries. A cluster that has no leader for longer requires manual intervention.
const RETRY_FOR: Duration = Duration::from_secs(60);
/// Timeout of one attempt, so that a frozen member does not prevent a retry on another.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Retries a call while its error is transient, for example during an election or overload.
pub async fn with_retries<T>(mut call: impl AsyncFnMut() -> Result<tonic::Response<T>, Status>) -> Result<T> {
    let began = Instant::now();
    loop {
        let silent = |_| Err(Status::deadline_exceeded("no member answers"));
        match timeout(ATTEMPT_TIMEOUT, call()).await.unwrap_or_else(silent) {
            Ok(response) => return Ok(response.into_inner()),
            Err(refused) if is_transient(&refused) && began.elapsed() < RETRY_FOR => sleep(RETRY_AFTER).await,
            Err(refused) if is_transient(&refused) => {
                bail!("{}; the last request may have taken effect", refused.message())
            }
            Err(refused) => bail!("{}", refused.message()),
        }
    }
}

/// Whether an error is transient. Errors from a learner, and from a cluster that has not yet agreed on its version,
/// count as transient.
fn is_transient(refused: &Status) -> bool {
    let codes = [Code::Unavailable, Code::DeadlineExceeded, Code::Unknown, Code::Cancelled, Code::Aborted];
    codes.contains(&refused.code())
        || match Error::from(refused.clone()).reason() {
            Reason::Overloaded | Reason::NotServing => true,
            Reason::Unsupported => refused.code() == Code::FailedPrecondition,
            _ => false,
        }
}
