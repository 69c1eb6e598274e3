use bytes::Bytes;
use quorate_archive::RestoreTarget::{Latest, Revision, Time};
use quorate_archive::{
    ArchiveError, ArchiveName, LogReplay, LogSegment, ReplayedState, RestoreTarget, decode_object, encode_object,
};
use quorate_commit::{Addressed, ClusterHistory, CoordinatorStep, Enlisted, Protocol, TransactionId};
use quorate_state::{BeginTransaction, Command, Put, TransactionCommand, Txn, TxnOp};

use crate::recorder::{LogRecorder, SECOND, put};

fn recorded() -> LogRecorder {
    let mut log = LogRecorder::new();
    log.apply(&Command::BumpRevision { revision: 10 });
    log.apply(&Command::LeaseGrant { id: 7, ttl: 1 });
    log.apply(&Command::Put(Put { lease: 7, ..put("leased") }));
    log.apply(&Command::Compact { revision: 11 });
    log.apply(&Command::LeaseExpire { id: 7, granted_at: 3, term: 1 });
    (7..=30).for_each(|index| log.apply(&Command::Put(put(&format!("k{index}")))));
    log
}

fn replay(log: &LogRecorder, segments: &[LogSegment], target: RestoreTarget) -> Result<ReplayedState, ArchiveError> {
    let mut replay = LogReplay::new(log.states[1].clone(), log.mark(1), target);
    for segment in segments {
        if !replay.is_done() {
            replay.push(segment)?;
        }
    }
    replay.finish(&log.segment(1, 30).name(1))
}

#[test]
fn replay_of_overlapping_segments_can_reach_every_revision_and_time() {
    let log = recorded();
    let segments = [(0, 5), (2, 4), (3, 20), (20, 30), (25, 30)].map(|(after, last)| log.segment(after, last));
    let one_batch = [LogSegment { marks: vec![log.mark(30)], ..log.segment(1, 30) }];
    let hash = |segments: &[LogSegment], target| replay(&log, segments, target).unwrap().view.state_hash();
    for state in &log.states[1..] {
        for offset in [0, SECOND - 1] {
            assert_eq!(hash(&segments, Time(state.applied_index() * SECOND + offset)), state.state_hash());
        }
        let last = log.states.iter().rfind(|other| other.revision() == state.revision()).unwrap();
        assert_eq!(hash(&segments, Revision(state.revision())), last.state_hash());
        assert_eq!(hash(&one_batch, Revision(state.revision())), last.state_hash());
    }
    assert!(replay(&log, &segments, Revision(5)).unwrap_err().to_string().contains("skipped"));
}

#[test]
fn replay_rejects_log_gaps_conflicting_entries_and_unknown_entries() {
    let log = recorded();
    let error = |segments: &[LogSegment], target| replay(&log, segments, target).unwrap_err().to_string();
    assert!(error(&[log.segment(1, 4), log.segment(5, 30)], Latest).contains("after revision 11 are missing"));
    let mut other = LogSegment { marks: vec![log.mark(30)], ..log.segment(8, 30) };
    other.entries[0].proposal = other.entries[5].proposal.clone();
    assert!(error(&[log.segment(1, 10), other.clone()], Latest).contains("two copies of log entry 9 differ"));
    assert!(error(&[log.segment(1, 8), other.clone()], Revision(20)).contains("the cluster recorded"));
    other.entries[0].proposal = Bytes::from(vec![0xff; 20]);
    assert!(error(&[log.segment(1, 8), other], Latest).contains("newer release"));
}

#[test]
fn a_target_time_is_refused_if_nearby_writes_have_unknown_times() {
    let log = recorded();
    let segments = [log.segment(1, 8), LogSegment { marks: vec![log.mark(30)], ..log.segment(8, 30) }];
    let at =
        |second| replay(&log, &segments, Time(second * SECOND)).map(|s| (s.view.applied_index(), s.warnings.len()));
    assert_eq!([8, 12, 30].map(at), [Ok((8, 0)), Ok((8, 1)), Ok((30, 0))]);
    assert!(at(25).unwrap_err().to_string().contains("use --to-revision"));
}

#[test]
fn a_partly_received_segment_accepts_overlapping_entries_but_rejects_a_gap() {
    let log = recorded();
    let mut received = log.segment(1, 5);
    received.extend(log.segment(5, 9).entries, &[]).unwrap();
    assert_eq!(received.seal(usize::MAX), log.segment(1, 5));
    assert!(matches!(received.extend(log.segment(10, 12).entries, &[]), Err(ArchiveError::Gap { .. })));
    let again = log.segment(5, 12);
    received.extend(again.entries.clone(), &again.marks).unwrap();
    assert_eq!(received.seal(usize::MAX), again);
}

#[test]
fn an_archive_object_with_a_changed_byte_or_a_wrong_name_is_rejected() {
    let segment = recorded().segment(2, 6);
    let (bytes, name) = (encode_object(&segment), segment.name(3));
    assert_eq!(decode_object(&bytes), Ok(segment.clone()));
    for position in 0..bytes.len() {
        let mut changed = bytes.to_vec();
        changed[position] ^= 1;
        for damaged in [changed.into(), bytes.slice(..position)] {
            assert!(matches!(decode_object::<LogSegment>(&damaged), Err(ArchiveError::Damaged(_))));
        }
    }
    let newer = [&b"QLOG\x02"[..], &crc32c::crc32c(b"QLOG\x02").to_le_bytes()].concat();
    assert!(matches!(decode_object::<LogSegment>(&newer.into()), Err(ArchiveError::Newer(_))));
    assert_eq!(name.to_string(), "0000000000000003-0000000000000006-0000000006000000-12.after-2");
    assert_eq!(segment.check(&name), Ok(()));
    assert!(segment.check(&ArchiveName { revision: 13, ..name }).is_err());
}

#[test]
fn replay_omits_a_transaction_that_is_applied_after_the_restore_target() {
    let (mut log, own) = (LogRecorder::new(), ClusterHistory { cluster: 1, incarnation: 1 });
    let message = Addressed { id: TransactionId { coordinator: own, number: 2 }, to: own, own };
    let participants = vec![Enlisted { name: "own".to_owned(), history: own, ..Enlisted::default() }];
    let protocol = Protocol::TwoPhase;
    let begin =
        BeginTransaction { client_id: None, request_hash: 0, now_ms: 1, lock_wait_ms: 0, protocol, participants };
    let share = Txn { success: vec![TxnOp::Put(put("late"))], ..Txn::default() };
    let step = |step| Command::Transaction(TransactionCommand::step(1, 2, step));
    let prepare =
        TransactionCommand::Prepare { message, now_ms: 1, began_ms: 1, waits: false, share, acceptors: Vec::new() };
    // These commands become log entries 2 to 8. A separate put creates revision 2 while the transaction is prepared.
    for command in [
        Command::Transaction(TransactionCommand::Begin(begin)),
        step(CoordinatorStep::Prepare),
        Command::Transaction(prepare),
        Command::Put(put("other")),
        step(CoordinatorStep::Decide { results: vec![Bytes::new()] }),
        step(CoordinatorStep::Commit),
        Command::Transaction(TransactionCommand::Commit(message)),
    ] {
        log.apply(&command);
    }
    for (case, target, end, is_kept) in [
        ("prepared before an earlier write", Revision(1), 8, false),
        ("committed as the next revision", Revision(2), 8, false),
        ("decided after the time", Time(5 * SECOND), 8, false),
        ("decided before the time", Time(7 * SECOND), 8, true),
        ("open at the end of the archive", Revision(2), 7, true),
    ] {
        let (mut replay, segment) = (LogReplay::new(log.states[1].clone(), log.mark(1), target), log.segment(1, end));
        replay.push(&segment).unwrap();
        let ReplayedState { view, warnings, .. } = replay.finish(&segment.name(1)).unwrap();
        let (catalog, open) = (view.catalog(), u64::from(is_kept));
        assert_eq!((catalog.in_doubt_count(), catalog.open_transaction_count()), (open, open), "{case}");
        assert_eq!(warnings.concat().contains(&message.id.to_string()), !is_kept, "{case}");
    }
}
