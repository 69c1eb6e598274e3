//! A histogram of disk and network latencies.

use std::sync::atomic::{AtomicU64, Ordering};

/// Upper bounds of the buckets of [`Durations`], in microseconds: each about twice the one before.
pub const DURATION_BUCKETS_US: [u64; 17] = [
    125, 250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000, 128_000, 256_000, 512_000, 1_000_000, 2_000_000,
    4_000_000, 8_000_000,
];

/// How long something took, each time since the start.
#[derive(Debug, Default)]
pub struct Durations {
    pub count: AtomicU64,
    pub sum_us: AtomicU64,
    pub buckets: [AtomicU64; DURATION_BUCKETS_US.len()],
}

impl Durations {
    pub(crate) fn record(&self, took_us: u64) {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(took_us, Ordering::Relaxed);
        if let Some(at) = DURATION_BUCKETS_US.iter().position(|bound| took_us <= *bound) {
            self.buckets[at].fetch_add(1, Ordering::Relaxed);
        }
    }
}
