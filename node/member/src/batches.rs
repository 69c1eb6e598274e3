//! Decides when queued writes are proposed or forwarded: immediately, or together with writes that are about to arrive.
//!
//! Each batch costs one flush, one message per peer and one round of responses, whatever its size. Clients usually send
//! their next write soon after they get a response. Waiting for most of those writes therefore greatly reduces the
//! number of batches. The number of writes to expect is called the *concurrency*. It is estimated from the recent peak
//! number of outstanding writes.
//!
//! Writes are never delayed while the concurrency is below [`CONCURRENCY_MIN`]. Examples are a single client, two
//! clients that respond to each other through a watch, and a lock that passes from one holder to the next. If the wait
//! for more writes times out, the concurrency estimate drops to the current number of outstanding writes.

use quorate_raft::types::Time;

/// Below this concurrency, writes are sent immediately.
const CONCURRENCY_MIN: f64 = 4.0;
/// A batch is complete when its size reaches this fraction of the estimated number of concurrent writes.
const CONCURRENCY_FRACTION: f64 = 0.7;
/// The concurrency estimate decays to zero within this time.
const DECAY_US: f64 = 100_000.0;

/// The limits on the size and delay of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchLimits {
    /// A batch with this many requests is sent without further waiting. A value of 1 disables waiting.
    pub requests_max: usize,
    /// The maximum time for which a batch waits for more writes, measured from when the previous batch was sent.
    pub delay_max_us: u64,
}

impl Default for BatchLimits {
    fn default() -> BatchLimits {
        BatchLimits { requests_max: 100, delay_max_us: 10_000 }
    }
}

/// A histogram of batch sizes, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BatchSizes {
    pub count: u64,
    pub sum: u64,
    /// The number of batches in each bucket of [`BATCH_SIZE_BUCKETS`]. The counts are not cumulative.
    pub buckets: [u64; BATCH_SIZE_BUCKETS.len()],
}

/// The upper bounds of the batch size histogram's buckets.
pub const BATCH_SIZE_BUCKETS: [u64; 10] = [1, 2, 4, 8, 16, 32, 64, 128, 256, 1024];

impl BatchSizes {
    pub(crate) fn record(&mut self, size: u64) {
        self.count += 1;
        self.sum += size;
        if let Some(at) = BATCH_SIZE_BUCKETS.iter().position(|bound| size <= *bound) {
            self.buckets[at] += 1;
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Batches {
    limits: BatchLimits,
    /// The concurrency estimate: the recent peak number of outstanding writes, whether queued or sent. The estimate
    /// decays over time.
    concurrency: f64,
    decayed_at: Time,
    /// When the last batch was sent.
    last: Time,
    pub(crate) sizes: BatchSizes,
}

impl Batches {
    pub(crate) fn new(limits: BatchLimits) -> Batches {
        Batches { limits, concurrency: 0.0, decayed_at: Time(0), last: Time(0), sizes: BatchSizes::default() }
    }

    /// Records a new write. `outstanding` is the number of outstanding writes, including the new write.
    pub(crate) fn add(&mut self, now: Time, outstanding: usize) {
        self.concurrency = self.concurrency_at(now).max(outstanding as f64);
        self.decayed_at = self.decayed_at.max(now);
    }

    fn concurrency_at(&self, now: Time) -> f64 {
        self.concurrency * (1.0 - (now.since(self.decayed_at) as f64 / DECAY_US).min(1.0))
    }

    /// Whether too few requests arrive together to form batches.
    pub(crate) fn is_quiet(&self, now: Time) -> bool {
        self.concurrency_at(now) < CONCURRENCY_MIN
    }

    /// Returns the time at which a batch of `waiting` writes must be sent.
    pub(crate) fn due(&self, waiting: usize) -> Time {
        if self.is_complete(waiting) { Time(0) } else { self.last.after(self.limits.delay_max_us) }
    }

    /// The size at which a batch is complete.
    fn enough(&self) -> usize {
        let part = if self.concurrency < CONCURRENCY_MIN {
            1
        } else {
            (CONCURRENCY_FRACTION * self.concurrency).ceil() as usize
        };
        part.clamp(1, self.limits.requests_max.max(1))
    }

    fn is_complete(&self, waiting: usize) -> bool {
        waiting >= self.enough()
    }

    /// Returns the number of further writes that would complete the batch, and the deadline for sending the batch if
    /// they do not arrive. Returns `None` if the next write would complete the batch.
    pub(crate) fn lacks(&self, now: Time, waiting: usize) -> Option<(usize, Time)> {
        let (lacking, due) = (self.enough().saturating_sub(waiting), self.last.after(self.limits.delay_max_us));
        (lacking > 1 && now < due).then_some((lacking, due))
    }

    /// Records that a batch is sent. `outstanding` is the number of outstanding writes, including those in the batch.
    pub(crate) fn send(&mut self, now: Time, waiting: usize, outstanding: usize) {
        if !self.is_complete(waiting) {
            // The expected writes did not arrive, so lower the concurrency estimate.
            self.concurrency = outstanding as f64;
        }
        self.last = now;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// `COMMIT_US` is the simulated commit latency. `BACK_US` is the time from a response to the client's next write.
    const COMMIT_US: u64 = 1_500;
    const BACK_US: u64 = 200;

    /// Simulated clients of one leader.
    struct Clients {
        batches: Batches,
        now: u64,
        /// `arrivals` maps each point in time to the number of writes that arrive then. `answers` maps each point in
        /// time to the number of responses sent then.
        arrivals: BTreeMap<u64, usize>,
        answers: BTreeMap<u64, usize>,
        waiting: Vec<u64>,
        in_flight: usize,
        /// The delay and the batch size of each write.
        waited: Vec<(u64, usize)>,
    }

    impl Clients {
        fn new() -> Clients {
            let batches = Batches::new(BatchLimits::default());
            let (arrivals, answers) = (BTreeMap::new(), BTreeMap::new());
            Clients {
                batches,
                now: 1_000_000,
                arrivals,
                answers,
                waiting: Vec::new(),
                in_flight: 0,
                waited: Vec::new(),
            }
        }

        fn send(&mut self, after_us: u64, writes: usize) {
            *self.arrivals.entry(self.now + after_us).or_default() += writes;
        }

        /// Runs the simulation up to the time `until`. `next` is called with the size of each completed batch, and
        /// schedules the clients' next writes.
        fn run(&mut self, until: u64, next: &mut dyn FnMut(&mut Clients, usize)) {
            loop {
                let due = (!self.waiting.is_empty()).then(|| self.batches.due(self.waiting.len()).0.max(self.now));
                let first = |events: &BTreeMap<u64, usize>| events.first_key_value().map(|(at, _)| *at);
                let at = [due, first(&self.arrivals), first(&self.answers)].into_iter().flatten().min();
                let Some(at) = at.filter(|at| *at < until) else { return };
                self.now = at;
                if let Some(count) = self.answers.remove(&at) {
                    self.in_flight -= count;
                    next(self, count);
                }
                for _ in 0..self.arrivals.remove(&at).unwrap_or(0) {
                    self.waiting.push(at);
                    self.batches.add(Time(at), self.waiting.len() + self.in_flight);
                }
                if !self.waiting.is_empty() && self.batches.due(self.waiting.len()).0 <= at {
                    let sent = std::mem::take(&mut self.waiting);
                    self.in_flight += sent.len();
                    self.batches.send(Time(at), sent.len(), self.in_flight);
                    *self.answers.entry(at + COMMIT_US).or_default() += sent.len();
                    self.waited.extend(sent.iter().map(|since| (at - since, sent.len())));
                }
            }
        }

        fn longest_wait(&self) -> u64 {
            self.waited.iter().map(|(waited, _)| *waited).max().unwrap_or(0)
        }
    }

    /// Schedules the next write of each answered client shortly after its response. The writes are slightly staggered.
    fn at_once(clients: &mut Clients, answered: usize) {
        (0..answered as u64).for_each(|client| clients.send(BACK_US + client * 10, 1));
    }

    #[test]
    fn a_single_client_never_waits() {
        let mut clients = Clients::new();
        clients.send(0, 1);
        clients.run(3_000_000, &mut at_once);
        assert!(clients.waited.len() > 1_000);
        assert_eq!(clients.longest_wait(), 0);
    }

    #[test]
    fn concurrent_writes_are_batched() {
        let mut clients = Clients::new();
        (0..64).for_each(|client| clients.send(client * 20, 1));
        clients.run(2_000_000, &mut at_once);
        let late = &clients.waited[clients.waited.len() / 2..];
        let batched = late.iter().filter(|(_, size)| *size >= 40).count();
        assert!(batched * 10 >= late.len() * 9, "{batched} of {} writes went with 40 and more", late.len());
    }

    /// Each client sees the other's write through a watch, and writes while the other still has a write in flight.
    #[test]
    fn writes_of_two_alternating_clients_never_wait_for_a_batch() {
        let mut clients = Clients::new();
        clients.send(0, 1);
        let mut turn = 0;
        clients.run(3_000_000, &mut |clients, _| {
            turn += 1;
            if clients.arrivals.is_empty() && clients.answers.is_empty() {
                clients.send(BACK_US, 1);
                // On every third turn, send a second write while the first is still in flight.
                if turn % 3 == 0 {
                    clients.send(BACK_US + 300, 1);
                }
            }
        });
        assert!(clients.waited.len() > 500);
        assert_eq!(clients.longest_wait(), 0);
    }

    /// Fifty clients request a lock at once. After that burst, writes arrive one at a time, as each holder releases the
    /// lock to the next client.
    #[test]
    fn lock_handoffs_stop_waiting_for_a_batch_soon_after_a_burst_of_writes() {
        let mut clients = Clients::new();
        clients.send(0, 50);
        clients.run(1_020_000, &mut |_, _| {});
        clients.waited.clear();
        clients.send(0, 1);
        clients.run(3_000_000, &mut |clients, _| {
            if clients.arrivals.is_empty() && clients.answers.is_empty() {
                clients.send(BACK_US, 1);
                clients.send(BACK_US + 100, 1);
            }
        });
        assert!(clients.waited.len() > 500);
        let waits = clients.waited.iter().filter(|(waited, _)| *waited > 0).count();
        assert!(waits <= 2, "{waits} writes waited");
        assert!(clients.longest_wait() <= BatchLimits::default().delay_max_us);
    }

    #[test]
    fn batch_limits_bound_the_size_and_the_delay() {
        let mut batches = Batches::new(BatchLimits { requests_max: 100, delay_max_us: 10_000 });
        (1..=1_000).for_each(|waiting| batches.add(Time(0), waiting));
        batches.send(Time(0), 1_000, 1_000);
        batches.add(Time(10), 1_001);
        assert_eq!(batches.due(1), Time(10_000));
        assert_eq!(batches.due(100), Time(0));
        assert_eq!(batches.lacks(Time(10), 1), Some((99, Time(10_000))));
        assert_eq!(batches.lacks(Time(10), 99), None, "the next write completes the batch");
        assert_eq!(batches.lacks(Time(10_000), 1), None, "the delay has passed");
        let mut alone = Batches::new(BatchLimits { requests_max: 1, delay_max_us: 10_000 });
        (1..=1_000).for_each(|waiting| alone.add(Time(0), waiting));
        assert_eq!(alone.due(1), Time(0));
    }
}
