//! Evaluates range requests on a store.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::model::error::StateError;
use crate::model::kv::{Range, SortOrder, SortTarget};
use crate::model::response::{DeferredRead, RangeResult};
use crate::model::version::{KeyValue, VERSION_OVERHEAD_BYTES};
use crate::storage::state::State;
use crate::storage::store::Store;

/// The number of keys that the range reads of a writing transaction may visit while it is applied. Reads beyond it are
/// deferred. The number decides which responses a session stores, so changing it needs a new cluster version.
pub(crate) const APPLIED_READ_KEYS_MAX: usize = 4_096;

impl<S: Store> State<S> {
    /// Fails if `revision` cannot be read. 0 and negative numbers mean the current revision.
    pub(crate) fn check_revision(&self, revision: i64) -> Result<(), StateError> {
        if revision > self.revision {
            return Err(StateError::FutureRevision);
        }
        if revision > 0 && revision < self.compact_revision {
            return Err(StateError::Compacted);
        }
        Ok(())
    }

    /// Reads a range whose revision has already been checked. `current` is the revision to read if the request
    /// specifies no revision. In a transaction that has already written, `current` is the transaction's new revision.
    ///
    /// Filters and sorting apply to the whole range before the limit is applied. etcd differs if a request has a sort
    /// target but no sort order: it then applies the limit first, and can therefore omit the keys that sort first.
    pub(crate) fn read(&self, range: &Range, current: i64) -> RangeResult {
        read_counted(&self.store, range, current, None)
    }

    /// Like [`State::read`], but evaluates nothing yet.
    pub(crate) fn defer_read(&self, range: &Range, current: i64) -> DeferredRead {
        let (store, range) = (self.store.clone(), range.clone());
        DeferredRead { revision: current, evaluate: Arc::new(move || read_counted(&store, &range, current, None)) }
    }

    /// Estimates, without a scan, how many keys a read visits. A read of one key counts as 0.
    pub(crate) fn visited_keys(&self, range: &Range) -> usize {
        if range.range.is_one() {
            return 0;
        }
        let usage = self.store.usage(&range.range);
        let keys = |count| usize::try_from(count).unwrap_or(usize::MAX);
        if range.revision > 0 {
            // A read of an earlier revision also visits the deleted keys.
            keys(usage.keys + usage.history_bytes / VERSION_OVERHEAD_BYTES)
        } else if range.count_only {
            0
        } else if is_shaped(range) {
            keys(usage.keys)
        } else {
            keys(usage.keys).min(limit_of(range))
        }
    }
}

/// Like [`State::read`], but uses `count` as the number of keys in the range if the caller already knows it.
pub(crate) fn read_counted(store: &impl Store, range: &Range, current: i64, count: Option<usize>) -> RangeResult {
    let revision = if range.revision > 0 { range.revision } else { current };
    let limit = limit_of(range);
    let count = || count.unwrap_or_else(|| store.count(&range.range, revision));
    if range.range.is_one() {
        let found = store.at(&range.range.key, revision).filter(|version| !version.is_tombstone());
        return answer(range, current, found.into_iter(), limit);
    }
    if range.count_only {
        return RangeResult { revision: current, kvs: Vec::new(), more: false, count: as_i64(count()) };
    }
    let scan = store.scan(&range.range, revision);
    if is_shaped(range) {
        return answer(range, current, scan, limit);
    }
    let kvs: Vec<_> = scan.take(limit).map(|kv| project(range, kv)).collect();
    let count = if kvs.len() < limit { kvs.len() } else { count() };
    RangeResult { revision: current, more: count > kvs.len(), kvs, count: as_i64(count) }
}

pub(crate) fn limit_of(range: &Range) -> usize {
    usize::try_from(range.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

/// Whether the request has filters or an order other than ascending by key.
pub(crate) fn is_shaped(range: &Range) -> bool {
    let filtered =
        [range.min_mod_revision, range.max_mod_revision, range.min_create_revision, range.max_create_revision]
            .iter()
            .any(|bound| *bound != 0);
    filtered || range.sort_order == SortOrder::Descend || range.sort_target != SortTarget::Key
}

/// Filters, sorts and limits `all`, the live versions in the range. With a limit, it takes linear time and O(limit)
/// memory.
fn answer<'a>(range: &Range, current: i64, all: impl Iterator<Item = &'a KeyValue>, limit: usize) -> RangeResult {
    if range.count_only {
        return RangeResult { revision: current, kvs: Vec::new(), more: false, count: as_i64(all.count()) };
    }
    let order = |a: &SortCandidate<'_>, b: &SortCandidate<'_>| compare(range, a, b);
    let candidates_max = limit.saturating_mul(2).max(CANDIDATES_MIN);
    let (mut candidates, mut count, mut passed) = (Vec::new(), 0, 0);
    for kv in all.inspect(|_| count += 1).filter(|kv| passes(range, kv)) {
        candidates.push((passed, kv));
        passed += 1;
        if candidates.len() == candidates_max {
            candidates.select_nth_unstable_by(limit - 1, order);
            candidates.truncate(limit);
        }
    }
    candidates.sort_unstable_by(order);
    let kvs = candidates.iter().take(limit).map(|(_, kv)| project(range, kv)).collect();
    RangeResult { revision: current, kvs, more: passed > limit, count }
}

pub(crate) fn passes(range: &Range, kv: &KeyValue) -> bool {
    let within = |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
    within(kv.mod_revision(), range.min_mod_revision, range.max_mod_revision)
        && within(kv.create_revision(), range.min_create_revision, range.max_create_revision)
}

/// A version and its position in key order.
pub(crate) type SortCandidate<'a> = (usize, &'a KeyValue);

/// A sorted read with a limit collects at least this many versions before it discards those that sort beyond the limit.
/// This minimum matters only for small limits.
const CANDIDATES_MIN: usize = 64;

/// Compares two versions in the requested sort order, which is ascending by default. Ties stay in key order.
fn compare(range: &Range, (a_at, a): &SortCandidate<'_>, (b_at, b): &SortCandidate<'_>) -> Ordering {
    let ordering = match range.sort_target {
        SortTarget::Key => a_at.cmp(b_at),
        SortTarget::Version => a.version().cmp(&b.version()),
        SortTarget::CreateRevision => a.create_revision().cmp(&b.create_revision()),
        SortTarget::ModRevision => a.mod_revision().cmp(&b.mod_revision()),
        SortTarget::Value => a.value().cmp(b.value()),
    };
    let ordering = if range.sort_order == SortOrder::Descend { ordering.reverse() } else { ordering };
    ordering.then(a_at.cmp(b_at))
}

fn project(range: &Range, kv: &KeyValue) -> KeyValue {
    if range.keys_only { kv.without_value() } else { kv.clone() }
}

pub(crate) fn as_i64(count: usize) -> i64 {
    i64::try_from(count).expect("an in-memory count fits in an i64")
}
