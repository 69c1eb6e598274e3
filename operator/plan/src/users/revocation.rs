//! Keeps revoked logins revoked, and describes revocations that have no effect yet.
//!
//! Neither the cluster's data nor a user's Secret can prove that a login is valid: a restore rolls back the first, and
//! the tenant can edit the second. The operator relies on two records that only it writes. A user's status names the
//! only login that may be created again, and an annotation of the ConsistentCluster lists the logins of removed users.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_api::units;
use quorate_api::user::ConsistentUser;

use super::catalog::{CatalogChange, UserCatalog, user_of};
use super::grants::name_in_cluster;
use super::names::namespace_of;
use super::spec::{NOT_GRANTED, REVOCATION_PENDING, UserProblem};

/// Keeps the annotation below 16 KiB.
const REVOKED_MAX: usize = 256;

/// The value of `quorate_api::user::ANNOTATION_REVOKED`, the oldest login first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RevokedLogins(Vec<String>);

impl RevokedLogins {
    pub fn parse(text: &str) -> RevokedLogins {
        RevokedLogins(text.split(',').filter(|login| user_of(login).is_some()).map(str::to_owned).collect())
    }

    pub fn contains(&self, login: &str) -> bool {
        self.0.iter().any(|revoked| revoked == login)
    }

    pub(super) fn has_user(&self, user: &str) -> bool {
        self.0.iter().any(|revoked| user_of(revoked) == Some(user))
    }

    /// Adds a login, and returns whether it is new. A full list drops the oldest login of the namespace that has the
    /// most, so that a tenant cannot displace the entries of others by creating and deleting users.
    pub fn insert(&mut self, login: &str) -> bool {
        if self.contains(login) {
            return false;
        }
        self.0.push(login.to_owned());
        if self.0.len() > REVOKED_MAX {
            let mut by_namespace = BTreeMap::<Option<&str>, (usize, usize)>::new();
            for (index, login) in self.0.iter().enumerate() {
                by_namespace.entry(user_of(login).and_then(namespace_of)).or_insert((0, index)).0 += 1;
            }
            let largest = by_namespace.into_values().max_by_key(|(count, oldest)| (*count, std::cmp::Reverse(*oldest)));
            self.0.remove(largest.map_or(0, |(_, oldest)| oldest));
        }
        true
    }
}

impl fmt::Display for RevokedLogins {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0.join(","))
    }
}

/// Returns the login in the user's status, unless it belongs to another user.
pub fn published_login(resource: &ConsistentUser) -> Option<&str> {
    let login = resource.status.as_ref()?.username.as_deref()?;
    (user_of(login)? == name_in_cluster(resource)).then_some(login)
}

pub(super) fn ready_reason(resource: &ConsistentUser) -> Option<&str> {
    let ready = resource.status.as_ref()?.conditions.iter().find(|condition| condition.kind == "Ready")?;
    Some(&ready.reason)
}

impl UserCatalog {
    /// Returns the changes that delete the revoked logins, and records them in the catalog. A user that was removed
    /// also loses the earlier logins that came with restored data, which `prune` would keep.
    pub fn enforce(&mut self, revoked: &RevokedLogins, declared: Option<&BTreeSet<String>>) -> Vec<CatalogChange> {
        let is_removed = |user: &str| revoked.has_user(user) && declared.is_some_and(|all| !all.contains(user));
        let is_revoked = |login: &String| revoked.contains(login) || user_of(login).is_some_and(is_removed);
        let changes =
            self.logins.keys().filter(|login| is_revoked(login)).cloned().map(CatalogChange::DeleteLogin).collect();
        self.logins.retain(|login, _| !is_revoked(login));
        changes
    }

    /// Deletes the replaced logins of a user whose spec or Secret is unusable, once the status says that they have
    /// expired.
    pub fn retire_by_status(&self, resource: &ConsistentUser, now_ms: u64) -> Vec<CatalogChange> {
        let until_ms =
            resource.status.as_ref().and_then(|status| units::unix_ms(status.previous_valid_until.as_ref()?));
        let current = published_login(resource).filter(|_| until_ms.is_none_or(|ms| ms <= now_ms));
        let Some(current) = current else { return Vec::new() };
        let name = name_in_cluster(resource);
        self.logins_of(&name).filter(|login| *login != current).cloned().map(CatalogChange::DeleteLogin).collect()
    }
}

/// What a pass has achieved for the users that the cluster no longer admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RevocationEffect {
    Enforced,
    /// The logins are deleted, but a client needs none.
    AuthenticationDisabled,
    /// The operator could not change the cluster's logins.
    NotApplied,
    OnReplica,
}

impl RevocationEffect {
    /// The effect of deleting a login.
    pub fn of_deletion(has_authentication: bool) -> RevocationEffect {
        if has_authentication { RevocationEffect::Enforced } else { RevocationEffect::AuthenticationDisabled }
    }

    fn pending_until(self) -> Option<&'static str> {
        match self {
            RevocationEffect::Enforced => None,
            RevocationEffect::AuthenticationDisabled => Some("authentication is enabled"),
            RevocationEffect::NotApplied => Some("the cluster is available and the operator has deleted the login"),
            RevocationEffect::OnReplica => Some("this replica copies a revocation from its primary, or is promoted"),
        }
    }

    /// Returns the reason and the text of the Event about a deleted login.
    pub fn event(self, login: &str, cause: &str) -> (&'static str, String) {
        match self.pending_until() {
            None => ("UserRevoked", format!("{login} is revoked because {cause}")),
            Some(until) => (
                REVOCATION_PENDING,
                format!("{login} is deleted because {cause}, but this may have no effect until {until}"),
            ),
        }
    }

    /// Adds the state of a user's credentials to `refusal`, the reason why the cluster does not admit it. A user that
    /// never had credentials learns nothing about the cluster.
    pub fn explain(self, resource: &ConsistentUser, refusal: UserProblem) -> UserProblem {
        if resource.status.as_ref().is_none_or(|status| status.secret_name.is_none()) {
            return refusal;
        }
        let (_, why) = refusal.describe(&resource.spec.cluster_name);
        let was_enforced = published_login(resource).is_none() && ready_reason(resource) == Some(NOT_GRANTED);
        match self.pending_until().filter(|_| !was_enforced || self == RevocationEffect::AuthenticationDisabled) {
            Some(until) => {
                UserProblem::RevocationPending(format!("the credentials may still work until {until}; {why}"))
            }
            None => UserProblem::Revoked(why),
        }
    }
}
