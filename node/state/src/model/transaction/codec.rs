//! The encoding of transaction commands and of the records in the transaction tables.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_commit::{
    AbortCause, AbortKind, AbortReason, Acceptor, Addressed, Ballot, ClusterHistory, CoordinatorNote, CoordinatorStep,
    Enlisted, NamedParticipant, ParticipantState, Participation, Protocol, TransactionId, TransactionRecord,
    TransactionState,
};

use super::{BeginTransaction, TransactionCommand};
use crate::model::codec::{DecodeError, Result, get_bytes, get_flags, get_u8, get_u64, put_bytes, put_flags, put_u64};
use crate::model::guard::{Fence, get_several_fences};
use crate::model::layout::{StoredField, bounded, layout};

layout!(struct ClusterHistory { cluster, incarnation });
layout!(struct TransactionId { coordinator, number });
layout!(struct Addressed { id, to, own });
layout!(struct Ballot { round, proposer });
layout!(enum Protocol { 2 => TwoPhase, 3 => ThreePhase });
layout!(enum ParticipantState { 1 => Prepared, 2 => Committed, 3 => Aborted, 4 => Active });
layout!(struct AbortCause { kind, participant, statement, sqlstate, key });
layout!(struct Enlisted { name, history, operations, results, revision } omitting [is_abandoned]);
layout!(struct NamedParticipant { name, history });
layout!(struct Participation { state, history, began_ms, keys as bounded, operations, since_ms, revision, acceptor });
layout!(struct BeginTransaction { client_id as client_id, request_hash, now_ms, lock_wait_ms, protocol, participants as bounded });
layout!(enum TransactionCommand {
    1 => Begin(begin),
    2 => Step { number, step },
    3 => Prepare { message, now_ms, began_ms, waits, share, acceptors as bounded },
    4 => Commit(message),
    5 => Abort(message),
    6 => TakeOver(message),
    7 => Promise { message, ballot },
    8 => Accept { message, ballot, commits },
    10 => StepAfterRestore { incarnation, number, step },
    11 => PrepareWithList { message, now_ms, began_ms, waits, share, acceptors as bounded, participants as bounded },
} put |out| {
    TransactionCommand::BeginFenced { begin, fences, incarnation } => {
        out.put_u8(if fences.len() == 1 { 9 } else { 12 });
        begin.put(out);
        match &fences[..] {
            [fence] => fence.put(out),
            several => bounded::put(several, out),
        }
        incarnation.put(out);
    },
} get |input| {
    tag @ (9 | 12) => TransactionCommand::BeginFenced {
        begin: BeginTransaction::get(input)?,
        fences: if tag == 9 { vec![Fence::get(input)?] } else { get_several_fences(input)? },
        incarnation: get_u64(input, "incarnation")?,
    },
});
layout!(enum CoordinatorStep {
    1 => Prepare,
    2 => Decide { results as bounded },
    3 => Commit,
    4 => Finish { revisions as bounded },
    6 => PreCommit,
    7 => Learn { commits },
    8 => Impose { commits, why },
    9 => Abandon { names as bounded },
} put |out| {
    CoordinatorStep::Abort { why: AbortReason { message, cause } } => {
        out.put_u8(if cause.is_some() { 10 } else { 5 });
        message.put(out);
        cause.iter().for_each(|cause| cause.put(out));
    },
} get |input| {
    5 => CoordinatorStep::Abort { why: AbortReason { message: String::get_field(input, "reason")?, cause: None } },
    10 => CoordinatorStep::Abort {
        why: AbortReason { message: String::get_field(input, "reason")?, cause: Some(AbortCause::get(input)?.into()) },
    },
});

/// A client's transaction ID is a byte string, which is empty if there is no ID.
mod client_id {
    use super::{Bytes, BytesMut, DecodeError, Result, get_bytes, put_bytes};

    pub(super) fn put(id: &Option<u128>, out: &mut BytesMut) {
        put_bytes(out, id.map(u128::to_be_bytes).as_ref().map_or(&[], |id| &id[..]));
    }

    pub(super) fn get(input: &mut Bytes, field: &'static str) -> Result<Option<u128>> {
        let bytes = get_bytes(input, field)?;
        if bytes.is_empty() {
            return Ok(None);
        }
        let id: [u8; 16] = bytes[..].try_into().map_err(|_| DecodeError::Short { field })?;
        Ok(Some(u128::from_be_bytes(id)))
    }
}

impl StoredField for AbortKind {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8(*self as u8);
    }
    fn get_field(input: &mut Bytes, field: &'static str) -> Result<AbortKind> {
        let got = get_u8(input, field)?;
        AbortKind::from_number(got.into()).ok_or(DecodeError::Tag { field, got })
    }
}

impl StoredField for Acceptor {
    fn put(&self, out: &mut BytesMut) {
        let Acceptor { acceptors, promised, accepted } = self;
        bounded::put(acceptors, out);
        promised.put(out);
        put_flags(out, [accepted.is_some(), accepted.is_some_and(|(_, commits)| commits)]);
        accepted.map_or(Ballot::default(), |(ballot, _)| ballot).put(out);
    }
    fn get_field(input: &mut Bytes, _: &'static str) -> Result<Acceptor> {
        let (acceptors, promised) = (bounded::get(input, "acceptors")?, Ballot::get(input)?);
        let [has_accepted, commits] = get_flags(input, "accepted")?;
        let ballot = Ballot::get(input)?;
        Ok(Acceptor { acceptors, promised, accepted: has_accepted.then_some((ballot, commits)) })
    }
}

/// Decodes a table entry. This cannot fail: only this module encodes entries, and checkpoints are verified by their
/// hash.
pub(crate) fn read<T>(value: &Bytes, get: impl Fn(&mut Bytes) -> Result<T>) -> T {
    get(&mut value.clone()).expect("the transaction tables contain only valid entries")
}

pub(crate) fn write(put: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::new();
    put(&mut out);
    out.freeze()
}

/// Encodes the fences of an open transaction, one after the other.
pub(crate) fn put_fences(out: &mut BytesMut, fences: &[Fence]) {
    fences.iter().for_each(|fence| fence.put(out));
}

pub(crate) fn get_fences(input: &mut Bytes) -> Result<Vec<Fence>> {
    std::iter::from_fn(|| (!input.is_empty()).then(|| Fence::get(input))).collect()
}

pub(crate) fn put_record(out: &mut BytesMut, record: &TransactionRecord, request_hash: u64) {
    let TransactionRecord { state, protocol, term, began_ms, lock_wait_ms, client_id, participants, why, cause } =
        record;
    out.put_u8(*state as u8);
    protocol.put(out);
    put_u64(out, *term);
    put_u64(out, *began_ms);
    put_u64(out, *lock_wait_ms);
    client_id::put(client_id, out);
    put_u64(out, request_hash);
    bounded::put(participants, out);
    why.put(out);
    // Append the remaining fields only if the record has an abort cause or an abandoned participant. All other records
    // then keep the same encoding as in release 0.1.
    if cause.is_some() || participants.iter().any(|one| one.is_abandoned) {
        participants.iter().for_each(|one| put_flags(out, [one.is_abandoned]));
    }
    if let Some(cause) = cause {
        cause.put(out);
    }
}

/// Decodes a record and the hash of the client's request.
pub(crate) fn get_record(input: &mut Bytes) -> Result<(TransactionRecord, u64)> {
    let got = get_u8(input, "state")?;
    let state = TransactionState::ALL.into_iter().find(|state| *state as u8 == got);
    let state = state.ok_or(DecodeError::Tag { field: "state", got })?;
    let protocol = Protocol::get(input)?;
    let (term, began_ms) = (get_u64(input, "term")?, get_u64(input, "time")?);
    let lock_wait_ms = get_u64(input, "time to wait for locks")?;
    let (client_id, request_hash) = (client_id::get(input, "client id")?, get_u64(input, "request hash")?);
    let mut participants: Vec<Enlisted> = bounded::get(input, "participants")?;
    let why = String::get_field(input, "reason")?;
    if !input.is_empty() {
        for one in &mut participants {
            [one.is_abandoned] = get_flags(input, "abandoned participants")?;
        }
    }
    let cause = if input.is_empty() { None } else { Some(AbortCause::get(input)?.into()) };
    Ok((
        TransactionRecord { state, protocol, term, began_ms, lock_wait_ms, client_id, participants, why, cause },
        request_hash,
    ))
}

/// Encodes what a participant tracks about one coordinator: the highest finished transaction number whose tombstone was
/// evicted, and the number of tombstones. `at` is the index of the log entry that wrote these values.
pub(crate) fn put_note(out: &mut BytesMut, note: CoordinatorNote, at: u64) {
    put_u64(out, note.forgotten);
    put_u64(out, note.tombstones);
    put_u64(out, at);
}

/// Decodes the result of [`put_note`], including the index of the log entry that wrote the values. The index is 0 in
/// older checkpoints, which do not store it.
pub(crate) fn get_note(input: &mut Bytes) -> Result<(CoordinatorNote, u64)> {
    let note = CoordinatorNote { forgotten: get_u64(input, "forgotten")?, tombstones: get_u64(input, "tombstones")? };
    Ok((note, if input.is_empty() { 0 } else { get_u64(input, "index")? }))
}
