//! Tests which manual decisions a transaction coordinator accepts from an administrator.

use quorate_patterns::TransactionState::{Aborting, Committing, PreCommitting, Preparing};
use quorate_patterns::resolution::{CoordinatorCase, ResolutionRequest, ShareStatus, TransactionEvidence};
use quorate_patterns::{
    Ballot, ClusterHistory, Enlisted, Protocol, TransactionId, TransactionRecord, TransactionState,
};

fn history(cluster: u64) -> ClusterHistory {
    ClusterHistory { cluster, incarnation: 1 }
}

fn evidence(cluster: u64, word: &str) -> Option<TransactionEvidence> {
    let with = |share| TransactionEvidence { history: history(cluster), share, ..TransactionEvidence::default() };
    Some(match word.trim_end_matches('!') {
        "silent" => return None,
        "unreported" => with(ShareStatus::Unreported),
        "absent" => with(ShareStatus::Absent),
        "prepared" => with(ShareStatus::Prepared),
        "accepted" => TransactionEvidence { accepted: Some((Ballot::default(), true)), ..with(ShareStatus::Prepared) },
        "committed" => TransactionEvidence { decision: Some(true), ..with(ShareStatus::Ended) },
        "restored" => {
            TransactionEvidence { history: ClusterHistory { cluster, incarnation: 9 }, ..with(ShareStatus::Absent) }
        }
        other => panic!("unknown participant {other}"),
    })
}

/// Resolves a transaction and returns the result as text. `participants` has one word per participant, which describes that
/// participant's state. A trailing `!` means that the request lists the participant in `gone`. With three participants, the transaction
/// uses three-phase commit.
fn resolve(incarnation: u64, state: TransactionState, participants: &str, commits: Option<bool>) -> String {
    let words: Vec<(u64, &str)> = (1..).zip(participants.split(' ')).collect();
    let enlisted =
        |(at, _): &(u64, &str)| Enlisted { name: at.to_string(), history: history(*at), ..Enlisted::default() };
    let mut record = TransactionRecord {
        state,
        protocol: if words.len() == 3 { Protocol::ThreePhase } else { Protocol::TwoPhase },
        term: 1,
        began_ms: 0,
        lock_wait_ms: 0,
        client_id: None,
        participants: words.iter().map(enlisted).collect(),
        why: String::new(),
        cause: None,
    };
    let evidence: Vec<_> = words.iter().map(|(at, word)| evidence(*at, word)).collect();
    let gone = words.iter().filter(|(_, word)| word.ends_with('!')).map(|(at, _)| at.to_string()).collect();
    let (id, own) = (TransactionId { coordinator: history(9), number: 1 }, ClusterHistory { cluster: 9, incarnation });
    let case = CoordinatorCase { id, record: &record, own, evidence: &evidence };
    match case.resolve(&ResolutionRequest { commits, coordinator_is_gone: false, gone }) {
        Ok((_, steps)) => steps.into_iter().for_each(|step| record.take(step).expect("the step fits")),
        Err(refused) => return format!("{refused:?}"),
    }
    format!("{} without {}", record.state.name(), record.participants.iter().filter(|one| one.is_abandoned).count())
}

#[test]
fn only_decisions_that_no_cluster_contradicts_are_accepted() {
    let (commit, abort) = (Some(true), Some(false));
    for (incarnation, state, participants, decision, expected) in [
        (1, Preparing, "prepared silent", None, "ABORTING without 0"),
        (1, Preparing, "prepared silent!", commit, "CommitsByItself"),
        (1, Aborting, "prepared silent!", abort, "ABORTING without 1"),
        (1, Committing, "committed silent!", None, "COMMITTING without 1"),
        (1, Committing, "committed restored!", None, "COMMITTING without 1"),
        (1, Committing, "committed silent!", abort, "DecidedOtherwise"),
        (1, Committing, "committed prepared!", None, "NotGone"),
        (1, Committing, "committed unreported!", None, "NotGone"),
        (1, PreCommitting, "accepted silent silent!", commit, "ParticipantsDecide"),
        (1, PreCommitting, "accepted silent! silent!", abort, "Accepted"),
        (1, PreCommitting, "accepted silent! silent!", None, "DecisionRequired"),
        (1, PreCommitting, "accepted restored silent!", commit, "COMMITTING without 1"),
        (2, Preparing, "prepared prepared", None, "DecisionRequired"),
        (2, Preparing, "prepared restored", commit, "COMMITTING without 0"),
        (2, Preparing, "prepared absent", commit, "NeverPrepared"),
        (2, Preparing, "prepared committed", abort, "DecidedOtherwise"),
        (2, Preparing, "prepared committed", None, "COMMITTING without 0"),
        (2, Preparing, "prepared prepared prepared", abort, "ParticipantsDecide"),
        (2, Preparing, "absent absent absent", abort, "ABORTING without 0"),
    ] {
        let result = resolve(incarnation, state, participants, decision);
        assert!(result.contains(expected), "{incarnation} {state:?} {participants} {decision:?}: {result}");
    }
}
