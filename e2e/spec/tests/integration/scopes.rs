//! Explores every state of each scope. `docs/internals/specification.md` lists the scopes.

use quorate_spec::state::OlderReleases;
use stateright::{Checker, HasDiscoveries, Model};

use crate::bounds::{Changes, Scope};
use crate::situations::*;

/// A search that takes this many steps is too large to finish, and fails.
const STEPS_MAX: usize = 200_000_000;

const FOLLOWERS_OF_0_3: OlderReleases = OlderReleases { echo_stale_rounds: true, restart_rounds: false };
const LEADERS_OF_0_4: OlderReleases = OlderReleases { echo_stale_rounds: false, restart_rounds: true };
const ALL_OF_0_3: OlderReleases = OlderReleases { echo_stale_rounds: true, restart_rounds: true };

fn three_voters() -> Scope {
    Scope { voters: 3, terms: 2, ..Scope::default() }
}

/// Fails with the steps that violate an invariant, or if one of the scope's situations is never reached.
fn check(scope: Scope) {
    let checker = scope.checker().finish_when(HasDiscoveries::AnyFailures).target_state_count(STEPS_MAX);
    let checker = checker.spawn_dfs().join();
    println!("{} states", checker.unique_state_count());
    assert!(checker.state_count() < STEPS_MAX, "the search is incomplete");
    checker.assert_properties();
}

fn assert_violates(scope: Scope, invariant: &'static str) {
    let checker = scope.checker().finish_when(HasDiscoveries::AnyFailures).target_state_count(STEPS_MAX);
    let checker = checker.spawn_bfs().join();
    println!("{} states: {:?}", checker.unique_state_count(), checker.assert_any_discovery(invariant).into_actions());
}
