//! Computes the changes that make a cluster's users and roles match the ConsistentUsers. The operator owns the names
//! that start with `k8s_`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::user::{ClusterAuthentication, DeclaredAccess, DeclaredPermission};

use super::names::PREFIX;
pub(super) use super::names::role_name;
use super::quota::ObservedQuota;
use super::spec::{RoleGrants, ValidatedUser, combined, grants};

/// The name prefix of a marker role. A marker role has no permissions, and its name ends in a namespace UID. It is
/// granted to each login to record which namespace declared that login.
const MARKER: &str = "k8s_namespace_";
const ANY_CALLER: &str = "*";

/// The logins (etcd users) and roles that the operator manages in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UserCatalog {
    /// UID of the cluster's namespace.
    pub namespace_uid: String,
    /// The roles of each login.
    pub logins: BTreeMap<String, BTreeSet<String>>,
    pub roles: BTreeMap<String, RoleGrants>,
    /// The roles granted to users that the operator does not manage.
    pub held_by_others: BTreeSet<String>,
}

/// One call of the Auth service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CatalogChange {
    AddRole(String),
    DeleteRole(String),
    Permit { role: String, range: (Vec<u8>, Vec<u8>), access: DeclaredAccess },
    Forbid { role: String, range: (Vec<u8>, Vec<u8>) },
    AddLogin(String),
    DeleteLogin(String),
    GrantRole { login: String, role: String },
    RevokeRole { login: String, role: String },
}

/// Builds the name of a login (an etcd user). `nonce` is random, so that a certificate of a deleted user is not valid
/// for a later user of the same name.
pub fn login_name(user: &str, nonce: u32) -> String {
    format!("{PREFIX}{user}_{nonce:08x}")
}

/// Returns the ConsistentUser that a login belongs to. Members parse login names in the same way, so that all logins of
/// a user count against one quota.
pub fn user_of(login: &str) -> Option<&str> {
    let (user, nonce) = login.strip_prefix(PREFIX)?.split_once('_')?;
    (nonce.len() == 8 && nonce.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(user)
}

impl UserCatalog {
    pub fn is_managed_role(role: &str) -> bool {
        role.starts_with(PREFIX) || role.split_once('@').is_some_and(|(caller, _)| caller == ANY_CALLER)
    }

    fn marker(&self) -> String {
        format!("{MARKER}{}", self.namespace_uid)
    }

    pub fn logins_of<'a>(&'a self, user: &'a str) -> impl Iterator<Item = &'a String> {
        self.logins.keys().filter(move |login| user_of(login) == Some(user))
    }

    /// Returns the logins that were created for a ConsistentUser of this name in this namespace.
    pub fn own_logins_of<'a>(&'a self, user: &'a str) -> impl Iterator<Item = &'a String> {
        self.logins_of(user).filter(|login| !self.is_inherited(login))
    }

    /// Returns whether the login is part of data that was restored from another namespace, or from an earlier namespace
    /// with the same name.
    pub fn is_inherited(&self, login: &str) -> bool {
        self.logins.get(login).is_some_and(|roles| !roles.is_empty() && !roles.contains(&self.marker()))
    }

    /// Updates a role's permissions. New permissions are granted before old ones are revoked, so that access allowed by
    /// both the old and the new permissions is never interrupted.
    pub(super) fn set_role(&self, role: &str, wanted: &RoleGrants) -> Vec<CatalogChange> {
        let current = self.roles.get(role);
        let mut widen = Vec::from_iter(current.is_none().then(|| CatalogChange::AddRole(role.to_owned())));
        let mut narrow = Vec::new();
        for (range, access) in wanted {
            let permit = |access| CatalogChange::Permit { role: role.to_owned(), range: range.clone(), access };
            let before = current.and_then(|grants| grants.get(range));
            let both = combined(*access, before);
            widen.extend((before != Some(&both)).then(|| permit(both)));
            narrow.extend((both != *access).then(|| permit(*access)));
        }
        let removed = current.into_iter().flat_map(BTreeMap::keys).filter(|range| !wanted.contains_key(*range));
        narrow.extend(removed.map(|range| CatalogChange::Forbid { role: role.to_owned(), range: range.clone() }));
        [widen, narrow].concat()
    }

    pub(crate) fn set_login_roles(&self, user: &ValidatedUser, login: &str) -> Vec<CatalogChange> {
        // Grant the namespace's marker role first. If the creation is interrupted, the login is then not mistaken for
        // one that came with restored data.
        let mut wanted = vec![self.marker(), role_name(&user.name)];
        wanted.extend(user.superuser.then(|| "root".to_owned()));
        let current = self.logins.get(login).cloned().unwrap_or_default();
        let grant = |role: &String| CatalogChange::GrantRole { login: login.to_owned(), role: role.clone() };
        let revoke = |role: &String| CatalogChange::RevokeRole { login: login.to_owned(), role: role.clone() };
        let granted = wanted.iter().filter(|role| !current.contains(*role)).map(grant);
        granted.chain(current.iter().filter(|role| !wanted.contains(role)).map(revoke)).collect()
    }

    /// Applies the permissions to the user's existing logins. This does not depend on the user's Secret.
    pub fn authorize(&self, user: &ValidatedUser) -> Vec<CatalogChange> {
        let mut changes = self.set_role(&self.marker(), &RoleGrants::new());
        changes.extend(self.set_role(&role_name(&user.name), &user.grants));
        changes.extend(self.own_logins_of(&user.name).flat_map(|login| self.set_login_roles(user, login)));
        changes
    }

    /// Creates the login if the cluster lacks it. This must be done before the user's Secret is written.
    pub fn admit(&self, user: &ValidatedUser, login: &str) -> Vec<CatalogChange> {
        if self.logins.contains_key(login) {
            return Vec::new();
        }
        [vec![CatalogChange::AddLogin(login.to_owned())], self.set_login_roles(user, login)].concat()
    }

    /// Returns the changes that revoke the logins of deleted ConsistentUsers. Also returns the logins that came with
    /// restored data and have no ConsistentUser. These restored logins are kept, because their ConsistentUsers may not
    /// have been restored yet.
    ///
    /// A role that the operator did not create, such as one from an etcd snapshot, can have the operator's prefix by
    /// chance. A role is therefore kept if an unmanaged user holds it. All roles are kept if the cluster has no marker
    /// role, because the operator has then never created a role. Marker roles are deleted last, so that the next pass
    /// can complete an interrupted cleanup.
    pub fn prune(&self, declared: &BTreeSet<String>) -> (Vec<CatalogChange>, Vec<String>) {
        let orphans = self.logins.keys().filter(|login| user_of(login).is_some_and(|user| !declared.contains(user)));
        let (inherited, deleted): (Vec<String>, Vec<String>) =
            orphans.cloned().partition(|login| self.is_inherited(login));
        let kept = self.logins.iter().filter(|(login, _)| !deleted.contains(login));
        let mut used: BTreeSet<String> = kept.flat_map(|(_, roles)| roles.clone()).collect();
        used.extend(declared.iter().flat_map(|user| [role_name(user), self.marker()]));
        used.extend(self.held_by_others.iter().cloned());
        let has_marker = self.roles.keys().any(|role| role.starts_with(MARKER));
        let mut unused: Vec<String> = self
            .roles
            .keys()
            .filter(|role| has_marker && !role.contains('@') && !used.contains(*role))
            .cloned()
            .collect();
        unused.sort_by_key(|role| role.starts_with(MARKER));
        let logins = deleted.into_iter().map(CatalogChange::DeleteLogin);
        (logins.chain(unused.into_iter().map(CatalogChange::DeleteRole)).collect(), inherited)
    }

    /// Returns the quotas whose ConsistentUser was deleted. A quota that came with restored data is kept for as long as
    /// its logins exist.
    pub fn orphaned_quotas(
        &self,
        quotas: &BTreeMap<String, ObservedQuota>,
        declared: &BTreeSet<String>,
    ) -> Vec<String> {
        let is_orphaned = |name: &str, quota: &ObservedQuota| {
            name.strip_prefix(PREFIX).is_some_and(|user| {
                quota.limits.users == [name.as_bytes()]
                    && !declared.contains(user)
                    && !self.logins_of(user).any(|login| self.is_inherited(login))
            })
        };
        quotas.iter().filter(|(name, quota)| is_orphaned(name, quota)).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the changes that make the roles named `CALLER@PARTICIPANT` match the spec. Members use these roles to
    /// authorize transactions that come from other clusters.
    pub fn authorize_participants(&self, spec: &ClusterAuthentication) -> Vec<CatalogChange> {
        let mut wanted = BTreeMap::<String, Vec<&DeclaredPermission>>::new();
        for grant in &spec.participants {
            let caller = grant.user.as_deref().map_or_else(|| ANY_CALLER.to_owned(), role_name);
            wanted.entry(format!("{caller}@{}", grant.name)).or_default().extend(&grant.permissions);
        }
        let set =
            wanted.iter().flat_map(|(role, permissions)| self.set_role(role, &grants(permissions.iter().copied())));
        let removed = self.roles.keys().filter(|role| role.contains('@') && !wanted.contains_key(*role));
        set.chain(removed.cloned().map(CatalogChange::DeleteRole)).collect()
    }
}
