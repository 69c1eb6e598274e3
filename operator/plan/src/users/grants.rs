//! Decides which ConsistentUsers a cluster serves, and confines those from other namespaces to their grant.
//!
//! Invariant: after a pass, the role of a user from another namespace allows nothing that the namespace's grant does
//! not. This holds even if the user's spec is invalid or cannot be read, because [`UserCatalog::confine`] works on the
//! roles in the cluster.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::units::counted;
use quorate_api::user::{ConsistentUser, DeclaredAccess, DeclaredPermission, NamespaceGrant};

use super::catalog::{CatalogChange, UserCatalog, user_of};
use super::names::{PREFIX, namespace_of, qualified, role_name};
use super::spec::{RoleGrants, UserProblem, ValidatedUser, combined, grants};
use crate::model::defaults::Defaults;
use crate::model::intent::{CertificateSource, ClusterKey, ValidatedCluster};
use crate::parse::quota::{QuotaLimits, writes_under};

/// The longest name of a user, which leaves space in a certificate's common name for the rest of the login.
const NAME_BYTES_MAX: usize = 50;
const USERS_DEFAULT: usize = 16;
/// The most that the keys and prefixes of one user from another namespace may take together. All roles of a cluster
/// share 16 MiB, so this keeps one namespace from blocking the users of others.
const PERMISSION_BYTES_MAX: usize = 16 << 10;

type KeySpan = (Vec<u8>, Vec<u8>);

pub fn cluster_of(user: &ConsistentUser) -> ClusterKey {
    let namespace = user.spec.cluster_namespace.as_ref().or(user.metadata.namespace.as_ref());
    ClusterKey { namespace: namespace.cloned().unwrap_or_default(), name: user.spec.cluster_name.clone() }
}

/// Whether the user's cluster is in another namespace.
pub fn is_foreign(user: &ConsistentUser) -> bool {
    user.spec.cluster_namespace.is_some() && user.spec.cluster_namespace != user.metadata.namespace
}

/// Returns the name under which the cluster knows the user.
pub(super) fn name_in_cluster(user: &ConsistentUser) -> String {
    let name = user.metadata.name.clone().unwrap_or_default();
    if is_foreign(user) { qualified(user.metadata.namespace.as_deref().unwrap_or_default(), &name) } else { name }
}

/// The ConsistentUsers of one cluster.
#[derive(Debug, Default)]
pub struct ClusterUsers {
    /// Each resource with its name in the cluster and its validated spec, the oldest first.
    pub users: Vec<(ConsistentUser, String, Result<ValidatedUser, UserProblem>)>,
    /// The users whose logins must not be revoked.
    pub declared: BTreeSet<String>,
    /// The quota that the users of each granted namespace share, by its name. It is `None` if the quota must stay as it
    /// is.
    pub shared_quotas: BTreeMap<String, Option<QuotaLimits>>,
    /// The permissions that the cluster's owner has declared, each with the namespace of its grant, if any.
    permissions: Vec<(Option<String>, DeclaredPermission)>,
}

impl ClusterUsers {
    /// `resources` are the users that name this cluster.
    pub fn of(cluster: &ValidatedCluster, mut resources: Vec<ConsistentUser>) -> ClusterUsers {
        resources.sort_by_key(|user| (user.metadata.creation_timestamp.clone(), user.metadata.name.clone()));
        let mut all = ClusterUsers { permissions: owners_permissions(cluster, &resources), ..ClusterUsers::default() };
        for resource in resources {
            let name = name_in_cluster(&resource);
            let mut validated = if is_foreign(&resource) {
                all.admit(cluster, &resource, &name)
            } else {
                all.declared.insert(name.clone());
                ValidatedUser::of(&resource)
            };
            if let Ok(user) = &mut validated
                && let Some(mut quota) = user.quota.take()
            {
                user.unlimited_prefixes = all.shared_prefixes(&name, &quota);
                quota.remove_prefixes(&user.unlimited_prefixes);
                user.quota = Some(quota.with_defaults(cluster.defaults));
            }
            all.users.push((resource, name, validated));
        }
        all
    }

    /// Returns the prefixes on which the quota of a user from another namespace would limit a writer outside that
    /// namespace.
    fn shared_prefixes(&self, user: &str, quota: &QuotaLimits) -> Vec<Vec<u8>> {
        let Some(own) = namespace_of(user) else { return Vec::new() };
        let others = self.permissions.iter().filter(|(namespace, _)| namespace.as_deref() != Some(own));
        let is_shared = |prefix: &&Vec<u8>| others.clone().any(|(_, permission)| writes_under(permission, prefix));
        quota.enforced_prefixes().iter().filter(is_shared).cloned().collect()
    }

    /// Whether `name` is the quota of one user from another namespace, and limits writers outside that namespace. This
    /// works on the quota in the cluster, because the user's spec may be invalid.
    pub fn limits_others(&self, name: &str, quota: &QuotaLimits) -> bool {
        let user = name.strip_prefix(PREFIX).filter(|_| quota.users == [name.as_bytes()]);
        user.is_some_and(|user| !self.shared_prefixes(user, quota).is_empty())
    }

    /// Removes and returns the users that the cluster does not admit although their namespace has a grant.
    pub fn take_refused(&mut self) -> Vec<(ConsistentUser, UserProblem)> {
        let refused = self.users.extract_if(.., |(.., validated)| matches!(validated, Err(UserProblem::NotGranted(_))));
        refused.filter_map(|(resource, _, validated)| Some((resource, validated.err()?))).collect()
    }

    fn admit(
        &mut self,
        cluster: &ValidatedCluster,
        resource: &ConsistentUser,
        name: &str,
    ) -> Result<ValidatedUser, UserProblem> {
        let grant = grant_of(cluster.grants(), name).ok_or_else(|| UserProblem::no_grant(resource))?;
        if matches!(cluster.tls.client.source, CertificateSource::CertManager(_)) {
            let why = "with spec.tls.client.certManager, all users of the cluster share one private key, which is not given to other \
                       namespaces; create the user in the cluster's namespace";
            return Err(UserProblem::NotGranted(why.to_owned()));
        }
        if name.len() > NAME_BYTES_MAX {
            let most = NAME_BYTES_MAX.saturating_sub(qualified(&grant.namespace, "").len());
            return Err(UserProblem::InvalidSpec(format!(
                "metadata.name can have at most {} in this namespace; choose a shorter name",
                counted(most, "character")
            )));
        }
        let most = grant.max_users.and_then(|count| usize::try_from(count).ok()).unwrap_or(USERS_DEFAULT);
        if self.declared.iter().filter(|other| namespace_of(other) == Some(&grant.namespace)).count() >= most {
            return Err(UserProblem::NotGranted(format!(
                "the grant of this namespace allows {}; delete an older ConsistentUser, or ask for a higher maxUsers",
                counted(most, "user")
            )));
        }
        self.declared.insert(name.to_owned());
        if let Some(quota) = &grant.quota {
            let limits = || {
                Some(QuotaLimits::of("", quota, &grant.permissions, &mut Vec::new()).with_defaults(cluster.defaults))
            };
            let shared = self.shared_quotas.entry(shared_quota_name(&grant.namespace)).or_insert_with(limits);
            if let Some(QuotaLimits { users, .. }) = shared {
                users.push(role_name(name).into_bytes());
                users.sort_unstable();
            }
        }
        let selectors = resource.spec.permissions.iter().flat_map(|one| one.prefix.iter().chain(&one.key));
        let bytes: usize = selectors.map(String::len).sum();
        if bytes > PERMISSION_BYTES_MAX && cluster.defaults >= Defaults::V6 {
            return Err(UserProblem::InvalidSpec(format!(
                "the keys and prefixes in spec.permissions have {bytes} bytes; shorten them to {PERMISSION_BYTES_MAX}"
            )));
        }
        Ok(within_grant(ValidatedUser::named(name.to_owned(), resource)?, grant))
    }

    /// Keeps the logins and the shared quota of a granted namespace whose ConsistentUsers could not be listed.
    pub fn keep_unlisted(&mut self, namespace: &str, catalog: &UserCatalog) {
        let users = catalog.logins.keys().filter_map(|login| user_of(login));
        self.declared.extend(users.filter(|user| namespace_of(user) == Some(namespace)).map(str::to_owned));
        self.shared_quotas.insert(shared_quota_name(namespace), None);
    }

    /// Returns the name of the quota that this user shares with the others of its namespace.
    pub fn shared_quota_of(&self, user: &str) -> Option<String> {
        Some(shared_quota_name(namespace_of(user)?)).filter(|name| self.shared_quotas.contains_key(name))
    }

    /// Whether the ConsistentUsers of a granted namespace could not be listed.
    pub fn has_unlisted(&self) -> bool {
        self.shared_quotas.values().any(Option::is_none)
    }

    /// Whether `quota` is the shared quota of a namespace that no longer has a grant with a quota, or no longer has
    /// users. Logins that came with restored data count as users.
    pub fn is_unused_shared_quota(&self, quota: &str, catalog: &UserCatalog, all_grants: &[NamespaceGrant]) -> bool {
        let Some(namespace) = quota.strip_prefix(PREFIX).and_then(namespace_of) else { return false };
        let is_granted = all_grants.iter().any(|grant| grant.namespace == namespace && grant.quota.is_some());
        let has_logins = catalog.logins.keys().any(|login| user_of(login).and_then(namespace_of) == Some(namespace));
        quota == shared_quota_name(namespace) && !self.shared_quotas.contains_key(quota) && !(is_granted && has_logins)
    }
}

/// Collects the permissions of the grants, the transaction participants and the users in the cluster's namespace.
fn owners_permissions(
    cluster: &ValidatedCluster,
    users: &[ConsistentUser],
) -> Vec<(Option<String>, DeclaredPermission)> {
    let granted = cluster.grants().iter().map(|grant| (Some(&grant.namespace), &grant.permissions));
    let participants = cluster.authentication.iter().flat_map(|spec| &spec.participants);
    let own = users.iter().filter(|user| !is_foreign(user)).map(|user| (None, &user.spec.permissions));
    let lists = granted.chain(participants.map(|grant| (None, &grant.permissions))).chain(own);
    lists.flat_map(|(namespace, list)| list.iter().map(move |one| (namespace.cloned(), one.clone()))).collect()
}

/// Whether `name` is the quota of one user from another namespace, and limits a prefix that the grant no longer lets it
/// write.
pub fn exceeds_grant(name: &str, quota: &QuotaLimits, all_grants: &[NamespaceGrant]) -> bool {
    let user =
        name.strip_prefix(PREFIX).filter(|user| namespace_of(user).is_some() && quota.users == [name.as_bytes()]);
    user.is_some_and(|user| !grant_of(all_grants, user).is_some_and(|grant| may_limit(grant, quota)))
}

/// A quota limits every writer of its prefixes, so a prefix outside the grant would let a user block others.
fn may_limit(grant: &NamespaceGrant, quota: &QuotaLimits) -> bool {
    let writable = grant.permissions.iter().filter(|permission| permission.access != DeclaredAccess::Read);
    let writable = writable.filter_map(|permission| permission.prefix.as_ref());
    quota.prefixes.iter().all(|prefix| writable.clone().any(|own| prefix.starts_with(own.as_bytes())))
}

fn shared_quota_name(namespace: &str) -> String {
    role_name(&qualified(namespace, ""))
}

fn grant_of<'a>(grants: &'a [NamespaceGrant], user: &str) -> Option<&'a NamespaceGrant> {
    grants.iter().find(|grant| namespace_of(user) == Some(&grant.namespace))
}

/// Removes from a user what its grant does not cover.
fn within_grant(mut user: ValidatedUser, grant: &NamespaceGrant) -> ValidatedUser {
    let mut excess = Vec::new();
    if std::mem::take(&mut user.superuser) {
        excess.push("spec.superuser");
    }
    if let Some(allowed) = confined(&user.grants, &grants(&grant.permissions)) {
        user.grants = allowed;
        excess.push("spec.permissions");
    }
    if user.quota.as_ref().is_some_and(|quota| !may_limit(grant, quota)) {
        user.quota = None;
        excess.push("spec.quota");
    }
    user.excess = (!excess.is_empty()).then(|| excess.join(" and "));
    user
}

/// Whether every key of `inner` is in `outer`. Spans come from keys and prefixes, so two spans are either nested or
/// disjoint.
fn contains((start, end): &KeySpan, inner: &KeySpan) -> bool {
    match (end.as_slice(), inner.1.as_slice()) {
        ([], _) => inner.0 == *start && inner.1.is_empty(),
        ([0], _) => inner.0 >= *start,
        (_, [0]) => false,
        (_, []) => inner.0 >= *start && inner.0 < *end,
        (_, _) => inner.0 >= *start && inner.1 <= *end,
    }
}

fn shared_access(one: DeclaredAccess, other: DeclaredAccess) -> Option<DeclaredAccess> {
    match (one, other) {
        (DeclaredAccess::ReadWrite, both) | (both, DeclaredAccess::ReadWrite) => Some(both),
        _ => (one == other).then_some(one),
    }
}

/// Returns the part of `wanted` that `allowed` covers, or `None` if that is all of it.
fn confined(wanted: &RoleGrants, allowed: &RoleGrants) -> Option<RoleGrants> {
    let mut both = RoleGrants::new();
    for ((span, access), (limit, most)) in wanted.iter().flat_map(|one| allowed.iter().map(move |other| (one, other))) {
        let narrower = if contains(limit, span) { Some(span) } else { contains(span, limit).then_some(limit) };
        if let Some((span, access)) = narrower.zip(shared_access(*access, *most)) {
            both.insert(span.clone(), combined(access, both.get(span)));
        }
    }
    let is_covered = wanted
        .iter()
        .all(|(span, access)| both.get(span).and_then(|kept| shared_access(*kept, *access)) == Some(*access));
    (!is_covered).then_some(both)
}

impl UserCatalog {
    /// Returns the changes that reduce the role of each user from another namespace to its grant, and records them in
    /// the catalog.
    pub fn confine(&mut self, all_grants: &[NamespaceGrant]) -> Vec<CatalogChange> {
        let mut changes = Vec::new();
        for (role, current) in self.roles.clone() {
            let user = role.strip_prefix(PREFIX).filter(|user| namespace_of(user).is_some() && !user.contains('@'));
            let Some(user) = user else { continue };
            let allowed = grants(grant_of(all_grants, user).into_iter().flat_map(|grant| &grant.permissions));
            if let Some(reduced) = confined(&current, &allowed) {
                changes.extend(self.set_role(&role, &reduced));
                self.roles.insert(role, reduced);
            }
        }
        // `prune` keeps restored logins, because their ConsistentUsers may still appear. Without a grant, none would be
        // admitted.
        let lacks_grant = |user: &str| namespace_of(user).is_some() && grant_of(all_grants, user).is_none();
        let revoked =
            self.logins.keys().filter(|login| self.is_inherited(login) && user_of(login).is_some_and(lacks_grant));
        for login in revoked.cloned().collect::<Vec<_>>() {
            self.logins.remove(&login);
            changes.push(CatalogChange::DeleteLogin(login));
        }
        changes
    }
}
