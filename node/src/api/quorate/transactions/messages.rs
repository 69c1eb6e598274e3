//! Validates request fields and builds the responses of both transaction services.

use prost::Message;
use quorate_commit::consensus::ACCEPTORS_MIN;
use quorate_commit::{
    ClusterHistory, Enlisted, NamedParticipant, Protocol, TransactionId, TransactionRecord, TransactionState,
};
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::quorate::v1 as pb;
use quorate_state::transaction::{PARTICIPANTS_MAX, made_ms, share_keys};
use quorate_state::{Catalog, Txn};
use tonic::Status;

use crate::api::request::convert;
use crate::config::settings::PARTICIPANT_BYTES_MAX;
use crate::features::transactions::wire::history_of;
use crate::features::transactions::{aborts, unix_ms};

/// How far the timestamp in a client-chosen transaction ID may be ahead of this member's clock.
const CLOCKS_DIFFER_MS: u64 = 60_000;

/// Parses a client-chosen transaction ID, which must be a version 7 UUID. The coordinator uses the UUID's timestamp to
/// reject IDs that are too old for it to detect duplicates.
pub(super) fn client_id(text: &str, now_ms: u64) -> Result<Option<u128>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    let refused = |why: &str| Status::invalid_argument(format!("client_id: {text:?} {why}"));
    let digits: String = text.chars().filter(|letter| *letter != '-').collect();
    let id = u128::from_str_radix(&digits, 16).ok().filter(|_| digits.len() == 32);
    let id = id.filter(|id| id >> 76 & 0xf == 7).ok_or_else(|| {
        refused(
            "is not a version 7 UUID: omit it, or ask your UUID library for version 7, whose timestamp the coordinator needs",
        )
    })?;
    if made_ms(id) > now_ms + CLOCKS_DIFFER_MS {
        return Err(refused("has a timestamp in the future: correct the client's clock"));
    }
    Ok(Some(id))
}

/// Converts one participant's operations from protobuf to a transaction of the state machine.
pub(super) fn share(share: pb::Share) -> Result<Txn, Status> {
    let pb::Share { participant, compare, operations } = share;
    let refused = |why: &str| Status::invalid_argument(format!("shares of {participant:?}: {why}"));
    let (txn, _) = convert::txn(TxnRequest { compare, success: operations, failure: Vec::new() })?;
    let keys = share_keys(&txn).map_err(|why| refused(&why))?;
    if keys.is_empty() { Err(refused("nothing to do: omit this participant")) } else { Ok(txn) }
}

pub(super) fn id(text: &str) -> Result<TransactionId, Status> {
    text.parse().map_err(|error| Status::invalid_argument(format!("id: {error}")))
}

pub(super) fn history(history: Option<pb::ClusterHistory>, field: &str) -> Result<ClusterHistory, Status> {
    history.map(history_of).ok_or_else(|| Status::invalid_argument(format!("{field} is not given")))
}

pub(super) fn participants(listed: Vec<pb::NamedParticipant>) -> Result<Vec<NamedParticipant>, Status> {
    if listed.len() > PARTICIPANTS_MAX || listed.iter().any(|one| one.name.len() > PARTICIPANT_BYTES_MAX) {
        return Err(Status::invalid_argument(format!(
            "participants: the list of {} is too large: give at most {PARTICIPANTS_MAX}, with names of at most {PARTICIPANT_BYTES_MAX} bytes",
            listed.len()
        )));
    }
    let participant = |one: pb::NamedParticipant| {
        Ok(NamedParticipant { name: one.name, history: history(one.history, "participants.history")? })
    };
    listed.into_iter().map(participant).collect()
}

pub(super) fn protocol(request: &pb::ExecuteRequest) -> Result<Protocol, Status> {
    let count = request.shares.len();
    match pb::Protocol::try_from(request.protocol) {
        Ok(pb::Protocol::TwoPhase) => Ok(Protocol::TwoPhase),
        Ok(pb::Protocol::ThreePhase) if count >= ACCEPTORS_MIN => Ok(Protocol::ThreePhase),
        Ok(pb::Protocol::ThreePhase) => Err(Status::invalid_argument(format!(
            "protocol: THREE_PHASE needs at least {ACCEPTORS_MIN} participants, as a majority of them decides, and {count} are \
             given: use TWO_PHASE"
        ))),
        Err(_) => Err(Status::invalid_argument(format!("protocol: {} is not known", request.protocol))),
    }
}

fn state(state: TransactionState) -> pb::TransactionState {
    match state {
        TransactionState::Initiated => pb::TransactionState::Initiated,
        TransactionState::Preparing => pb::TransactionState::Preparing,
        TransactionState::Prepared => pb::TransactionState::Prepared,
        TransactionState::Committing => pb::TransactionState::Committing,
        TransactionState::Committed => pb::TransactionState::Committed,
        TransactionState::Aborting => pb::TransactionState::Aborting,
        TransactionState::Aborted => pb::TransactionState::Aborted,
        TransactionState::PreCommitting => pb::TransactionState::PreCommitting,
        TransactionState::PreCommitted => pb::TransactionState::PreCommitted,
    }
}

pub(super) fn summary(catalog: &Catalog, id: TransactionId, record: &TransactionRecord) -> pb::Transaction {
    let commits = record.decision() == Some(true);
    let participant = |one: &Enlisted| {
        let pb::Reads { kvs, session } = pb::Reads::decode(one.results.clone()).unwrap_or_default();
        pb::ParticipantResult {
            participant: one.name.clone(),
            revision: one.revision,
            kvs,
            session: if commits { session } else { String::new() },
            share: None,
            abandoned: one.is_abandoned,
        }
    };
    let message = if commits && !record.state.is_over() {
        "decided, applying"
    } else if catalog.is_orphaned(id.number, record) {
        "restored without its outcome: compare the data in the clusters, then resolve the transaction with commit or abort"
    } else {
        &record.why
    };
    pb::Transaction {
        id: id.to_string(),
        state: state(record.state).into(),
        message: message.to_owned(),
        age_ms: unix_ms().saturating_sub(record.began_ms),
        participants: record.participants.iter().map(participant).collect(),
        // Include the abort cause only if the reported state is an abort. A watch can report an earlier state of a
        // record that already has the cause.
        abort_cause: record.cause.as_deref().filter(|_| record.decision() == Some(false)).map(aborts::cause_to_wire),
        commit_decided: commits,
    }
}

/// Returns the transaction's summary, with the participants' operations that the record still holds.
pub(super) fn details(catalog: &Catalog, id: TransactionId, record: &TransactionRecord) -> pb::Transaction {
    let mut transaction = summary(catalog, id, record);
    for (result, one) in transaction.participants.iter_mut().zip(&record.participants) {
        result.share = pb::Share::decode(one.operations.clone()).ok().filter(|_| !one.operations.is_empty());
    }
    transaction
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_chosen_transaction_id_must_be_a_version_7_uuid_without_a_future_timestamp() {
        let made = 0x0190_0000_0000;
        assert_eq!(client_id("", 0).unwrap(), None);
        let id = client_id("01900000-0000-7abc-8000-000000000001", made).unwrap().unwrap();
        assert_eq!(made_ms(id), made);
        for (text, part) in [
            ("01900000-0000-4abc-8000-000000000001", "not a version 7 UUID"),
            ("order 12", "not a version 7 UUID"),
            ("01910000-0000-7abc-8000-000000000001", "timestamp in the future"),
        ] {
            let refused = client_id(text, made).unwrap_err();
            assert!(refused.message().contains(part), "{refused:?}");
        }
    }
}
