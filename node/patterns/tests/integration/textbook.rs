//! Why the third phase is not the textbook's. There a participant that hears nothing more decides by itself: it commits if it was told
//! to pre-commit, and aborts if it was not. A partition that falls between the two makes them differ.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop")]

use crate::world::Cluster;
use bytes::Bytes;
use quorate_patterns::consensus::{accept, promise, take_over};
use quorate_patterns::participant::{abort, commit, prepare};
use quorate_patterns::{
    Addressed, Ballot, ClusterHistory, ParticipantState, Takeover, TakeoverMove, TransactionId, WriteIntent,
};

const PARTICIPANTS: usize = 3;

/// Every choice of some of the participants.
fn choices() -> impl Iterator<Item = [bool; PARTICIPANTS]> {
    (0..1 << PARTICIPANTS).map(|set: u32| std::array::from_fn(|at| set >> at & 1 == 1))
}

/// All have voted yes. The coordinator reaches `reached` with its pre-commit, and is gone. Everybody's time runs out.
fn textbook(reached: [bool; PARTICIPANTS]) -> [ParticipantState; PARTICIPANTS] {
    reached
        .map(|is_pre_committed| if is_pre_committed { ParticipantState::Committed } else { ParticipantState::Aborted })
}

fn about(cluster: &Cluster) -> Addressed {
    let id = TransactionId { coordinator: ClusterHistory { cluster: 100, incarnation: 1 }, number: 7 };
    Addressed { id, to: cluster.history, own: cluster.history }
}

/// One participant takes over, and hears only those in its half of the partition. Gives what it decides, if it can.
fn decide(clusters: &mut [Cluster], half: [bool; PARTICIPANTS], by: usize) -> Option<bool> {
    let message = about(&clusters[by]);
    let mut takeover = Takeover::new(take_over(&mut clusters[by], message)?, PARTICIPANTS);
    loop {
        let before = takeover.clone();
        let (whom, value) = match takeover.next() {
            TakeoverMove::AskForPromises(whom) => (whom, None),
            TakeoverMove::AskToAccept { commits, whom } => (whom, Some(commits)),
            TakeoverMove::Tell { commits } => return Some(commits),
            TakeoverMove::GiveWay => return None,
        };
        for at in whom.into_iter().filter(|at| half[*at]) {
            let (message, ballot) = (about(&clusters[at]), takeover.ballot);
            let answer = match value {
                None => promise(&mut clusters[at], message, ballot),
                Some(commits) => accept(&mut clusters[at], message, ballot, commits),
            };
            takeover.hear(at, answer.unwrap());
        }
        if takeover == before {
            return None;
        }
    }
}

/// The same with the decision as a consensus value, under a partition into `half` and the others, which ends at last.
fn ours(reached: [bool; PARTICIPANTS], half: [bool; PARTICIPANTS]) -> Vec<ParticipantState> {
    let history = |at: usize| ClusterHistory { cluster: at as u64 + 1, incarnation: 1 };
    let mut clusters: Vec<Cluster> = (0..PARTICIPANTS).map(|at| Cluster::new(history(at))).collect();
    for (at, cluster) in clusters.iter_mut().enumerate() {
        let acceptors = (0..PARTICIPANTS).map(history).collect();
        let intent = WriteIntent {
            keys: &[Bytes::from_static(b"k")],
            operations: Bytes::new(),
            now_ms: 0,
            began_ms: 0,
            waits: false,
            acceptors,
        };
        let message = about(cluster);
        prepare(cluster, message, intent, |_| Ok(())).unwrap();
        if reached[at] {
            accept(cluster, message, Ballot::default(), true).unwrap();
        }
    }
    let other_half = half.map(|is_in| !is_in);
    for half in [half, other_half, [true; PARTICIPANTS]] {
        for by in (0..PARTICIPANTS).filter(|at| half[*at]) {
            let Some(commits) = decide(&mut clusters, half, by) else { continue };
            for cluster in clusters.iter_mut().enumerate().filter(|(at, _)| half[*at]).map(|(_, cluster)| cluster) {
                let message = about(cluster);
                if commits {
                    commit(cluster, message, |_, _| 2).unwrap();
                } else {
                    abort(cluster, message).unwrap();
                }
            }
        }
    }
    clusters.iter().map(|cluster| cluster.state().unwrap()).collect()
}

#[test]
fn the_textbook_splits_where_a_consensus_value_does_not() {
    let differ = |states: &[ParticipantState]| states.iter().any(|state| *state != states[0]);
    let splits = choices().filter(|reached| differ(&textbook(*reached))).count();
    assert_eq!(splits, 6, "the textbook is right only if the pre-commit reached all or none");
    for reached in choices() {
        for half in choices() {
            let states = ours(reached, half);
            assert!(!differ(&states), "reached {reached:?}, partition {half:?}: {states:?}");
            assert_ne!(states[0], ParticipantState::Prepared, "it ends once the partition does");
            let is_majority = reached.iter().filter(|is_reached| **is_reached).count() > PARTICIPANTS / 2;
            assert!(!is_majority || states[0] == ParticipantState::Committed, "a majority's accepts are the decision");
        }
    }
}
