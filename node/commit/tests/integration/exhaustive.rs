//! Model-checks one transaction with three participants over all interleavings of messages, takeovers, deadlock aborts
//! and restores.
//!
//! A sent message or a proposed state transition can take effect at any later time, repeatedly or never. This covers
//! any amount of message loss, delay and duplication, as well as partitions and leader crashes. Only the numbers of
//! restores and takeovers are bounded.
//!
//! For a deeper search, run
//! `QUORATE_SEARCH_STATES=10000000 cargo test -p quorate-commit --test integration exhaustive -- --nocapture`.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop")]

use crate::world::{Scope, search};
use quorate_commit::Protocol;

const TWO_PHASES: Scope = Scope {
    name: "two phases, three participants",
    protocol: Protocol::TwoPhase,
    participants: 3,
    takeovers: 0,
    restores_of_participants: 0,
    restores_of_coordinator: 0,
    writes: true,
    has_voted: false,
    states_max: 30_000,
};

const THREE_PHASES: Scope = Scope { protocol: Protocol::ThreePhase, takeovers: 1, writes: false, ..TWO_PHASES };

const SCOPES: [Scope; 6] = [
    TWO_PHASES,
    Scope { name: "two phases, a participant is restored", participants: 2, restores_of_participants: 1, ..TWO_PHASES },
    Scope {
        name: "two phases, the coordinator is restored",
        participants: 2,
        restores_of_coordinator: 1,
        ..TWO_PHASES
    },
    Scope { name: "three phases, one takes over", ..THREE_PHASES },
    Scope { name: "three phases, all have voted, one takes over", has_voted: true, ..THREE_PHASES },
    Scope { name: "three phases, all have voted, two take over", has_voted: true, takeovers: 2, ..THREE_PHASES },
];

#[test]
fn a_transaction_is_committed_everywhere_or_nowhere() {
    let more = std::env::var("QUORATE_SEARCH_STATES").map(|states| states.parse().expect("a number"));
    for scope in SCOPES {
        let scope = Scope { states_max: more.clone().unwrap_or(scope.states_max), ..scope };
        match search(&scope) {
            Ok(found) => {
                println!(
                    "{:8} states, complete: {}, {} ends: {}",
                    found.states, found.is_complete, found.ends, scope.name
                );
                let reaches_both = found.committed > 0 && found.aborted > 0;
                assert!(reaches_both || !found.is_complete, "both decisions are reached: {found:?}");
                assert!(
                    found.is_complete || scope.protocol == Protocol::ThreePhase,
                    "the two-phase search must be complete"
                );
            }
            Err(broken) => panic!("{}: {}\n{}", scope.name, broken.why, broken.schedule.join("\n")),
        }
    }
}
