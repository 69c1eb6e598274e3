//! Tests how many members must reply when the registers are copied to new members after some members were lost.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::types::{MemberId, Time};
use quorate_register::{Epoch, Operation, Task, Unreached};

fn members(ids: &[u64]) -> BTreeSet<MemberId> {
    ids.iter().copied().map(MemberId).collect()
}

/// A write that three of five members acknowledged may remain on only one of the three survivors, so the registers must
/// be read from all three.
#[test]
fn all_survivors_must_answer_when_two_of_five_are_lost() {
    let epoch = Epoch { number: 1, old: members(&[1, 2, 3, 4, 5]), new: members(&[1, 2, 3]), ..Epoch::default() };
    let task = Task::Survey { after: Bytes::new(), lost: Arc::new(members(&[4, 5])) };
    let deadline = Time(1);
    let outcome = Operation::begin(Arc::new(epoch), task, 0, deadline).outcome(deadline);
    assert!(matches!(&outcome, Some(Err(Unreached::Read(count))) if count.need == 3), "{outcome:?}");
}
