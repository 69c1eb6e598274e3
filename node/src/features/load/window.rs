//! This member's load over the last few minutes.
//!
//! Each thread counts its requests in one shard, which it rarely shares with another thread. Once per time period, a
//! request moves the shard's counts to a table that all threads share. All other requests lock only their own shard.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_proto::quorate::v1::TopResponse;

use super::tables::{LoadSample, LoadTables};

pub(crate) const WINDOW_SECONDS_MAX: u32 = 300;
const PERIOD_US: u64 = 5_000_000;
const PERIODS_KEPT: u64 = WINDOW_SECONDS_MAX as u64 * 1_000_000 / PERIOD_US + 1;
const SHARDS: usize = 8;
/// The maximum number of names in one load table of a shard or of a summary. When a shard's table is full, half of its
/// names are evicted.
const NAMES_MAX: usize = 384;
/// The maximum number of names in one table of a past period.
const PERIOD_NAMES_MAX: usize = 112;

static NEXT_SHARD: AtomicUsize = AtomicUsize::new(0);
thread_local! {
    static SHARD: usize = NEXT_SHARD.fetch_add(1, Ordering::Relaxed) % SHARDS;
}

#[derive(Default, Debug)]
struct LoadShard {
    period: u64,
    tables: LoadTables,
}

#[derive(Debug)]
pub(super) struct LoadWindow {
    started_us: u64,
    shards: [Mutex<LoadShard>; SHARDS],
    /// The load tables of each time period. To avoid deadlocks, a shard's lock must be taken before this lock.
    history: Mutex<BTreeMap<u64, Arc<LoadTables>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LoadWindow {
    pub fn new(now_us: u64) -> LoadWindow {
        LoadWindow { started_us: now_us, shards: Default::default(), history: Mutex::default() }
    }

    pub fn record(&self, sample: &LoadSample<'_>, now_us: u64) {
        let mut shard = lock(&self.shards[SHARD.with(|shard| *shard)]);
        if shard.period < now_us / PERIOD_US {
            self.flush(&mut shard, now_us);
        }
        shard.tables.add(sample);
        shard.tables.limit(NAMES_MAX, NAMES_MAX / 2);
    }

    fn flush(&self, shard: &mut LoadShard, now_us: u64) {
        let (tables, current) = (std::mem::take(&mut shard.tables), now_us / PERIOD_US);
        let mut history = lock(&self.history);
        if !tables.is_empty() {
            let period = Arc::make_mut(history.entry(shard.period).or_default());
            period.merge(&tables);
            period.limit(PERIOD_NAMES_MAX, PERIOD_NAMES_MAX);
            period.shrink();
        }
        history.retain(|period, _| period + PERIODS_KEPT > current);
        shard.period = shard.period.max(current);
    }

    /// Returns the load of the last `window_seconds`. The window is extended backward so that it starts at the
    /// beginning of a counting period.
    pub fn summary(&self, window_seconds: u32, now_us: u64) -> TopResponse {
        self.shards.iter().for_each(|shard| self.flush(&mut lock(shard), now_us));
        let first = now_us.saturating_sub(u64::from(window_seconds.min(WINDOW_SECONDS_MAX)) * 1_000_000) / PERIOD_US;
        let periods: Vec<Arc<LoadTables>> =
            lock(&self.history).range(first..).map(|(_, tables)| tables.clone()).collect();
        let mut sum = LoadTables::default();
        periods.iter().for_each(|tables| sum.merge(tables));
        sum.limit(NAMES_MAX, NAMES_MAX);
        let covered_us = now_us.saturating_sub(self.started_us.max(first * PERIOD_US));
        sum.summary((covered_us / 1_000).max(1))
    }

    #[cfg(test)]
    pub fn name_bytes(&self) -> usize {
        let in_shards: usize = self.shards.iter().map(|shard| lock(shard).tables.name_bytes()).sum();
        in_shards + lock(&self.history).values().map(|tables| tables.name_bytes()).sum::<usize>()
    }
}
