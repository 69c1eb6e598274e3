//! Limits the events that streams have taken from their queues or from history, but have not sent yet.
//!
//! A response shares its values with the store until they are compacted. After that, the response alone keeps them in
//! memory. A message that is partly sent cannot be withdrawn, so the member frees it by closing its connection.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_process::locked;

use crate::system::memory::budget::ClientAccount;

/// A stream may always take this much.
const BATCH_BYTES_MIN: usize = 64 << 10;
/// A client has this long to read a compacted response beyond the limit, unless newer ones take twice the limit.
const GRACE: Duration = Duration::from_secs(2);
/// One compacted revision may exceed the limit for this long, so that a client can read a large deletion.
const EXCESS_FOR: Duration = Duration::from_secs(60);

/// The first revision of a response, and a serial number.
type ResponseKey = (i64, u64);

#[derive(Debug)]
struct UnsentResponse {
    first_key: Vec<u8>,
    bytes: usize,
    began: Instant,
    client: Arc<ClientAccount>,
}

/// The totals of all streams.
#[derive(Debug, Default)]
pub(super) struct UnsentTotal {
    bytes: AtomicUsize,
    pub bytes_max: AtomicUsize,
    responses: Mutex<BTreeMap<ResponseKey, UnsentResponse>>,
    next_serial: AtomicU64,
}

impl UnsentTotal {
    /// Closes the connections with the oldest compacted responses until the other compacted responses fit the limit.
    pub(super) fn disconnect_slowest(&self, compact_revision: i64, now: Instant) {
        let mut responses = locked(&self.responses);
        let bytes_max = self.bytes_max.load(Ordering::Relaxed);
        let excess = excess(&responses, compact_revision, bytes_max, now);
        excess.iter().filter_map(|key| responses.remove(key)).for_each(|response| response.client.disconnect());
        drop(responses);
        if !excess.is_empty() {
            tracing::warn!(
                responses = excess.len(),
                "disconnected watchers whose unread events were compacted and exceed their share of the memory"
            );
        }
    }
}

fn excess(
    responses: &BTreeMap<ResponseKey, UnsentResponse>,
    compact_revision: i64,
    bytes_max: usize,
    now: Instant,
) -> Vec<ResponseKey> {
    // Responses that begin with the same event share their values, so only the largest counts.
    let mut largest: BTreeMap<(i64, &[u8]), usize> = BTreeMap::new();
    let (mut revision, mut kept_bytes, mut newer_bytes) = (0, 0, 0);
    let mut excess = Vec::new();
    for (key, response) in responses.range(..=(compact_revision, u64::MAX)).rev() {
        if key.0 != revision {
            (revision, newer_bytes) = (key.0, kept_bytes);
        }
        let counted = largest.entry((revision, &response.first_key)).or_default();
        let added = response.bytes.saturating_sub(*counted);
        // A time limit alone would let the memory grow with the rate of writes.
        let timeout = match newer_bytes / bytes_max.max(1) {
            0 => EXCESS_FOR,
            1 => GRACE,
            _ => Duration::ZERO,
        };
        if kept_bytes + added <= bytes_max || now < response.began + timeout {
            *counted += added;
            kept_bytes += added;
        } else {
            excess.push(*key);
        }
    }
    excess
}

/// One stream's part of the [`UnsentTotal`].
#[derive(Debug)]
pub(crate) struct Unsent {
    total: Arc<UnsentTotal>,
    client: Arc<ClientAccount>,
    responses: Vec<(ResponseKey, usize)>,
}

impl Unsent {
    pub(super) fn new(total: Arc<UnsentTotal>, client: Arc<ClientAccount>) -> Unsent {
        Unsent { total, client, responses: Vec::new() }
    }

    /// How many of the `wanted` bytes the stream may take at once.
    pub(crate) fn allowed(&self, wanted: usize) -> usize {
        let used = self.total.bytes.load(Ordering::Relaxed);
        let free = self.total.bytes_max.load(Ordering::Relaxed).saturating_sub(used);
        wanted.min(free.max(BATCH_BYTES_MIN))
    }

    pub(crate) fn add(&mut self, first_revision: i64, first_key: &[u8], bytes: usize) {
        let key = (first_revision, self.total.next_serial.fetch_add(1, Ordering::Relaxed));
        let response =
            UnsentResponse { first_key: first_key.to_vec(), bytes, began: Instant::now(), client: self.client.clone() };
        locked(&self.total.responses).insert(key, response);
        self.total.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.responses.push((key, bytes));
    }

    pub(crate) fn release(&mut self) {
        while let Some((key, bytes)) = self.responses.pop() {
            locked(&self.total.responses).remove(&key);
            self.total.bytes.fetch_sub(bytes, Ordering::Relaxed);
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
    use futures::FutureExt;

    use super::*;

    /// Streams with a limit of 4 MiB, and one response each. A response is its revision and its size in MiB.
    fn streams<const N: usize>(responses: [(i64, usize); N]) -> [Unsent; N] {
        let total = Arc::new(UnsentTotal { bytes_max: AtomicUsize::new(4 << 20), ..UnsentTotal::default() });
        responses.map(|(revision, mib)| {
            let mut stream = Unsent::new(total.clone(), Arc::default());
            stream.add(revision, b"key", mib << 20);
            stream
        })
    }

    fn disconnected<const N: usize>(streams: &[Unsent; N], compact_revision: i64, now: Instant) -> [bool; N] {
        streams[0].total.disconnect_slowest(compact_revision, now);
        streams.each_ref().map(|stream| stream.client.evicted().now_or_never().is_some())
    }

    #[test]
    fn streams_take_small_batches_while_stalled_streams_hold_the_share() {
        let [stalled, healthy] = streams([(1, 5), (1, 0)]);
        assert_eq!(healthy.allowed(1 << 20), BATCH_BYTES_MIN);
        drop(stalled);
        assert_eq!(healthy.allowed(1 << 20), 1 << 20);
    }

    #[test]
    fn only_the_oldest_compacted_responses_beyond_the_limit_are_disconnected() {
        let now = Instant::now();
        let mut streams = streams([(1, 2), (2, 2), (3, 2), (3, 2), (4, 2), (5, 9)]);
        streams[0].release();
        let later = Instant::now() + GRACE;
        assert_eq!(disconnected(&streams, 3, later), [false; 6]);
        assert_eq!(disconnected(&streams, 4, now), [false; 6]);
        assert_eq!(disconnected(&streams, 4, later), [false, true, false, false, false, false]);
    }

    #[test]
    fn responses_beyond_twice_the_limit_get_no_time() {
        let streams = streams([(1, 2), (2, 2), (3, 2), (4, 2), (5, 2), (6, 2)]);
        let now = Instant::now();
        assert_eq!(disconnected(&streams, 4, now), [false; 6]);
        assert_eq!(disconnected(&streams, 6, now), [true, true, false, false, false, false]);
    }

    #[test]
    fn responses_of_one_revision_with_different_keys_count_separately() {
        let mut streams = streams([(1, 3), (1, 0)]);
        streams[1].add(1, b"other", 3 << 20);
        assert_eq!(disconnected(&streams, 1, Instant::now() + EXCESS_FOR), [true, false]);
    }

    #[test]
    fn small_responses_count_toward_the_limit() {
        let mut streams = streams([(1, 0), (2, 4)]);
        streams[0].add(1, b"other", 20_000);
        assert_eq!(disconnected(&streams, 2, Instant::now() + GRACE), [true, false]);
    }

    #[test]
    fn one_revision_may_exceed_the_limit_for_a_minute() {
        let now = Instant::now();
        let streams = streams([(1, 9), (1, 9), (1, 1)]);
        assert_eq!(disconnected(&streams, 1, now), [false; 3]);
        assert_eq!(disconnected(&streams, 1, Instant::now() + EXCESS_FOR), [true, true, false]);
    }
}
