//! Packs the writes of an undo into guarded transactions. This module does no I/O.
//!
//! Each key has its own nested guard. With one guard for a whole batch, a single busy key could
//! block the others indefinitely.

use std::collections::VecDeque;

use quorate_client::Txn;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, TxnRequest};

use crate::ledger::{Contents, Decision, PlannedKey};

/// The size limit of a batch. It is below the default of the members' `--max-request-bytes`.
const BATCH_BYTES: usize = 5 << 18;
/// An upper bound on the encoded size of one guarded write, excluding its key and value.
const WRITE_OVERHEAD_BYTES: usize = 48;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchLimit {
    pub keys: usize,
    pub bytes: usize,
}

impl BatchLimit {
    pub fn of_keys(keys: usize) -> BatchLimit {
        BatchLimit { keys, bytes: BATCH_BYTES }
    }

    /// Removes the next batch from `queue`. A write that exceeds the limit forms a batch of its own.
    pub fn take(self, queue: &mut VecDeque<PlannedKey>) -> Vec<PlannedKey> {
        let mut bytes = 0;
        let fitting = queue.iter().take(self.keys).take_while(|write| {
            bytes += encoded_bytes(write);
            bytes <= self.bytes
        });
        let count = fitting.count().max(1).min(queue.len());
        queue.drain(..count).collect()
    }
}

pub fn encoded_bytes(write: &PlannedKey) -> usize {
    2 * write.key.len() + write.target.as_ref().map_or(0, |target| target.value.len()) + WRITE_OVERHEAD_BYTES
}

/// Returns the writes of `plan` in execution order. The puts that restore keys changed by the mistaken write come
/// first. If the undo is interrupted and run again, those puts let it recognize the earlier attempt.
pub fn write_queue(plan: &[PlannedKey]) -> VecDeque<PlannedKey> {
    let mut writes: Vec<_> = plan.iter().filter(|planned| planned.decision == Decision::Write).cloned().collect();
    writes.sort_by_key(|write| (!write.is_mistaken, write.target.is_none()));
    writes.into()
}

/// Moves the writes that free space to the front, so that a quota on bytes admits every undo whose result fits.
pub fn shrink_first(queue: &mut VecDeque<PlannedKey>) {
    let size = |contents: &Option<Contents>| contents.as_ref().map(|contents| contents.value.len());
    queue.make_contiguous().sort_by_key(|write| size(&write.target) > size(&write.current));
}

/// Builds one transaction that applies each write only if its key is unchanged since the undo was planned.
///
/// Each key has its own nested transaction, so a concurrent write makes the undo skip only that key and never forces a
/// retry. `--max-txn-ops` limits the sum of the operation list lengths along each nesting path, not the total number of
/// operations. Three levels of nesting can therefore hold thousands of keys.
pub fn transaction(batch: &[PlannedKey]) -> TxnRequest {
    let fanout = (2..).find(|fanout: &usize| fanout.pow(3) >= batch.len()).expect("the range is unbounded");
    nest(batch, fanout).into()
}

fn nest(writes: &[PlannedKey], fanout: usize) -> Txn {
    if let [write] = writes {
        return guarded(write);
    }
    let parts = writes.chunks(writes.len().div_ceil(fanout).max(1));
    parts.fold(Txn::new(), |txn, part| txn.operation(Request::RequestTxn(nest(part, fanout).into())))
}

fn guarded(write: &PlannedKey) -> Txn {
    // The `mod_revision` of a missing key compares as 0.
    let expected = if write.current.is_some() { write.changed_at } else { 0 };
    let txn = Txn::new().compare(&write.key, CompareResult::Equal, TargetUnion::ModRevision(expected));
    match &write.target {
        Some(target) => {
            let (key, value) = (write.key.clone(), target.value.clone());
            txn.operation(Request::RequestPut(PutRequest { key, value, lease: target.lease, ..PutRequest::default() }))
        }
        None => txn.delete(&write.key),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::authors::WriteOrigin;

    fn put(number: usize, value_bytes: usize) -> PlannedKey {
        let target = Some(Contents { value: vec![0; value_bytes].into(), lease: -1 });
        let (key, current) = (format!("orders/{number:05}").into(), target.clone());
        let (changed_at, changed_by) = (1 << 50, WriteOrigin::NoUser);
        PlannedKey { key, decision: Decision::Write, target, current, changed_at, changed_by, is_mistaken: true }
    }

    /// The smallest `--max-txn-ops` that admits the transaction.
    fn operations(txn: &TxnRequest) -> usize {
        let nested = txn.success.iter().filter_map(|op| match &op.request {
            Some(Request::RequestTxn(nested)) => Some(operations(nested)),
            _ => None,
        });
        txn.success.len() + nested.max().unwrap_or(0)
    }

    #[test]
    fn ten_thousand_small_keys_fit_one_transaction_within_the_default_limits() {
        let mut queue: VecDeque<_> = (0..10_000).map(|number| put(number, 50)).collect();
        let batch = BatchLimit::of_keys(16_384).take(&mut queue);
        let txn = transaction(&batch);
        assert!(
            queue.is_empty() && operations(&txn) <= 128,
            "{} keys are left; {} operations",
            queue.len(),
            operations(&txn)
        );
        assert!(txn.encoded_len() <= batch.iter().map(encoded_bytes).sum(), "the size estimate is too low");
    }

    #[test]
    fn a_value_above_the_batch_size_is_sent_alone() {
        let mut queue = VecDeque::from([put(0, 1), put(1, BATCH_BYTES), put(2, 1), put(3, 1)]);
        assert_eq!([(); 3].map(|()| BatchLimit::of_keys(100).take(&mut queue).len()), [1, 1, 2]);
    }
}
