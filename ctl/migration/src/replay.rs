//! Turns one revision of Quorate into one transaction for etcd, so that etcd assigns the same revision number.

use quorate_client::{Event, KeyValue};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_proto::mvccpb::event::EventType;

use crate::feed::Revision;

/// etcd's default for `--max-txn-ops`. The operations of the enclosing transactions count toward this limit for a nested transaction,
/// so four levels of [`NESTED_WIDTH`] operations fit.
const OPERATIONS_MAX: usize = 128;
const NESTED_WIDTH: usize = 32;

fn kv(event: &Event) -> KeyValue {
    event.kv.clone().unwrap_or_default()
}

/// Returns the keys that a revision changed, in key order. A deleted key has version 0.
pub(crate) fn changed_keys(revision: &Revision) -> Vec<KeyValue> {
    let mut keys: Vec<KeyValue> = revision.events.iter().map(kv).collect();
    keys.sort_by(|a, b| a.key.cmp(&b.key));
    keys
}

/// If a revision deletes many keys and writes none, returns a request that counts the keys in the range spanning them. If that range
/// has no other keys, one operation can delete them all.
pub(crate) fn deleted_span(revision: &Revision) -> Option<RangeRequest> {
    let events = &revision.events;
    if events.len() <= OPERATIONS_MAX || events.iter().any(|event| event.r#type() == EventType::Put) {
        return None;
    }
    let keys = || events.iter().filter_map(|event| Some(&event.kv.as_ref()?.key));
    let range_end = [&keys().max()?[..], b"\0"].concat().into();
    Some(RangeRequest { key: keys().min()?.clone(), range_end, count_only: true, ..RangeRequest::default() })
}

/// Builds the etcd transaction for one revision. Its conditions are false once the revision has been applied, so the transaction is
/// safe to retry.
pub(crate) fn transaction(revision: &Revision, whole_span: Option<RangeRequest>) -> TxnRequest {
    let operations = match whole_span {
        Some(RangeRequest { key, range_end, .. }) => {
            vec![Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })]
        }
        None => revision.events.iter().map(operation).collect(),
    };
    let compare = revision.events.first().map(|first| not_yet_applied(first, revision.number)).unwrap_or_default();
    TxnRequest { compare, success: nest(operations), failure: Vec::new() }
}

fn operation(event: &Event) -> Request {
    let KeyValue { key, value, lease, .. } = kv(event);
    match event.r#type() {
        EventType::Put => Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() }),
        EventType::Delete => Request::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }),
    }
}

fn not_yet_applied(event: &Event, number: i64) -> Vec<Compare> {
    let KeyValue { key, version, .. } = kv(event);
    let compare = |target: CompareTarget, result: CompareResult, value| Compare {
        key: key.clone(),
        target: target.into(),
        result: result.into(),
        target_union: Some(value),
        ..Compare::default()
    };
    let previous = match event.r#type() {
        EventType::Put => compare(CompareTarget::Version, CompareResult::Equal, TargetUnion::Version(version - 1)),
        EventType::Delete => compare(CompareTarget::Version, CompareResult::Greater, TargetUnion::Version(0)),
    };
    vec![previous, compare(CompareTarget::Mod, CompareResult::Less, TargetUnion::ModRevision(number))]
}

fn nest(operations: Vec<Request>) -> Vec<RequestOp> {
    let wrap = |request| RequestOp { request: Some(request) };
    let mut level: Vec<RequestOp> = operations.into_iter().map(wrap).collect();
    if level.len() > OPERATIONS_MAX {
        while level.len() > NESTED_WIDTH {
            let group = |group: &[RequestOp]| {
                Request::RequestTxn(TxnRequest { success: group.to_vec(), ..TxnRequest::default() })
            };
            level = level.chunks(NESTED_WIDTH).map(group).map(wrap).collect();
        }
    }
    level
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(key: String, version: i64) -> Event {
        let kind = if version == 0 { EventType::Delete } else { EventType::Put };
        let kv = KeyValue { key: key.into(), version, mod_revision: 9, lease: version, ..KeyValue::default() };
        Event { r#type: kind.into(), kv: Some(kv), prev_kv: None }
    }

    fn revision(count: usize, version: i64) -> Revision {
        Revision { number: 9, events: (0..count).map(|n| event(format!("k{n:06}"), version)).collect() }
    }

    /// Asserts that the transaction respects etcd's operation limit, and returns its operations in the order of execution.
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
            let revision = revision(count, 1);
            let expected: Vec<Request> = revision.events.iter().map(operation).collect();
            assert!(flatten(&transaction(&revision, None), OPERATIONS_MAX) == expected, "{count} events");
        }
    }

    #[test]
    fn only_a_revision_with_many_deletions_and_no_puts_becomes_a_range_delete() {
        let span = deleted_span(&revision(200, 0)).unwrap();
        assert_eq!((&span.key[..], &span.range_end[..]), (&b"k000000"[..], &b"k000199\0"[..]));
        assert_eq!(transaction(&revision(200, 0), Some(span)).success.len(), 1);
        let mut mixed = revision(200, 0);
        mixed.events.push(event("z".to_owned(), 1));
        assert_eq!((deleted_span(&mixed), deleted_span(&revision(100, 0))), (None, None));
    }

    #[test]
    fn txn_conditions_check_the_state_of_each_key_before_the_replayed_revision() {
        let conditions = |version| -> Vec<_> {
            let compare = transaction(&revision(2, version), None).compare;
            compare.iter().map(|compare| (compare.result(), compare.target_union.clone().unwrap())).collect()
        };
        let unchanged = || (CompareResult::Less, TargetUnion::ModRevision(9));
        assert_eq!(conditions(3), [(CompareResult::Equal, TargetUnion::Version(2)), unchanged()]);
        assert_eq!(conditions(0), [(CompareResult::Greater, TargetUnion::Version(0)), unchanged()]);
    }
}
