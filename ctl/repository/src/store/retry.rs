//! The time limit and the retry policy of all requests.
//!
//! Every request is idempotent. An attempt that stays silent is therefore not cancelled: another attempt starts beside
//! it, and the first result counts. This matters for uploads, whose progress is hidden by the buffers of the network.

use std::cell::Cell;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::Repository;
use crate::clock::{self, Instant};
use crate::error::FailureReason::StorageUnreachable;
use crate::error::{RepositoryError, Result};

/// The amount of data that `--storage-timeout` applies to. A larger object gets proportionally more time.
const TIMEOUT_BYTES: u64 = 8 << 20;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// An upload that is answered within this time is never sent twice.
const UPLOAD_SILENCE_MIN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
struct TransferProgress {
    /// When an attempt last started or received data.
    at: Instant,
    /// The size of the object, as far as it is known.
    bytes: u64,
}

tokio::task_local! {
    // `object_store` has no way to pass this to the HTTP client for every kind of request.
    static PROGRESS: Cell<TransferProgress>;
}

/// Records that the current request, which transfers `bytes` in total, is not silent.
pub(super) fn record_progress(bytes: u64) {
    let _ =
        PROGRESS.try_with(|cell| cell.set(TransferProgress { at: Instant::now(), bytes: cell.get().bytes.max(bytes) }));
}

fn transfer_time(timeout: Duration, bytes: u64) -> Duration {
    Duration::try_from_secs_f64(timeout.as_secs_f64() * bytes as f64 / TIMEOUT_BYTES as f64).unwrap_or(Duration::MAX)
}

/// How long a request may stay silent before another attempt starts.
fn silence_limit(timeout: Duration, upload_bytes: u64) -> Duration {
    if upload_bytes == 0 {
        return timeout / 4;
    }
    let transfer = transfer_time(timeout, upload_bytes);
    (timeout.max(transfer) / 4).max(UPLOAD_SILENCE_MIN).saturating_add(transfer / 2)
}

/// The pause after a number of failures. `jitter` is any number, and keeps clients from retrying at the same moment.
fn backoff(timeout: Duration, failures: u32, jitter: u32) -> Duration {
    let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(failures - 1));
    pause.min((timeout / 8).clamp(FIRST_PAUSE, PAUSE_MAX)) * (75 + jitter % 26) / 100
}

fn timed_out(limit: Duration, last: Option<RepositoryError>) -> RepositoryError {
    StorageUnreachable.error(match last {
        Some(error) => format!("{error}; the request was retried for {limit:?}"),
        None => format!(
            "the storage did not complete a request within {limit:?}; check the storage service, or raise --storage-timeout"
        ),
    })
}

impl Repository {
    /// Returns this repository with a time limit of at most `limit` for each request of up to 8 MiB, including retries.
    #[must_use]
    pub fn with_timeout_at_most(&self, limit: Duration) -> Repository {
        Repository { timeout: self.timeout.min(limit), ..self.clone() }
    }

    /// Runs `attempt` until it succeeds, fails permanently, or reaches the time limit.
    pub(super) async fn request<T, F>(&self, upload_bytes: u64, attempt: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let progress = Cell::new(TransferProgress { at: Instant::now(), bytes: upload_bytes });
        PROGRESS.scope(progress, self.run_attempts(silence_limit(self.timeout, upload_bytes), attempt)).await
    }

    async fn run_attempts<T, F>(&self, silence: Duration, attempt: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let (started, mut running) = (Instant::now(), FuturesUnordered::new());
        let (mut failures, mut last, mut retry_at) = (0, None::<RepositoryError>, Some(Duration::ZERO));
        loop {
            let (progress, elapsed) = (PROGRESS.with(Cell::get), started.elapsed());
            let limit = self.timeout.max(transfer_time(self.timeout, progress.bytes));
            if elapsed >= limit {
                return Err(timed_out(limit, last));
            }
            let wait = match retry_at {
                Some(time) => time.saturating_sub(elapsed),
                None if self.retries => silence.saturating_sub(progress.at.elapsed()),
                None => Duration::MAX,
            };
            let wait = wait.min(limit - elapsed);
            if wait.is_zero() {
                retry_at = None;
                record_progress(0);
                running.push(attempt());
            } else if running.is_empty() {
                clock::sleep(wait).await;
            } else if let Some(result) = clock::timeout(wait, running.next()).await.flatten() {
                let error = match result {
                    Ok(value) => return Ok(value),
                    Err(error) => error,
                };
                self.check_credentials(&error, limit.saturating_sub(started.elapsed())).await?;
                failures += 1;
                if !self.retries || !error.is_retryable_after(failures) {
                    return Err(error);
                }
                // A response says more about the cause than a connection that broke afterwards.
                last = last.filter(|last| last.status().is_some() && error.status().is_none()).or(Some(error));
                let jitter = clock::now().subsec_microsecond().unsigned_abs();
                retry_at = Some(started.elapsed() + backoff(self.timeout, failures, jitter));
            }
        }
    }

    /// Fails if the real cause of `error` is a failure to obtain credentials. `object_store` reports an identity
    /// provider's response as if the storage had sent it.
    async fn check_credentials(&self, error: &RepositoryError, limit: Duration) -> Result<()> {
        match &self.extras.service {
            Some(service) if error.reason != StorageUnreachable || error.status() == Some(404) => {
                clock::timeout(limit, service.check_credentials()).await.unwrap_or(Ok(()))
            }
            _ => Ok(()),
        }
    }

    /// Applies the time limit to work that is not retried.
    pub(super) async fn limited<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        clock::timeout(self.timeout, work).await.unwrap_or_else(|| Err(timed_out(self.timeout, None)))
    }
}
