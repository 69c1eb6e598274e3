//! Collects concurrent linearizable reads, so that they share one read index request.
//!
//! Without batching, a busy member starts the next heartbeat round as soon as the previous round ends. Each round then
//! confirms only the few reads that arrived in the meantime. Reads can safely share a read index request, because the
//! request is sent only after all reads in the batch have arrived. Read batches are sized by the same rule as write
//! batches, so a single client never waits.
//!
//! The simulator passes each read to the `Member` separately, so it does not run these batches. A
//! unit test of the driver checks that a later read does not get the result of a closed batch.
//!
//! When four or more reads are outstanding, they wait up to 2 ms. `--max-batch-size=1` turns this
//! off, and a shorter `--max-batch-delay` lowers the limit.

use quorate_raft::types::Time;

use crate::batches::{BatchLimits, Batches};

/// The maximum delay of a read batch. It is shorter than for writes, because a read index request needs no flush.
const DELAY_MAX_US: u64 = 2_000;

/// The callers whose reads wait for their batch to fill.
#[derive(Debug)]
pub struct ReadBatches<Caller> {
    batches: Batches,
    waiting: Vec<Caller>,
    /// The number of reads in batches that `take_due` has returned and that have not finished yet.
    in_flight: usize,
}

impl<Caller> ReadBatches<Caller> {
    pub fn new(limits: BatchLimits) -> Self {
        let limits = BatchLimits { delay_max_us: limits.delay_max_us.min(DELAY_MAX_US), ..limits };
        ReadBatches { batches: Batches::new(limits), waiting: Vec::new(), in_flight: 0 }
    }

    pub fn add(&mut self, now: Time, caller: Caller) {
        self.waiting.push(caller);
        self.batches.add(now, self.waiting.len() + self.in_flight);
    }

    /// Removes and returns the batch of waiting reads if it is complete or has waited long enough. Call
    /// [`ReadBatches::finish`] once that batch has been answered.
    pub fn take_due(&mut self, now: Time) -> Option<Vec<Caller>> {
        let size = self.waiting.len();
        if size == 0 || self.batches.due(size) > now {
            return None;
        }
        self.in_flight += size;
        self.batches.send(now, size, self.in_flight);
        Some(std::mem::take(&mut self.waiting))
    }

    /// Whether too few reads arrive together to form batches.
    pub fn is_quiet(&self, now: Time) -> bool {
        self.batches.is_quiet(now)
    }

    pub fn finish(&mut self, size: usize) {
        self.in_flight -= size;
    }

    /// Returns how many more reads would complete the batch, and the time at which the batch is due even if they do not
    /// arrive.
    pub fn wake_condition(&self, now: Time) -> (usize, Option<Time>) {
        let size = self.waiting.len();
        match self.batches.lacks(now, size) {
            Some((reads, due)) => (reads, Some(due)),
            None => (1, (size > 0).then(|| self.batches.due(size))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the state right after a batch of 20 reads was answered at time 0.
    fn after_burst(limits: BatchLimits) -> ReadBatches<u64> {
        let mut reads = ReadBatches::new(limits);
        (0..20).for_each(|caller| reads.add(Time(0), caller));
        assert_eq!(reads.take_due(Time(0)).map(|batch| batch.len()), Some(20));
        reads.finish(20);
        reads
    }

    #[test]
    fn a_single_client_never_waits() {
        let mut reads = ReadBatches::new(BatchLimits::default());
        for caller in 0..100 {
            let now = Time(caller * 100);
            assert_eq!(reads.wake_condition(now), (1, None));
            reads.add(now, caller);
            assert_eq!(reads.take_due(now), Some(vec![caller]));
            reads.finish(1);
        }
    }

    #[test]
    fn a_read_batch_waits_until_most_concurrent_readers_have_joined() {
        let mut reads = after_burst(BatchLimits::default());
        for caller in 0..13 {
            reads.add(Time(100), caller);
            assert_eq!(reads.take_due(Time(100)), None);
            assert_eq!(reads.wake_condition(Time(100)), (13 - caller as usize, Some(Time(DELAY_MAX_US))));
        }
        reads.add(Time(100), 13);
        assert_eq!(reads.take_due(Time(100)), Some((0..14).collect()));
    }

    #[test]
    fn only_the_first_read_after_a_burst_waits_for_a_batch_and_its_delay_is_bounded() {
        let (mut reads, due) = (after_burst(BatchLimits::default()), Time(DELAY_MAX_US));
        reads.add(Time(100), 1);
        assert_eq!(reads.take_due(Time(DELAY_MAX_US - 1)), None);
        assert_eq!(reads.take_due(due), Some(vec![1]));
        reads.finish(1);
        reads.add(due, 2);
        assert_eq!(reads.take_due(due), Some(vec![2]));
    }

    #[test]
    fn a_batch_size_of_one_disables_waiting() {
        let mut reads = after_burst(BatchLimits { requests_max: 1, ..BatchLimits::default() });
        reads.add(Time(1), 1);
        assert_eq!(reads.take_due(Time(1)), Some(vec![1]));
    }
}
