//! Counts the events that streams have taken from their queues or from history, but have not sent yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A stream may always take this much. Smaller responses are not counted, so they never write to the shared total.
const BATCH_BYTES_MIN: usize = 64 << 10;

/// The totals of all streams.
#[derive(Debug, Default)]
pub(super) struct UnsentTotal {
    bytes: AtomicUsize,
    pub bytes_max: AtomicUsize,
}

/// One stream's part of the [`UnsentTotal`].
#[derive(Debug)]
pub(crate) struct Unsent {
    total: Arc<UnsentTotal>,
    bytes: usize,
}

impl Unsent {
    pub(super) fn new(total: Arc<UnsentTotal>) -> Unsent {
        Unsent { total, bytes: 0 }
    }

    /// How many of the `wanted` bytes the stream may take at once.
    pub(crate) fn allowed(&self, wanted: usize) -> usize {
        let used = self.total.bytes.load(Ordering::Relaxed);
        let free = self.total.bytes_max.load(Ordering::Relaxed).saturating_sub(used);
        wanted.min(free.max(BATCH_BYTES_MIN))
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        if bytes > BATCH_BYTES_MIN {
            self.bytes += bytes;
            self.total.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    pub(crate) fn release(&mut self) {
        if self.bytes > 0 {
            self.total.bytes.fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
        }
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_take_small_batches_while_stalled_streams_hold_the_share() {
        let total = Arc::new(UnsentTotal { bytes: AtomicUsize::new(0), bytes_max: AtomicUsize::new(4 << 20) });
        let (mut stalled, healthy) = (Unsent::new(total.clone()), Unsent::new(total));
        stalled.add(5 << 20);
        assert_eq!(healthy.allowed(1 << 20), BATCH_BYTES_MIN);
        drop(stalled);
        assert_eq!(healthy.allowed(1 << 20), 1 << 20);
    }
}
