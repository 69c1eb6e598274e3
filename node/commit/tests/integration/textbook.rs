//! Shows why the third phase uses consensus. In textbook three-phase commit, a participant that times out commits if it
//! received the pre-commit and aborts otherwise. If a partition keeps the pre-commit from some participants, those
//! abort while the others commit.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop")]

use crate::world::Cluster;
use bytes::Bytes;
use quorate_commit::consensus::{accept, promise, take_over};
use quorate_commit::participant::{abort, commit, prepare};
use quorate_commit::{
    Addressed, Ballot, ClusterHistory, ParticipantState, Takeover, TakeoverMove, TransactionId, WriteIntent,
};

const PARTICIPANTS: usize = 3;

/// All subsets of the participants.
fn choices() -> impl Iterator<Item = [bool; PARTICIPANTS]> {
    (0..1 << PARTICIPANTS).map(|set: u32| std::array::from_fn(|at| set >> at & 1 == 1))
}

/// Returns the participants' final states under textbook three-phase commit. All participants vote yes. The coordinator
/// sends the pre-commit to the participants in `reached` and then fails, and all participants time out.
fn textbook(reached: [bool; PARTICIPANTS]) -> [ParticipantState; PARTICIPANTS] {
    reached
        .map(|is_pre_committed| if is_pre_committed { ParticipantState::Committed } else { ParticipantState::Aborted })
}

fn about(cluster: &Cluster) -> Addressed {
    let id = TransactionId { coordinator: ClusterHistory { cluster: 100, incarnation: 1 }, number: 7 };
    Addressed { id, to: cluster.history, own: cluster.history }
}

/// Lets participant `by` take over the transaction while it can reach only its side of the partition. Returns the
/// decision, if it makes one.
fn decide(clusters: &mut [Cluster], half: [bool; PARTICIPANTS], by: usize) -> Option<bool> {
    let message = about(&clusters[by]);
    let mut takeover = Takeover::new(take_over(&mut clusters[by], message)?, PARTICIPANTS);
    loop {
        let before = takeover.clone();
        let (whom, value) = match takeover.next() {
            TakeoverMove::AskForPromises(whom) => (whom, None),
            TakeoverMove::AskToAccept { commits, whom } => (whom, Some(commits)),
            TakeoverMove::Announce { commits } => return Some(commits),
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

/// Runs the scenario of `textbook` with consensus-based three-phase commit. The participants in `half` are partitioned
/// from the rest, and the partition eventually heals.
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
fn a_partition_causes_split_decisions_in_textbook_three_phase_commit_but_not_with_consensus() {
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
