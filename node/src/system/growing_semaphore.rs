//! A semaphore that follows a limit which can be raised while the member runs.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Semaphore;

/// Permits are never removed, because a waiter could then ask for more than exist, and block all later waiters.
#[derive(Debug)]
pub(crate) struct GrowingSemaphore {
    semaphore: Semaphore,
    permits: AtomicUsize,
}

impl Default for GrowingSemaphore {
    fn default() -> GrowingSemaphore {
        GrowingSemaphore { semaphore: Semaphore::new(0), permits: AtomicUsize::new(0) }
    }
}

impl GrowingSemaphore {
    /// Returns the semaphore, which has at least `permits` permits in total.
    pub(crate) fn of_at_least(&self, permits: usize) -> &Semaphore {
        if permits > self.permits.load(Ordering::Relaxed) {
            self.semaphore.add_permits(permits.saturating_sub(self.permits.fetch_max(permits, Ordering::Relaxed)));
        }
        &self.semaphore
    }
}
