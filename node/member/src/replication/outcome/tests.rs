use bytes::BytesMut;
use quorate_state::{
    Compare, CompareResult, CompareTarget, DecidedWrite, Guard, KeyRange, Put, PutResult, Range, Txn, TxnOp, TxnResult,
};

use super::*;
use crate::ReplicationPolicy;

const REVISION: i64 = 7;

fn put() -> TxnOp {
    TxnOp::Put(Put::default())
}

fn get(revision: i64) -> TxnOp {
    TxnOp::Range(Range { revision, ..Range::default() })
}

fn conditional(success: Vec<TxnOp>, failure: Vec<TxnOp>) -> Txn {
    let absent =
        Compare { range: KeyRange::default(), result: CompareResult::Equal, target: CompareTarget::Version(0) };
    Txn { compares: vec![absent], success, failure }
}

fn guarded(txn: Txn) -> Command {
    Command::Guarded { guard: Guard::default(), write: Box::new(txn.into()) }
}

fn txn_response(succeeded: bool, responses: Vec<Response>) -> Response {
    Response::Txn(TxnResult { revision: REVISION, succeeded, responses })
}

fn put_response() -> Response {
    Response::Put(PutResult { revision: REVISION, prev_kv: None })
}

fn report(held: usize) -> ReplicationReport {
    ReplicationReport { needed: 3, held, missing: vec!["c".to_owned(); 3 - held], ..ReplicationReport::default() }
}

fn all(needs_applied: bool) -> ReplicationDemand {
    ReplicationDemand { policy: ReplicationPolicy::All, needs_applied, may_degrade: false }
}

fn decided(outcome: Result<Response, StateError>, report: &ReplicationReport) -> Response {
    let mut bytes = BytesMut::new();
    report.encode(&mut bytes);
    Response::Decided(Box::new(DecidedWrite { revision: REVISION, outcome, report: bytes.freeze() }))
}

/// Returns the write's outcome for each way in which a replication policy can go unmet: a timeout, an unresponsive
/// leader, and a retry that is rolled back.
fn unreplicated(txn: Txn, response: &Response) -> [WriteOutcome; 3] {
    let (command, demand) = (guarded(txn), all(false));
    let WriteProgress::AwaitReplication(write) = after_apply(&command, Some(&demand), Ok(response.clone())) else {
        panic!("the write must wait for replication")
    };
    let retry = after_apply(&command, Some(&demand), Ok(decided(Ok(response.clone()), &report(2))));
    let WriteProgress::Finished(retry) = retry else { panic!("the decision contains the report") };
    [write.clone().after_replication(Some(report(2))), write.after_replication(None), retry]
}

#[test]
fn a_txn_that_wrote_nothing_returns_its_response_even_if_the_replication_policy_is_unmet() {
    let nested = conditional(vec![TxnOp::Txn(conditional(vec![put()], vec![]))], vec![]);
    for (txn, expected) in [
        (conditional(vec![put()], vec![]), txn_response(false, vec![])),
        (conditional(vec![], vec![put()]), txn_response(true, vec![])),
        (nested, txn_response(true, vec![txn_response(false, vec![])])),
    ] {
        for outcome in unreplicated(txn, &expected) {
            let WriteOutcome::Done { response, report } = outcome else { panic!("{outcome:?}") };
            assert_eq!(response, expected);
            assert!(report.is_none_or(|report| report.left_out == ["c"]));
        }
    }
}

#[test]
fn an_unmet_policy_error_reports_which_txn_branch_wrote() {
    for succeeded in [true, false] {
        let expected = WriteEffect { revision: REVISION, succeeded: Some(succeeded), has_written: Some(true) };
        let response = txn_response(succeeded, vec![put_response()]);
        for outcome in unreplicated(conditional(vec![put()], vec![put()]), &response) {
            assert!(matches!(outcome, WriteOutcome::NotReplicated { effect, .. } if effect == expected), "{outcome:?}");
        }
    }
}

#[test]
fn without_a_stored_response_the_write_effect_is_derived_from_the_request() {
    let create = || conditional(vec![put()], vec![get(0)]);
    for (txn, succeeded, has_written) in [
        (create(), Some(false), Some(false)),
        (create(), Some(true), Some(true)),
        (create(), None, None),
        (conditional(vec![put()], vec![put()]), None, Some(true)),
        (Txn { success: vec![put()], ..Txn::default() }, None, Some(true)),
        (conditional(vec![TxnOp::Txn(create())], vec![]), Some(true), None),
        (conditional(vec![TxnOp::Txn(create()), put()], vec![]), Some(true), Some(true)),
    ] {
        let response = Response::NotKept { revision: REVISION, succeeded };
        let effect = WriteEffect { revision: REVISION, succeeded, has_written };
        let lost = WriteProgress::Finished(WriteOutcome::ResponseLost { effect, report: None });
        assert_eq!(after_apply(&guarded(txn.clone()), None, Ok(response.clone())), lost, "{txn:?}");
        for outcome in unreplicated(txn, &response) {
            assert_eq!(matches!(outcome, WriteOutcome::ResponseLost { .. }), has_written == Some(false), "{outcome:?}");
        }
    }
}

#[test]
fn a_txn_can_be_repeated_at_its_original_revision_only_if_the_executed_branch_is_read_only() {
    let command = guarded(conditional(vec![get(0), put()], vec![get(0), get(3)]));
    let reads = |succeeded| {
        let effect = WriteEffect::of(&command, &Response::NotKept { revision: REVISION, succeeded });
        effect.repeatable_reads(&command).map(|txn| txn.success)
    };
    assert_eq!(reads(Some(false)), Some(vec![get(REVISION), get(3)]));
    assert_eq!((reads(Some(true)), reads(None)), (None, None));
}

#[test]
fn a_pending_write_finishes_with_its_decision_unless_members_must_also_apply_it() {
    let command = Command::from(Put::default());
    let after = |outcome, held, needs_applied| {
        after_apply(&command, Some(&all(needs_applied)), Ok(decided(outcome, &report(held))))
    };
    let done = WriteOutcome::Done { response: put_response(), report: Some(report(3)) };
    assert_eq!(after(Ok(put_response()), 3, false), WriteProgress::Finished(done));
    assert!(matches!(after(Ok(put_response()), 3, true), WriteProgress::AwaitReplication(_)));
    let rolled_back = WriteOutcome::RolledBack(report(2));
    assert_eq!(after(Err(StateError::RolledBack), 2, true), WriteProgress::Finished(rolled_back));
    let pending = WriteOutcome::Refused(StateError::AttemptPending);
    assert_eq!(after(Err(StateError::AttemptPending), 2, false), WriteProgress::Finished(pending));
}
