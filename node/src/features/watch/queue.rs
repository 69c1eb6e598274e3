//! The bounded queue between the watch hub and one stream.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::WatcherKey;
use crate::engine::handle::EventBatch;

/// The base capacity of a stream's queue, in items. Each watcher of the stream adds [`allowance`] items to this
/// capacity.
pub(super) const QUEUED_MAX: usize = 1024;
/// The maximum size of the values that are queued for one stream. The limit is needed because a queued batch keeps its
/// values in memory even after they are compacted.
pub(super) const QUEUED_BYTES_MAX: usize = 8 << 20;
/// The limit on the queue capacity that all watchers on the member together add to their streams. This many items take
/// about 10 MiB.
const ALLOWANCES_MAX: usize = 1 << 18;
const ALLOWANCE_MAX: usize = 64;

/// The number of items that each watcher adds to the capacity of its stream, if the member has `watchers` in total.
pub(super) fn allowance(watchers: usize) -> usize {
    (ALLOWANCES_MAX / watchers.max(1)).min(ALLOWANCE_MAX)
}

/// An item in a watch stream's queue.
#[derive(Debug)]
pub enum QueuedItem {
    /// `span` runs from the watcher's first event in the batch to its last. It may include other events.
    Events { watcher: WatcherKey, batch: Arc<EventBatch>, span: Range<usize> },
    /// The watcher has fallen behind. It gets no more events until it has read history starting at `from` and is
    /// resumed.
    Behind { watcher: WatcherKey, from: i64 },
    /// A progress notification: all events up to `revision` were queued before this item. It applies to the given
    /// watcher, or to all watchers of the stream if `watcher` is `None`.
    Progress { watcher: Option<WatcherKey>, revision: i64 },
    /// Replaces a progress notification for the whole stream if events before it were evicted.
    ProgressWithdrawn,
}

impl QueuedItem {
    /// The size of the values that this item keeps in memory. It is 0 if the previous item refers to the same event
    /// batch.
    fn weight(&self, previous: Option<&QueuedItem>) -> usize {
        match (self, previous) {
            (QueuedItem::Events { batch, .. }, Some(QueuedItem::Events { batch: other, .. }))
                if Arc::ptr_eq(batch, other) =>
            {
                0
            }
            (QueuedItem::Events { batch, .. }, _) => batch.bytes,
            (QueuedItem::Behind { .. } | QueuedItem::Progress { .. } | QueuedItem::ProgressWithdrawn, _) => 0,
        }
    }
}

/// The queue of one stream. If it is full, a watcher gets a `Behind` marker instead of events.
#[derive(Debug, Default)]
pub struct Sink {
    queue: Mutex<EventQueue>,
    wake: Notify,
}

/// # Invariants
/// - `bytes` is `round_bytes` plus the weight of the items after the round.
#[derive(Debug, Default)]
struct EventQueue {
    items: VecDeque<QueuedItem>,
    bytes: usize,
    watchers: usize,
    /// The number of items at the front of the queue that have been grouped by watcher for delivery. These items form
    /// the current delivery round.
    round: usize,
    /// The size of the values that the items of the current delivery round keep in memory. The items share their event
    /// batches, so this amount is released only when the round's last item is taken.
    round_bytes: usize,
}

impl EventQueue {
    /// Begins a delivery round. The events before the next `Behind` or `Progress` item are grouped by watcher, so that
    /// the stream can combine them into fewer responses.
    fn begin_round(&mut self) {
        let watcher = |item: &QueuedItem| match item {
            QueuedItem::Events { watcher, .. } => Some(*watcher),
            QueuedItem::Behind { .. } | QueuedItem::Progress { .. } | QueuedItem::ProgressWithdrawn => None,
        };
        let mut previous = None;
        for item in self.items.iter().take_while(|item| watcher(item).is_some()) {
            self.round_bytes += item.weight(previous.replace(item));
            self.round += 1;
        }
        if self.round > 2 {
            self.items.make_contiguous()[..self.round].sort_by_key(watcher);
        }
    }

    fn push(&mut self, item: QueuedItem) {
        self.bytes += item.weight(self.items.back().filter(|_| self.items.len() > self.round));
        self.items.push_back(item);
    }

    /// Replaces the queued events of each watcher with one `Behind` marker, and returns these watchers. Progress
    /// notifications that would overtake the evicted events are removed.
    fn evict(&mut self) -> Vec<WatcherKey> {
        let mut behind: BTreeMap<WatcherKey, i64> = BTreeMap::new();
        (self.bytes, self.round, self.round_bytes) = (0, 0, 0);
        for item in std::mem::take(&mut self.items) {
            match item {
                QueuedItem::Events { watcher, batch, .. } => {
                    behind.entry(watcher).or_insert(batch.revision);
                }
                QueuedItem::Behind { watcher, from } if behind.contains_key(&watcher) => {
                    behind.entry(watcher).and_modify(|first| *first = from.min(*first));
                }
                QueuedItem::Progress { watcher: Some(watcher), .. } if behind.contains_key(&watcher) => {}
                QueuedItem::Progress { watcher: None, .. } if !behind.is_empty() => {
                    self.push(QueuedItem::ProgressWithdrawn);
                }
                marker => self.push(marker),
            }
        }
        self.items.extend(behind.iter().map(|(&watcher, &from)| QueuedItem::Behind { watcher, from }));
        behind.into_keys().collect()
    }

    fn pop(&mut self) -> Option<QueuedItem> {
        let item = self.items.pop_front()?;
        self.round = self.round.saturating_sub(1);
        if self.round == 0 {
            self.bytes -= std::mem::take(&mut self.round_bytes);
        }
        if self.items.is_empty() {
            self.items.shrink_to(QUEUED_MAX);
        }
        Some(item)
    }
}

impl Sink {
    fn lock(&self) -> MutexGuard<'_, EventQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the next item, and begins a new delivery round if the current round has ended.
    pub fn pop(&self) -> Option<QueuedItem> {
        self.pop_if(|_| true)
    }

    /// Like [`Sink::pop`], but leaves an unwanted item in the queue, where it can still be evicted.
    pub(crate) fn pop_if(&self, is_wanted: impl FnOnce(&QueuedItem) -> bool) -> Option<QueuedItem> {
        let mut queue = self.lock();
        if queue.round == 0 {
            queue.begin_round();
        }
        if queue.items.front().is_some_and(is_wanted) { queue.pop() } else { None }
    }

    /// Evicts all events if any is from `revision` or earlier. Returns the watchers that are behind as a result.
    pub(super) fn evict_if_holding(&self, revision: i64) -> Vec<WatcherKey> {
        let mut queue = self.lock();
        let is_old = |item: &QueuedItem| matches!(item, QueuedItem::Events { batch, .. } if batch.revision <= revision);
        if queue.items.iter().any(is_old) { queue.evict() } else { Vec::new() }
    }

    /// Waits until an item has been pushed since the last call. Only one task may wait.
    pub async fn pushed(&self) {
        self.wake.notified().await;
    }

    pub(super) fn add_watcher(&self) {
        self.lock().watchers += 1;
    }

    pub(super) fn remove_watcher(&self) {
        let mut queue = self.lock();
        queue.watchers -= 1;
        if queue.watchers == 0 {
            // The hub finds queues through their watchers, so it could not evict these events later.
            queue.evict();
        }
    }

    pub(super) fn push(&self, item: QueuedItem) {
        self.lock().push(item);
        self.wake.notify_one();
    }

    /// Queues the events, or a `Behind` marker if the queue is full. Returns whether the events were queued.
    pub(super) fn offer(
        &self,
        watcher: WatcherKey,
        batch: &Arc<EventBatch>,
        span: Range<usize>,
        allowance: usize,
    ) -> bool {
        let mut queue = self.lock();
        let has_capacity =
            queue.items.len() < QUEUED_MAX + queue.watchers * allowance && queue.bytes < QUEUED_BYTES_MAX;
        queue.push(if has_capacity {
            QueuedItem::Events { watcher, batch: batch.clone(), span }
        } else {
            QueuedItem::Behind { watcher, from: batch.revision }
        });
        drop(queue);
        self.wake.notify_one();
        has_capacity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(revision: i64) -> Arc<EventBatch> {
        Arc::new(EventBatch { revision, events: Vec::new(), bytes: 100 })
    }

    fn watcher_and_revision(item: QueuedItem) -> (WatcherKey, i64) {
        let QueuedItem::Events { watcher, batch, .. } = item else { panic!("{item:?} is a marker") };
        (watcher, batch.revision)
    }

    #[test]
    fn a_delivery_round_is_grouped_by_watcher_and_counts_each_batch_once_until_the_round_ends() {
        let (sink, batches) = (Sink::default(), [1, 2].map(batch));
        for (watcher, at) in [(7, 0), (8, 0), (7, 1), (8, 1)] {
            assert!(sink.offer(watcher, &batches[at], 0..0, 0));
        }
        assert_eq!(sink.lock().bytes, 200);
        assert_eq!(sink.pop().map(watcher_and_revision), Some((7, 1)));
        assert!(sink.offer(9, &batches[1], 0..0, 0));
        assert_eq!(sink.lock().bytes, 300);
        let rest: Vec<_> = std::iter::from_fn(|| sink.pop()).take(3).map(watcher_and_revision).collect();
        assert_eq!(rest, [(7, 2), (8, 1), (8, 2)]);
        assert_eq!(sink.lock().bytes, 100);
        assert_eq!(sink.pop().map(watcher_and_revision), Some((9, 2)));
        assert_eq!(sink.lock().bytes, 0);
    }

    #[test]
    fn the_total_queue_allowance_of_all_watchers_is_bounded() {
        assert_eq!([0, 1_000, 100_000, 1_000_000].map(allowance), [64, 64, 2, 0]);
    }
}
