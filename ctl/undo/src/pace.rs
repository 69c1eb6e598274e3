//! Sizes and spaces the transactions of an undo so that it shares a rate limit with the application. This module does
//! no I/O.
//!
//! A member admits a transaction of any size if the quota's burst is unused, and then refuses all other writes until
//! the excess is paid off. The undo therefore has to know the limits before its first transaction. The *cost* of a
//! write is the time that a limit needs to earn it.
//!
//! An undo is not exempt from rate limits. A member would have to trust a client's claim that a
//! write is an undo, and other tenants would lose their protection.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_state::quota::Resource;
use quorate_state::request::rate::QUEUE_US;

use crate::batch::BatchLimit;
use crate::ledger::PlannedKey;

/// The cost that a member admits at once. An undo that costs no more than this stays one transaction.
const BURST: Duration = Duration::from_secs(1);
/// The cost of one transaction of a larger undo. It is below [`DELAY_MAX`], so a member that is at its limit delays the
/// transaction and does not refuse it.
const BATCH_COST: Duration = Duration::from_millis(200);
const BATCH_COST_MIN: Duration = Duration::from_millis(1);
const DELAY_MAX: Duration = Duration::from_micros(QUEUE_US);
/// The part of a limit that an undo takes at most.
const SHARE: f64 = 2.0 / 3.0;

/// A rate limit that applies to the undo's writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteRate {
    pub quota: String,
    pub resource: Resource,
    pub per_second: u64,
    /// The limit counts the puts under these prefixes.
    prefixes: Vec<Bytes>,
}

impl WriteRate {
    /// Returns `None` unless `resource` names a rate. Without `prefixes`, the limit counts all puts.
    pub(crate) fn new(quota: &str, resource: &str, per_second: u64, prefixes: Option<&[Bytes]>) -> Option<WriteRate> {
        let resource = Resource::named(resource).ok()?;
        let prefixes = prefixes.map_or_else(|| vec![Bytes::new()], <[Bytes]>::to_vec);
        (matches!(resource, Resource::WritesPerSecond | Resource::WriteBytesPerSecond) && per_second > 0)
            .then(|| WriteRate { quota: quota.to_owned(), resource, per_second, prefixes })
    }

    /// A delete has no cost, because deletes have their own allowance and are never refused.
    fn cost(&self, write: &PlannedKey) -> Duration {
        let target = write.target.as_ref().filter(|_| self.prefixes.iter().any(|prefix| write.key.starts_with(prefix)));
        let amount = target.map_or(0, |target| match self.resource {
            Resource::WriteBytesPerSecond => write.key.len() + target.value.len(),
            _ => 1,
        });
        Duration::from_nanos(amount as u64 * 1_000_000_000 / self.per_second)
    }

    fn is_same_limit(&self, other: &WriteRate) -> bool {
        (&self.quota, self.resource) == (&other.quota, other.resource)
    }
}

/// How an undo is expected to run.
#[derive(Debug)]
pub struct UndoForecast {
    pub transactions: usize,
    /// The rate limits that count at least one of the writes.
    pub rates: Vec<WriteRate>,
    /// The total pause between the transactions.
    pub duration: Duration,
    /// The cost of the most expensive transaction, if it exceeds the burst. Only a single large value can cause this.
    pub longest_block: Option<Duration>,
}

#[derive(Clone, Debug)]
pub struct UndoPace {
    pub limit: BatchLimit,
    /// The limits that the cluster lists.
    listed: Vec<WriteRate>,
    /// The limits that are known only from a refusal.
    learned: Vec<WriteRate>,
    /// The cost of the next transaction. `None` until the first batch is taken.
    batch_cost: Option<Duration>,
    lowest_latency: Duration,
}

impl UndoPace {
    pub fn new(limit: BatchLimit) -> UndoPace {
        UndoPace { limit, listed: Vec::new(), learned: Vec::new(), batch_cost: None, lowest_latency: Duration::MAX }
    }

    pub(crate) fn set_listed(&mut self, rates: Vec<WriteRate>) {
        self.learned.retain(|learned| !rates.iter().any(|rate| rate.is_same_limit(learned)));
        self.listed = rates;
    }

    fn rates(&self) -> impl Iterator<Item = &WriteRate> {
        self.listed.iter().chain(&self.learned)
    }

    fn cost(&self, writes: &[PlannedKey]) -> Duration {
        self.rates().map(|rate| writes.iter().map(|write| rate.cost(write)).sum()).max().unwrap_or_default()
    }

    /// The number of writes at the front of `queue` that fit in one transaction of at most this cost.
    fn fitting(&self, queue: &VecDeque<PlannedKey>, cost_max: Duration) -> usize {
        let within = |rate: &WriteRate| {
            let mut cost = Duration::ZERO;
            let fitting = queue.iter().take(self.limit.keys).take_while(|write| {
                cost += rate.cost(write);
                cost <= cost_max
            });
            fitting.count()
        };
        self.rates().map(within).min().unwrap_or(self.limit.keys)
    }

    /// Removes the next batch from `queue`.
    pub(crate) fn take(&mut self, queue: &mut VecDeque<PlannedKey>) -> Vec<PlannedKey> {
        let is_whole = self.batch_cost.is_none() && self.fitting(queue, BURST) >= queue.len();
        let cost_max = *self.batch_cost.get_or_insert(BATCH_COST);
        let keys = if is_whole { queue.len() } else { self.fitting(queue, cost_max) };
        BatchLimit { keys, ..self.limit }.take(queue)
    }

    /// Returns how long to wait after a member has admitted `writes` and responded within `latency`.
    pub(crate) fn admitted(&mut self, writes: &[PlannedKey], latency: Duration) -> Duration {
        let cost = self.cost(writes);
        if cost.is_zero() {
            return Duration::ZERO;
        }
        self.scale_batches(2.0);
        self.lowest_latency = self.lowest_latency.min(latency);
        // A member delays writes before it refuses them. A slow response therefore shows that the application needs
        // more of the limit.
        let delay = latency.saturating_sub(self.lowest_latency).min(DELAY_MAX);
        cost.div_f64(SHARE).saturating_sub(latency).max(delay * 2)
    }

    fn scale_batches(&mut self, factor: f64) {
        let cost = self.batch_cost.unwrap_or(BATCH_COST).mul_f64(factor);
        self.batch_cost = Some(cost.clamp(BATCH_COST_MIN, BATCH_COST));
    }

    /// Returns how long to wait after a member has refused `writes` because of `rate`. The next transactions are
    /// smaller, because a member that is at its limit admits small writes first.
    pub(crate) fn refused(&mut self, writes: &[PlannedKey], rate: Option<WriteRate>) -> Duration {
        self.scale_batches(0.5);
        if let Some(rate) = rate {
            match self.listed.iter_mut().chain(&mut self.learned).find(|known| known.is_same_limit(&rate)) {
                Some(known) => known.per_second = rate.per_second,
                None => self.learned.push(rate),
            }
        }
        // A single key competes on equal terms with the other clients. A long pause would starve the undo beside a
        // client that never slows down.
        if writes.len() > 1 { BURST } else { self.cost(writes).min(BURST) }
    }

    pub fn forecast(&self, mut queue: VecDeque<PlannedKey>) -> UndoForecast {
        let counts = |rate: &&WriteRate| queue.iter().any(|write| !rate.cost(write).is_zero());
        let (rates, mut pace) = (self.rates().filter(counts).cloned().collect(), self.clone());
        let batches = std::iter::repeat_with(|| pace.take(&mut queue)).take_while(|batch| !batch.is_empty());
        let costs: Vec<_> = batches.map(|batch| self.cost(&batch)).collect();
        UndoForecast {
            transactions: costs.len(),
            rates,
            duration: costs.iter().rev().skip(1).sum::<Duration>().div_f64(SHARE),
            longest_block: costs.into_iter().max().filter(|cost| *cost > BURST),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::{Contents, Decision};

    /// Puts of `count` keys, each with ten bytes of key and value.
    fn puts(prefix: &str, count: usize) -> VecDeque<PlannedKey> {
        let put = |number| PlannedKey {
            key: format!("{prefix}{number:05}").into(),
            decision: Decision::Write,
            target: Some(Contents { value: "abc".into(), lease: 0 }),
            current: None,
            changed_at: 2,
            changed_by: crate::authors::WriteOrigin::NoUser,
            is_mistaken: true,
        };
        (0..count).map(put).collect()
    }

    fn pace(resource: &str, per_second: u64) -> UndoPace {
        let mut pace = UndoPace::new(BatchLimit::of_keys(16_384));
        pace.set_listed(Vec::from_iter(WriteRate::new("q", resource, per_second, Some(&["a/".into()]))));
        pace
    }

    #[test]
    fn only_an_undo_that_exceeds_the_burst_of_a_limit_is_split() {
        for pace in [pace("writes-per-second", 100), pace("write-bytes-per-second", 1_000)] {
            assert_eq!(pace.forecast(puts("a/", 100)).transactions, 1);
            let large = pace.forecast(puts("a/", 1_020));
            assert_eq!((large.transactions, large.duration.as_secs(), large.longest_block), (51, 15, None));
            let elsewhere = pace.forecast(puts("b/", 1_020));
            assert_eq!((elsewhere.transactions, elsewhere.rates.len()), (1, 0));
            let deletes = puts("a/", 1_020).into_iter().map(|write| PlannedKey { target: None, ..write });
            assert_eq!(pace.forecast(deletes.collect()).transactions, 1);
        }
        let blocked = pace("write-bytes-per-second", 2).forecast(puts("a/", 2));
        assert_eq!((blocked.transactions, blocked.longest_block), (2, Some(Duration::from_secs(5))));
    }

    #[test]
    fn a_refusal_teaches_the_limit_and_a_delay_lengthens_the_pause() {
        let (mut pace, mut queue) = (UndoPace::new(BatchLimit::of_keys(16_384)), puts("a/", 1_000));
        pace.refused(&[], WriteRate::new("q", "writes-per-second", 100, None));
        pace.set_listed(Vec::new());
        let mut step = |latency_ms| {
            let batch = pace.take(&mut queue);
            (batch.len(), pace.admitted(&batch, Duration::from_millis(latency_ms)).as_millis())
        };
        assert_eq!([10, 10, 260, 10].map(&mut step), [(10, 140), (20, 290), (20, 500), (20, 290)]);
    }
}
