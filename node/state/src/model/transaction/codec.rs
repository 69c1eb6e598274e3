//! The encoding of transaction commands and of the records in the transaction tables.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_patterns::{
    AbortCause, AbortKind, AbortReason, Acceptor, Addressed, Ballot, ClusterHistory, CoordinatorNote, CoordinatorStep,
    Enlisted, ParticipantState, Participation, Protocol, TransactionId, TransactionRecord, TransactionState,
};

use super::{BeginTransaction, TransactionCommand};
use crate::model::codec::{
    DecodeError, Result, TXN_DEPTH_MAX, get_bytes, get_flags, get_i64, get_len, get_u8, get_u64, put_bytes, put_flags,
    put_i64, put_u64,
};
use crate::model::guard::Fence;
use crate::model::kv::codec::{get_txn, put_txn};

pub(crate) fn put_command(out: &mut BytesMut, command: &TransactionCommand) {
    match command {
        TransactionCommand::Begin(begin) => {
            out.put_u8(1);
            put_begin(out, begin);
        }
        TransactionCommand::BeginFenced { begin, fence, incarnation } => {
            out.put_u8(9);
            put_begin(out, begin);
            put_fence(out, fence);
            put_u64(out, *incarnation);
        }
        TransactionCommand::StepAfterRestore { incarnation, number, step } => {
            out.put_u8(10);
            put_u64(out, *incarnation);
            put_u64(out, *number);
            put_step(out, step);
        }
        TransactionCommand::Step { number, step } => {
            out.put_u8(2);
            put_u64(out, *number);
            put_step(out, step);
        }
        TransactionCommand::Prepare { message, now_ms, began_ms, waits, share, acceptors } => {
            out.put_u8(3);
            put_addressed(out, message);
            put_u64(out, *now_ms);
            put_u64(out, *began_ms);
            put_flags(out, [*waits]);
            put_txn(out, share);
            put_list(out, acceptors, put_history);
        }
        TransactionCommand::Commit(message) => {
            out.put_u8(4);
            put_addressed(out, message);
        }
        TransactionCommand::Abort(message) => {
            out.put_u8(5);
            put_addressed(out, message);
        }
        TransactionCommand::TakeOver(message) => {
            out.put_u8(6);
            put_addressed(out, message);
        }
        TransactionCommand::Promise { message, ballot } => {
            out.put_u8(7);
            put_addressed(out, message);
            put_ballot(out, ballot);
        }
        TransactionCommand::Accept { message, ballot, commits } => {
            out.put_u8(8);
            put_addressed(out, message);
            put_ballot(out, ballot);
            put_flags(out, [*commits]);
        }
    }
}

pub(crate) fn get_command(input: &mut Bytes) -> Result<TransactionCommand> {
    Ok(match get_u8(input, "kind of a transaction's command")? {
        1 => TransactionCommand::Begin(get_begin(input)?),
        2 => TransactionCommand::Step { number: get_u64(input, "transaction")?, step: get_step(input)? },
        3 => {
            let message = get_addressed(input)?;
            let (now_ms, began_ms) = (get_u64(input, "time")?, get_u64(input, "time")?);
            let [waits] = get_flags(input, "flags of prepare")?;
            let share = get_txn(input, TXN_DEPTH_MAX)?;
            let acceptors = get_list(input, "acceptors", get_history)?;
            TransactionCommand::Prepare { message, now_ms, began_ms, waits, share, acceptors }
        }
        4 => TransactionCommand::Commit(get_addressed(input)?),
        5 => TransactionCommand::Abort(get_addressed(input)?),
        6 => TransactionCommand::TakeOver(get_addressed(input)?),
        7 => TransactionCommand::Promise { message: get_addressed(input)?, ballot: get_ballot(input)? },
        8 => {
            let (message, ballot) = (get_addressed(input)?, get_ballot(input)?);
            let [commits] = get_flags(input, "decision")?;
            TransactionCommand::Accept { message, ballot, commits }
        }
        9 => TransactionCommand::BeginFenced {
            begin: get_begin(input)?,
            fence: get_fence(input)?,
            incarnation: get_u64(input, "incarnation")?,
        },
        10 => TransactionCommand::StepAfterRestore {
            incarnation: get_u64(input, "incarnation")?,
            number: get_u64(input, "transaction")?,
            step: get_step(input)?,
        },
        got => return Err(DecodeError::Tag { field: "kind of a transaction's command", got }),
    })
}

fn put_begin(out: &mut BytesMut, begin: &BeginTransaction) {
    put_client_id(out, begin.client_id);
    put_u64(out, begin.request_hash);
    put_u64(out, begin.now_ms);
    put_u64(out, begin.lock_wait_ms);
    put_protocol(out, begin.protocol);
    put_list(out, &begin.participants, put_enlisted);
}

fn get_begin(input: &mut Bytes) -> Result<BeginTransaction> {
    Ok(BeginTransaction {
        client_id: get_client_id(input)?,
        request_hash: get_u64(input, "request hash")?,
        now_ms: get_u64(input, "time")?,
        lock_wait_ms: get_u64(input, "time to wait for locks")?,
        protocol: get_protocol(input)?,
        participants: get_list(input, "participants", get_enlisted)?,
    })
}

pub(crate) fn put_fence(out: &mut BytesMut, fence: &Fence) {
    put_bytes(out, &fence.lock_key);
    put_i64(out, fence.token);
}

pub(crate) fn get_fence(input: &mut Bytes) -> Result<Fence> {
    Ok(Fence { lock_key: get_bytes(input, "lock key")?, token: get_i64(input, "fencing token")? })
}

pub(crate) fn put_list<T>(out: &mut BytesMut, list: &[T], put: impl Fn(&mut BytesMut, &T)) {
    put_u64(out, list.len() as u64);
    list.iter().for_each(|one| put(out, one));
}

pub(crate) fn get_list<T>(
    input: &mut Bytes,
    field: &'static str,
    get: impl Fn(&mut Bytes) -> Result<T>,
) -> Result<Vec<T>> {
    (0..get_len(input, field)?).map(|_| get(input)).collect()
}

/// Encodes a missing ID as an empty string.
fn put_client_id(out: &mut BytesMut, id: Option<u128>) {
    put_bytes(out, id.map(u128::to_be_bytes).as_ref().map_or(&[], |id| &id[..]));
}

fn get_client_id(input: &mut Bytes) -> Result<Option<u128>> {
    let bytes = get_bytes(input, "client id")?;
    if bytes.is_empty() {
        return Ok(None);
    }
    let id: [u8; 16] = bytes[..].try_into().map_err(|_| DecodeError::Short { field: "client id" })?;
    Ok(Some(u128::from_be_bytes(id)))
}

fn put_text(out: &mut BytesMut, text: &str) {
    put_bytes(out, text.as_bytes());
}

fn get_text(input: &mut Bytes, field: &'static str) -> Result<String> {
    let bytes = get_bytes(input, field)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub(crate) fn put_history(out: &mut BytesMut, history: &ClusterHistory) {
    put_u64(out, history.cluster);
    put_u64(out, history.incarnation);
}

pub(crate) fn get_history(input: &mut Bytes) -> Result<ClusterHistory> {
    Ok(ClusterHistory { cluster: get_u64(input, "cluster")?, incarnation: get_u64(input, "incarnation")? })
}

fn put_id(out: &mut BytesMut, id: &TransactionId) {
    put_history(out, &id.coordinator);
    put_u64(out, id.number);
}

fn get_id(input: &mut Bytes) -> Result<TransactionId> {
    Ok(TransactionId { coordinator: get_history(input)?, number: get_u64(input, "transaction")? })
}

fn put_addressed(out: &mut BytesMut, message: &Addressed) {
    put_id(out, &message.id);
    put_history(out, &message.to);
    put_history(out, &message.own);
}

fn get_addressed(input: &mut Bytes) -> Result<Addressed> {
    Ok(Addressed { id: get_id(input)?, to: get_history(input)?, own: get_history(input)? })
}

fn put_protocol(out: &mut BytesMut, protocol: Protocol) {
    out.put_u8(protocol as u8);
}

fn get_protocol(input: &mut Bytes) -> Result<Protocol> {
    match get_u8(input, "protocol")? {
        2 => Ok(Protocol::TwoPhase),
        3 => Ok(Protocol::ThreePhase),
        got => Err(DecodeError::Tag { field: "protocol", got }),
    }
}

fn put_ballot(out: &mut BytesMut, ballot: &Ballot) {
    put_u64(out, ballot.round);
    put_u64(out, ballot.proposer);
}

fn get_ballot(input: &mut Bytes) -> Result<Ballot> {
    Ok(Ballot { round: get_u64(input, "round")?, proposer: get_u64(input, "proposer")? })
}

fn put_acceptor(out: &mut BytesMut, acceptor: &Acceptor) {
    let Acceptor { acceptors, promised, accepted } = acceptor;
    put_list(out, acceptors, put_history);
    put_ballot(out, promised);
    put_flags(out, [accepted.is_some(), accepted.is_some_and(|(_, commits)| commits)]);
    put_ballot(out, &accepted.map_or(Ballot::default(), |(ballot, _)| ballot));
}

fn get_acceptor(input: &mut Bytes) -> Result<Acceptor> {
    let (acceptors, promised) = (get_list(input, "acceptors", get_history)?, get_ballot(input)?);
    let [has_accepted, commits] = get_flags(input, "accepted")?;
    let ballot = get_ballot(input)?;
    Ok(Acceptor { acceptors, promised, accepted: has_accepted.then_some((ballot, commits)) })
}

fn put_step(out: &mut BytesMut, step: &CoordinatorStep) {
    match step {
        CoordinatorStep::Prepare => out.put_u8(1),
        CoordinatorStep::Decide { results } => {
            out.put_u8(2);
            put_list(out, results, |out, result| put_bytes(out, result));
        }
        CoordinatorStep::Commit => out.put_u8(3),
        CoordinatorStep::Finish { revisions } => {
            out.put_u8(4);
            put_list(out, revisions, |out, revision| put_i64(out, *revision));
        }
        CoordinatorStep::Abort { why: AbortReason { message, cause: None } } => {
            out.put_u8(5);
            put_text(out, message);
        }
        CoordinatorStep::Abort { why: AbortReason { message, cause: Some(cause) } } => {
            out.put_u8(10);
            put_text(out, message);
            put_cause(out, cause);
        }
        CoordinatorStep::Impose { commits, why } => {
            out.put_u8(8);
            put_flags(out, [*commits]);
            put_text(out, why);
        }
        CoordinatorStep::Abandon { names } => {
            out.put_u8(9);
            put_list(out, names, |out, name| put_text(out, name));
        }
        CoordinatorStep::PreCommit => out.put_u8(6),
        CoordinatorStep::Learn { commits } => {
            out.put_u8(7);
            put_flags(out, [*commits]);
        }
    }
}

fn get_step(input: &mut Bytes) -> Result<CoordinatorStep> {
    Ok(match get_u8(input, "step")? {
        1 => CoordinatorStep::Prepare,
        2 => CoordinatorStep::Decide { results: get_list(input, "results", |input| get_bytes(input, "result"))? },
        3 => CoordinatorStep::Commit,
        4 => CoordinatorStep::Finish { revisions: get_list(input, "revisions", |input| get_i64(input, "revision"))? },
        5 => CoordinatorStep::Abort { why: AbortReason { message: get_text(input, "reason")?, cause: None } },
        6 => CoordinatorStep::PreCommit,
        7 => {
            let [commits] = get_flags(input, "decision")?;
            CoordinatorStep::Learn { commits }
        }
        8 => {
            let [commits] = get_flags(input, "decision")?;
            CoordinatorStep::Impose { commits, why: get_text(input, "reason")? }
        }
        9 => {
            CoordinatorStep::Abandon { names: get_list(input, "participants", |input| get_text(input, "participant"))? }
        }
        10 => CoordinatorStep::Abort {
            why: AbortReason { message: get_text(input, "reason")?, cause: Some(get_cause(input)?.into()) },
        },
        got => return Err(DecodeError::Tag { field: "step", got }),
    })
}

fn put_cause(out: &mut BytesMut, cause: &AbortCause) {
    let AbortCause { kind, participant, statement, sqlstate, key } = cause;
    out.put_u8(*kind as u8);
    put_text(out, participant);
    put_text(out, statement);
    put_text(out, sqlstate);
    put_bytes(out, key);
}

fn get_cause(input: &mut Bytes) -> Result<AbortCause> {
    let got = get_u8(input, "kind of abort")?;
    Ok(AbortCause {
        kind: AbortKind::from_number(got.into()).ok_or(DecodeError::Tag { field: "kind of abort", got })?,
        participant: get_text(input, "participant")?,
        statement: get_text(input, "statement")?,
        sqlstate: get_text(input, "SQLSTATE")?,
        key: get_bytes(input, "key")?,
    })
}

fn put_enlisted(out: &mut BytesMut, one: &Enlisted) {
    let Enlisted { name, history, operations, results, revision, is_abandoned: _ } = one;
    put_text(out, name);
    put_history(out, history);
    put_bytes(out, operations);
    put_bytes(out, results);
    put_i64(out, *revision);
}

fn get_enlisted(input: &mut Bytes) -> Result<Enlisted> {
    Ok(Enlisted {
        name: get_text(input, "participant")?,
        history: get_history(input)?,
        operations: get_bytes(input, "operations")?,
        results: get_bytes(input, "results")?,
        revision: get_i64(input, "revision")?,
        is_abandoned: false,
    })
}

/// Decodes a table entry. This cannot fail: only this module encodes entries, and checkpoints are verified by their hash.
pub(crate) fn read<T>(value: &Bytes, get: impl Fn(&mut Bytes) -> Result<T>) -> T {
    get(&mut value.clone()).expect("the transaction tables contain only valid entries")
}

pub(crate) fn write(put: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::new();
    put(&mut out);
    out.freeze()
}

pub(crate) fn put_record(out: &mut BytesMut, record: &TransactionRecord, request_hash: u64) {
    let TransactionRecord { state, protocol, term, began_ms, lock_wait_ms, client_id, participants, why, cause } =
        record;
    out.put_u8(*state as u8);
    put_protocol(out, *protocol);
    put_u64(out, *term);
    put_u64(out, *began_ms);
    put_u64(out, *lock_wait_ms);
    put_client_id(out, *client_id);
    put_u64(out, request_hash);
    put_list(out, participants, put_enlisted);
    put_text(out, why);
    // Append the remaining fields only if the record has an abort cause or an abandoned participant. All other records then keep the
    // same encoding as in release 0.1.
    if cause.is_some() || participants.iter().any(|one| one.is_abandoned) {
        participants.iter().for_each(|one| put_flags(out, [one.is_abandoned]));
    }
    if let Some(cause) = cause {
        put_cause(out, cause);
    }
}

/// Decodes a record and the hash of the client's request.
pub(crate) fn get_record(input: &mut Bytes) -> Result<(TransactionRecord, u64)> {
    let got = get_u8(input, "state")?;
    let state = TransactionState::ALL.into_iter().find(|state| *state as u8 == got);
    let state = state.ok_or(DecodeError::Tag { field: "state", got })?;
    let protocol = get_protocol(input)?;
    let (term, began_ms) = (get_u64(input, "term")?, get_u64(input, "time")?);
    let lock_wait_ms = get_u64(input, "time to wait for locks")?;
    let (client_id, request_hash) = (get_client_id(input)?, get_u64(input, "request hash")?);
    let mut participants = get_list(input, "participants", get_enlisted)?;
    let why = get_text(input, "reason")?;
    if !input.is_empty() {
        for one in &mut participants {
            [one.is_abandoned] = get_flags(input, "abandoned participants")?;
        }
    }
    let cause = if input.is_empty() { None } else { Some(get_cause(input)?.into()) };
    Ok((
        TransactionRecord { state, protocol, term, began_ms, lock_wait_ms, client_id, participants, why, cause },
        request_hash,
    ))
}

pub(crate) fn put_participation(out: &mut BytesMut, participation: &Participation) {
    let Participation { state, history, began_ms, keys, operations, since_ms, revision, acceptor } = participation;
    out.put_u8(*state as u8);
    put_history(out, history);
    put_u64(out, *began_ms);
    put_list(out, keys, |out, key| put_bytes(out, key));
    put_bytes(out, operations);
    put_u64(out, *since_ms);
    put_i64(out, *revision);
    put_flags(out, [acceptor.is_some()]);
    if let Some(acceptor) = acceptor {
        put_acceptor(out, acceptor);
    }
}

pub(crate) fn get_participation(input: &mut Bytes) -> Result<Participation> {
    let state = match get_u8(input, "state")? {
        1 => ParticipantState::Prepared,
        2 => ParticipantState::Committed,
        3 => ParticipantState::Aborted,
        4 => ParticipantState::Active,
        got => return Err(DecodeError::Tag { field: "state", got }),
    };
    let history = get_history(input)?;
    let began_ms = get_u64(input, "time")?;
    let keys = get_list(input, "keys", |input| get_bytes(input, "key"))?;
    let (operations, since_ms) = (get_bytes(input, "operations")?, get_u64(input, "time")?);
    let revision = get_i64(input, "revision")?;
    let [is_acceptor] = get_flags(input, "acceptor")?;
    let acceptor = if is_acceptor { Some(get_acceptor(input)?) } else { None };
    Ok(Participation { state, history, began_ms, keys, operations, since_ms, revision, acceptor })
}

/// Encodes what a participant tracks about one coordinator: the highest finished transaction number whose tombstone was evicted, and
/// the number of tombstones. `at` is the index of the log entry that wrote these values.
pub(crate) fn put_note(out: &mut BytesMut, note: CoordinatorNote, at: u64) {
    put_u64(out, note.forgotten);
    put_u64(out, note.tombstones);
    put_u64(out, at);
}

/// Decodes the result of [`put_note`], including the index of the log entry that wrote the values. The index is 0 in older checkpoints,
/// which do not store it.
pub(crate) fn get_note(input: &mut Bytes) -> Result<(CoordinatorNote, u64)> {
    let note = CoordinatorNote { forgotten: get_u64(input, "forgotten")?, tombstones: get_u64(input, "tombstones")? };
    Ok((note, if input.is_empty() { 0 } else { get_u64(input, "index")? }))
}

pub(crate) fn put_holder(out: &mut BytesMut, id: &TransactionId) {
    put_id(out, id);
}

pub(crate) fn get_holder(input: &mut Bytes) -> Result<TransactionId> {
    get_id(input)
}
