//! Builds the operations and the conditions with which etcd repeats one revision of Quorate.

use bytes::Bytes;
use quorate_client::{Event, KeyValue};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use crate::feed::Revision;
use crate::store::ZERO;

/// etcd's default for `--max-txn-ops`. The operations of the enclosing transactions count toward this limit for a
/// nested transaction, so four levels of [`NESTED_WIDTH`] operations fit.
pub(super) const OPERATIONS_MAX: usize = 128;
const NESTED_WIDTH: usize = 32;
/// A larger revision is not sent event by event, because it may exceed etcd's limit.
const LITERAL_BYTES_MAX: usize = 512 << 10;

fn kv(event: &Event) -> KeyValue {
    event.kv.clone().unwrap_or_default()
}

/// Returns the keys that a revision changed, in key order. A deleted key has version 0. Only the last event of each key
/// counts, because etcd reports a replaced key as a deletion and a put, while Quorate reports only the put.
pub(crate) fn changed_keys(revision: &Revision) -> Vec<KeyValue> {
    let mut keys: Vec<KeyValue> = revision.events.iter().rev().map(kv).collect();
    keys.sort_by(|a, b| a.key.cmp(&b.key));
    keys.dedup_by(|a, b| a.key == b.key);
    keys
}

/// The change of one key, and how it relates to the previous revision.
#[derive(Clone, Default, Debug)]
pub(super) struct Change {
    pub kv: KeyValue,
    /// The position of the event in its revision.
    pub position: usize,
    pub previous: Previous,
    /// Whether a key that the revision does not change lies between this key and the preceding changed key.
    pub follows_gap: bool,
}

/// The state of a key before it was changed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Previous {
    #[default]
    Absent,
    Present {
        has_same_value: bool,
        has_same_lease: bool,
    },
}

impl Change {
    pub fn is_deletion(&self) -> bool {
        self.kv.version == 0
    }

    /// Whether the revision deleted the key and created it again. Only a deletion without an upper bound may overlap a
    /// put.
    pub fn is_replacement(&self) -> bool {
        self.kv.version == 1 && self.previous != Previous::Absent
    }

    fn put(&self) -> Request {
        let KeyValue { key, value, lease, version, .. } = self.kv.clone();
        let (ignore_value, ignore_lease) = match self.previous {
            Previous::Present { has_same_value, has_same_lease } if version > 1 => {
                (has_same_value && !value.is_empty(), has_same_lease && lease != 0)
            }
            _ => (false, false),
        };
        let (value, lease) = (if ignore_value { Bytes::new() } else { value }, if ignore_lease { 0 } else { lease });
        Request::RequestPut(PutRequest { key, value, lease, ignore_value, ignore_lease, prev_kv: false })
    }

    /// Returns conditions that hold before revision `number`, and are false once it has been applied.
    fn conditions(&self, number: i64) -> Vec<Compare> {
        let compare = |target: CompareTarget, result: CompareResult, value| Compare {
            key: self.kv.key.clone(),
            target: target.into(),
            result: result.into(),
            target_union: Some(value),
            ..Compare::default()
        };
        let version = |result, version| compare(CompareTarget::Version, result, TargetUnion::Version(version));
        let unchanged = compare(CompareTarget::Mod, CompareResult::Less, TargetUnion::ModRevision(number));
        match self.kv.version {
            _ if self.is_deletion() || self.is_replacement() => vec![version(CompareResult::Greater, 0), unchanged],
            1 => vec![version(CompareResult::Equal, 0)],
            later => vec![version(CompareResult::Equal, later - 1), unchanged],
        }
    }
}

/// Returns the changes of a revision in the order of its events, without knowledge of the previous revision.
pub(super) fn changes(revision: &Revision) -> Vec<Change> {
    let change = |(position, event)| Change { kv: kv(event), position, ..Change::default() };
    revision.events.iter().enumerate().map(change).collect()
}

/// Returns the conditions of the change that has the shortest key. They make a transaction safe to retry.
pub(super) fn conditions(changes: &[Change], number: i64) -> Vec<Compare> {
    let shortest = changes.iter().min_by_key(|change| change.kv.key.len());
    shortest.map(|change| change.conditions(number)).unwrap_or_default()
}

/// Builds a transaction with one operation for each event, which needs no knowledge of the previous revision. Its
/// conditions are false if a key was replaced. Returns `None` if the revision is too large for this form.
pub(super) fn literal(revision: &Revision) -> Option<TxnRequest> {
    if revision.size_bytes() > LITERAL_BYTES_MAX {
        return None;
    }
    let changes = changes(revision);
    let created = changes.iter().filter(|change| change.kv.version == 1);
    let mut compare: Vec<Compare> = created.flat_map(|change| change.conditions(revision.number)).collect();
    if compare.len() > if changes.len() > OPERATIONS_MAX { NESTED_WIDTH } else { OPERATIONS_MAX } {
        return None;
    } else if compare.is_empty() {
        compare = conditions(&changes, revision.number);
    }
    let operation = |change: &Change| {
        if change.is_deletion() { deletion(change.kv.key.clone(), Bytes::new()) } else { change.put() }
    };
    Some(TxnRequest { compare, success: nested(changes.iter().map(operation).collect()), failure: Vec::new() })
}

/// Deleted keys that have no other key between them, so that one operation deletes them all.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Run {
    /// The indexes of the first and the last change.
    pub first: usize,
    pub last: usize,
    pub key: Bytes,
    pub range_end: Bytes,
}

pub(super) fn key_after(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// Returns the shortest prefix of `key` that is above `lower`. `lower` must be below `key`.
pub(super) fn prefix_above(lower: &[u8], key: &Bytes) -> Bytes {
    let common = lower.iter().zip(key).take_while(|(a, b)| a == b).count();
    key.slice(..key.len().min(common + 1))
}

/// Groups the deletions into runs. `changes` must be in key order.
pub(super) fn runs(changes: &[Change]) -> Vec<Run> {
    let mut spans: Vec<(usize, usize)> = Vec::new();
    let replaced = changes.iter().position(Change::is_replacement);
    for (at, change) in changes.iter().enumerate().take(replaced.map_or(usize::MAX, |at| at + 1)) {
        match spans.last_mut() {
            _ if !change.is_deletion() && !change.is_replacement() => {}
            Some((_, last)) if *last + 1 == at && !change.follows_gap => *last = at,
            _ => spans.push((at, at)),
        }
    }
    let run = |(first, last): (usize, usize)| {
        let key = changes[first].kv.key.clone();
        if Some(last) == replaced {
            return Run { first, last: changes.len() - 1, key, range_end: ZERO };
        }
        Run { first, last, key, range_end: if first == last { Bytes::new() } else { key_after(&changes[last].kv.key) } }
    };
    spans.into_iter().map(run).collect()
}

/// Returns one operation for each run and each put, in the order of the events. A run precedes the puts that it
/// overlaps.
pub(super) fn operations(changes: &[Change], runs: &[Run]) -> Vec<Request> {
    let deletions = runs.iter().map(|run| {
        let position = changes[run.first..=run.last].iter().map(|change| change.position).min();
        (position, deletion(run.key.clone(), run.range_end.clone()))
    });
    let puts =
        changes.iter().filter(|change| !change.is_deletion()).map(|change| (Some(change.position), change.put()));
    let mut operations: Vec<_> = deletions.chain(puts).collect();
    operations.sort_by_key(|(position, _)| *position);
    operations.into_iter().map(|(_, operation)| operation).collect()
}

fn deletion(key: Bytes, range_end: Bytes) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

pub(super) fn flat(operations: Vec<Request>) -> Vec<RequestOp> {
    operations.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
}

/// Arranges the operations in nested transactions if there are more than etcd allows by default.
pub(super) fn nested(operations: Vec<Request>) -> Vec<RequestOp> {
    let mut level = flat(operations);
    if level.len() > OPERATIONS_MAX {
        while level.len() > NESTED_WIDTH {
            let group = |group: &[RequestOp]| {
                Request::RequestTxn(TxnRequest { success: group.to_vec(), ..TxnRequest::default() })
            };
            level = flat(level.chunks(NESTED_WIDTH).map(group).collect());
        }
    }
    level
}

#[cfg(test)]
mod tests {
    use quorate_proto::mvccpb::event::EventType;

    use super::*;

    const CHANGED: Previous = Previous::Present { has_same_value: false, has_same_lease: false };

    fn event(key: &str, version: i64) -> Event {
        let kind = if version == 0 { EventType::Delete } else { EventType::Put };
        let (key, value) = (key.to_owned().into(), "v".into());
        let kv = KeyValue { key, value, version, mod_revision: 9, lease: version, ..KeyValue::default() };
        Event { r#type: kind.into(), kv: Some(kv), prev_kv: None }
    }

    fn revision(count: usize, version: i64) -> Revision {
        Revision { number: 9, events: (0..count).map(|n| event(&format!("k{n:06}"), version)).collect() }
    }

    fn changes_of(events: &[(&str, i64)]) -> Vec<Change> {
        changes(&Revision { number: 9, events: events.iter().map(|&(key, version)| event(key, version)).collect() })
    }

    fn described(changes: &[Change]) -> Vec<String> {
        let describe = |operation| match operation {
            Request::RequestPut(put) => format!("put {}", put.key.escape_ascii()),
            Request::RequestDeleteRange(range) => {
                format!("{}..{}", range.key.escape_ascii(), range.range_end.escape_ascii())
            }
            other => panic!("{other:?}"),
        };
        operations(changes, &runs(changes)).into_iter().map(describe).collect()
    }

    /// Asserts that the transaction respects etcd's operation limit, and returns its operations in the order of
    /// execution.
    fn flatten(transaction: &TxnRequest, limit: usize) -> Vec<Request> {
        let used = transaction.compare.len().max(transaction.success.len());
        assert!(used <= limit, "{used} operations exceed the remaining limit of {limit}");
        let expand = |operation: &RequestOp| match operation.request.clone().unwrap() {
            Request::RequestTxn(nested) => flatten(&nested, limit - used),
            plain => vec![plain],
        };
        transaction.success.iter().flat_map(expand).collect()
    }

    #[test]
    fn a_revision_of_any_size_becomes_a_txn_that_keeps_its_order_and_respects_the_operation_limit() {
        for count in [1, 128, 129, 1_024, 1_025, 40_000] {
            let (revision, changes) = (revision(count, 1), changes(&revision(count, 1)));
            let success = nested(operations(&changes, &[]));
            let planned = TxnRequest { compare: conditions(&changes, 9), success, failure: Vec::new() };
            let expected: Vec<Request> = changes.iter().map(Change::put).collect();
            assert!(flatten(&literal(&revision).unwrap_or(planned), OPERATIONS_MAX) == expected, "{count} events");
        }
    }

    #[test]
    fn adjacent_deletions_become_one_range_that_contains_no_other_key() {
        let mut changes = changes_of(&[("a", 0), ("b", 0), ("d", 0), ("e", 1), ("f", 0), ("g", 0), ("h", 0)]);
        changes[2].follows_gap = true;
        assert_eq!(described(&changes), ["a..b\\x00", "d..", "put e", "f..h\\x00"]);
    }

    #[test]
    fn a_replaced_key_is_deleted_by_a_range_without_an_upper_bound() {
        let mut changes = changes_of(&[("a", 2), ("b", 0), ("c", 1), ("d", 1), ("e", 0)]);
        changes[2].previous = CHANGED;
        assert_eq!(described(&changes), ["put a", "b..\\x00", "put c", "put d"]);
        assert_eq!(described(&changes[2..3]), ["c..\\x00", "put c"]);
        let in_etcd = Revision { number: 9, events: vec![event("c", 0), event("e", 0), event("c", 1)] };
        let in_quorate = Revision { number: 9, events: vec![event("e", 0), event("c", 1)] };
        assert_eq!(changed_keys(&in_etcd), changed_keys(&in_quorate));
    }

    #[test]
    fn an_unchanged_value_or_lease_is_sent_only_for_a_replaced_key() {
        let put = |version| {
            let previous = Previous::Present { has_same_value: true, has_same_lease: true };
            let Request::RequestPut(put) = (Change { previous, ..changes_of(&[("a", version)]).remove(0) }).put()
            else {
                panic!("not a put")
            };
            (put.value.len(), put.ignore_value, put.lease, put.ignore_lease)
        };
        assert_eq!([put(2), put(1)], [(0, true, 0, true), (1, false, 1, false)]);
    }

    #[test]
    fn a_bound_is_the_shortest_prefix_above_its_neighbor() {
        let above = |lower: &str| prefix_above(lower.as_bytes(), &"abcd".into());
        assert_eq!([above(""), above("aa"), above("ab"), above("abcc")], ["a", "ab", "abc", "abcd"]);
    }

    #[test]
    fn txn_conditions_check_the_state_before_the_replayed_revision() {
        let conditions = |version| -> Vec<_> {
            let compare = literal(&revision(2, version)).unwrap().compare;
            compare.iter().map(|compare| (compare.result(), compare.target_union.clone().unwrap())).collect()
        };
        let unchanged = || (CompareResult::Less, TargetUnion::ModRevision(9));
        let absent = || (CompareResult::Equal, TargetUnion::Version(0));
        assert_eq!(conditions(3), [(CompareResult::Equal, TargetUnion::Version(2)), unchanged()]);
        assert_eq!(conditions(0), [(CompareResult::Greater, TargetUnion::Version(0)), unchanged()]);
        assert_eq!(conditions(1), [absent(), absent()]);
    }
}
