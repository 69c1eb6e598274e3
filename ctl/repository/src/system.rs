//! Threads and randomness.

use crate::error::{FailureReason, Result};

/// Runs file or CPU work off the runtime, so that timeouts and signals are still handled.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    if crate::clock::is_virtual() {
        return work();
    }
    tokio::task::spawn_blocking(work).await.map_err(|error| FailureReason::Failed.error(error.to_string()))?
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    use ring::rand::{SecureRandom, SystemRandom};
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the operating system's random number generator is available");
    bytes
}
