//! Polling with a timeout and a descriptive error.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Calls `probe` at the interval `every` until it succeeds. After `limit`, fails with the last error.
pub async fn until<T, F>(what: &str, limit: Duration, every: Duration, mut probe: F) -> Result<T>
where
    F: AsyncFnMut() -> Result<T>,
{
    let started = Instant::now();
    loop {
        match probe().await {
            Ok(value) => return Ok(value),
            Err(error) if started.elapsed() > limit => {
                bail!("timed out after {} s waiting for {what}: {error:#}", limit.as_secs())
            }
            Err(_) => tokio::time::sleep(every).await,
        }
    }
}
