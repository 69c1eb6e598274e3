//! Permissions in transactions across clusters.
//!
//! The coordinator checks its caller's permissions for every participant's operations, and sends the caller's role
//! names with each `Prepare`. A participant maps each role name to the local role `ROLE@CLUSTER`. Permissions are not
//! checked again after the participant has voted.

use bytes::Bytes;
use quorate_commit::{Addressed, ParticipantState};

use crate::model::auth::{Caller, ROOT};
use crate::view::Overview;

/// The role names that a coordinator sends for its caller.
pub fn exported_roles(caller: &Caller, state: &Overview) -> Vec<Bytes> {
    let store = state.catalog().auth();
    match caller {
        _ if !store.is_enabled() => Vec::new(),
        Caller::Token { user, .. } | Caller::Certificate { user } => {
            store.user(user).into_iter().flat_map(|user| user.roles.iter().cloned()).collect()
        }
        Caller::System | Caller::Administrator { .. } => vec![Bytes::from_static(ROOT)],
        Caller::Anonymous | Caller::InvalidToken | Caller::Delegated { .. } => Vec::new(),
    }
}

/// Maps the `roles` that a caller has in the other cluster `cluster` to local roles. Role names that contain `@` are
/// ignored, because they could impersonate the roles of a third cluster.
pub fn delegated_caller(cluster: &str, roles: &[Bytes]) -> Caller {
    let names = roles.iter().map(|role| &role[..]).filter(|role| !role.contains(&b'@')).chain([&b"*"[..]]);
    Caller::Delegated { roles: names.map(|role| [role, b"@", cluster.as_bytes()].concat().into()).collect() }
}

/// How to handle a transaction decision from a coordinator that this cluster does not recognize.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DecisionAdmission {
    Propose,
    /// Acknowledge the decision without writing a log entry. The value is the revision of the commit, or 0 for an
    /// abort.
    Acknowledge(i64),
    Deny,
}

/// Decides how to handle a transaction decision from an unrecognized coordinator. While authentication is enabled, the
/// decision is accepted only if it would change nothing. This lets the coordinator finish once this cluster has fetched
/// the outcome itself. `latest` must come from a linearizable read.
pub fn admit_unrecognized_decision(latest: &Overview, message: Addressed, commits: bool) -> DecisionAdmission {
    let share = latest.catalog().participation(message.id);
    match (share.map(|share| (share.state, share.history, share.revision)), commits) {
        _ if !latest.catalog().auth().is_enabled() => DecisionAdmission::Propose,
        // A commit that was meant for another participant must not be acknowledged in its place.
        (Some((ParticipantState::Committed, voted, revision)), true) if [voted, message.own].contains(&message.to) => {
            DecisionAdmission::Acknowledge(revision)
        }
        (Some((ParticipantState::Aborted, ..)) | None, false) => DecisionAdmission::Acknowledge(0),
        _ => DecisionAdmission::Deny,
    }
}
