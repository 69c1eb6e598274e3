//! Converts between the commit protocol's types and their protobuf messages.

use bytes::Bytes;
use prost::Message;
use quorate_commit::resolution::{ShareStatus, TransactionEvidence};
use quorate_commit::{AcceptorAnswer, Ballot, ClusterHistory, Enlisted, Fate};
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::agree_response::Answer;
use quorate_proto::quorate::v1::fate_response::Fate as WireFate;
use quorate_proto::quorate::v1::inspect_response::ShareState;

/// The header that carries the setting `participant-secret/NAME`.
pub(crate) const SECRET_HEADER: &str = "participant-secret";

/// The roles of the client that began the transaction. The coordinator's transaction record stores this message
/// directly after the encoded `Share` message, which reserves the field number. If the client has no roles, the
/// encoding is empty.
#[derive(Clone, Message)]
pub(crate) struct ShareCaller {
    #[prost(bytes = "bytes", repeated, tag = "15")]
    pub roles: Vec<Bytes>,
}

impl ShareCaller {
    pub(crate) fn of(participant: &Enlisted) -> ShareCaller {
        ShareCaller::decode(participant.operations.clone()).unwrap_or_default()
    }
}

pub(crate) fn to_wire(history: ClusterHistory) -> pb::ClusterHistory {
    pb::ClusterHistory { cluster_id: history.cluster, incarnation: history.incarnation }
}

pub(crate) fn history_of(history: pb::ClusterHistory) -> ClusterHistory {
    ClusterHistory { cluster: history.cluster_id, incarnation: history.incarnation }
}

pub(super) fn participant_to_wire(participant: &Enlisted) -> pb::NamedParticipant {
    pb::NamedParticipant { name: participant.name.clone(), history: Some(to_wire(participant.history)) }
}

pub(crate) fn evidence_to_wire(evidence: TransactionEvidence) -> pb::InspectResponse {
    let share = match evidence.share {
        ShareStatus::Unreported => ShareState::Unreported,
        ShareStatus::Absent => ShareState::Absent,
        ShareStatus::Prepared => ShareState::Prepared,
        ShareStatus::Ended => ShareState::Ended,
    };
    pb::InspectResponse {
        history: Some(to_wire(evidence.history)),
        predecessors: evidence.predecessors.into_iter().map(to_wire).collect(),
        commit: evidence.decision,
        share: share.into(),
        accepted: evidence.accepted.map(|(ballot, _)| ballot_to_wire(ballot)),
        accepted_commit: evidence.accepted.is_some_and(|(_, commits)| commits),
    }
}

pub(super) fn evidence_of(response: pb::InspectResponse) -> TransactionEvidence {
    TransactionEvidence {
        share: match response.share() {
            ShareState::Unreported => ShareStatus::Unreported,
            ShareState::Absent => ShareStatus::Absent,
            ShareState::Prepared => ShareStatus::Prepared,
            ShareState::Ended => ShareStatus::Ended,
        },
        history: history_of(response.history.unwrap_or_default()),
        predecessors: response.predecessors.into_iter().map(history_of).collect(),
        decision: response.commit,
        accepted: response.accepted.map(|ballot| (ballot_of(ballot), response.accepted_commit)),
    }
}

pub(crate) fn ballot_of(ballot: pb::Ballot) -> Ballot {
    Ballot { round: ballot.round, proposer: ballot.proposer }
}

pub(super) fn ballot_to_wire(ballot: Ballot) -> pb::Ballot {
    pb::Ballot { round: ballot.round, proposer: ballot.proposer }
}

pub(crate) fn answer_to_wire(answer: AcceptorAnswer) -> pb::AgreeResponse {
    let (answer, ballot, commit) = match answer {
        AcceptorAnswer::Promised { accepted } => {
            (Answer::Promised, accepted.map(|(ballot, _)| ballot), accepted.is_some_and(|(_, commits)| commits))
        }
        AcceptorAnswer::Accepted => (Answer::Accepted, None, false),
        AcceptorAnswer::Outbid(ballot) => (Answer::Outbid, Some(ballot), false),
        AcceptorAnswer::Decided(commits) => (Answer::Decided, None, commits),
    };
    pb::AgreeResponse { answer: answer.into(), ballot: ballot.map(ballot_to_wire), commit }
}

/// Decodes an acceptor's response. Returns `None` if the response is of a kind that a later release added.
pub(super) fn answer_of(answer: &pb::AgreeResponse) -> Option<AcceptorAnswer> {
    let ballot = answer.ballot.map(ballot_of);
    match answer.answer() {
        Answer::Unknown => None,
        Answer::Promised => Some(AcceptorAnswer::Promised { accepted: ballot.map(|ballot| (ballot, answer.commit)) }),
        Answer::Accepted => Some(AcceptorAnswer::Accepted),
        Answer::Outbid => Some(AcceptorAnswer::Outbid(ballot.unwrap_or_default())),
        Answer::Decided => Some(AcceptorAnswer::Decided(answer.commit)),
    }
}

pub(crate) fn fate_to_wire(fate: Fate) -> WireFate {
    match fate {
        Fate::Commit => WireFate::Commit,
        Fate::Abort => WireFate::Abort,
        Fate::Undecided => WireFate::Undecided,
        Fate::Unknowable => WireFate::Unknowable,
    }
}

pub(super) fn fate_of(fate: WireFate) -> Fate {
    match fate {
        WireFate::Commit => Fate::Commit,
        WireFate::Abort => Fate::Abort,
        WireFate::Undecided => Fate::Undecided,
        WireFate::Unknowable => Fate::Unknowable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acceptor_answers_round_trip() {
        let ballot = Ballot { round: 0, proposer: 0 };
        for answer in [
            AcceptorAnswer::Promised { accepted: None },
            AcceptorAnswer::Promised { accepted: Some((ballot, true)) },
            AcceptorAnswer::Accepted,
            AcceptorAnswer::Outbid(Ballot { round: 3, proposer: 9 }),
            AcceptorAnswer::Decided(true),
        ] {
            assert_eq!(answer_of(&answer_to_wire(answer)), Some(answer));
        }
    }
}
