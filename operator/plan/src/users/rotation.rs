//! Decides when credentials are rotated, and how long the old credentials stay valid.

use quorate_api::units;
use quorate_api::user::{ConsistentUser, LoginMethod};
use serde::{Deserialize, Serialize};

use super::catalog::{CatalogChange, UserCatalog, user_of};
use super::revocation::{RevokedLogins, published_login};
use super::spec::ValidatedUser;

/// The most replaced logins that one user keeps. All logins share the members' space for users, and every pass reads
/// each of them, so a user that rotates endlessly must not accumulate them.
const RETIRED_MAX: usize = 4;

/// The state of a user's credentials. It is stored in an annotation of the Secret, so the state and the credentials
/// change atomically and are backed up together.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CredentialRecord {
    pub cluster: String,
    pub login: String,
    pub method: LoginMethod,
    pub created_ms: u64,
    /// The last rotation request that was carried out.
    pub request: Option<String>,
    pub retired: Vec<RetiredLogin>,
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RetiredLogin {
    pub login: String,
    pub since_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationCause {
    SecretMissing,
    /// The Secret holds credentials that were revoked or replaced, or that cannot be shown to be current.
    Revoked,
    PasswordEdited,
    MethodChanged,
    Requested,
    Scheduled,
}

impl RotationCause {
    pub fn explanation(self) -> &'static str {
        match self {
            RotationCause::SecretMissing => "it had none",
            RotationCause::Revoked => "the previous ones were revoked or replaced",
            RotationCause::PasswordEdited => "the password in it was edited",
            RotationCause::MethodChanged => "the login method has changed",
            RotationCause::Requested => "a rotation was requested",
            RotationCause::Scheduled => "a scheduled rotation was due",
        }
    }
}

/// What the operator knows about a user's credentials, apart from the record in its Secret.
#[derive(Debug, Clone, Copy)]
pub struct CredentialFacts<'a> {
    pub resource: &'a ConsistentUser,
    pub catalog: &'a UserCatalog,
    pub revoked: &'a RevokedLogins,
    /// Whether the Secret holds the password that the operator generated.
    pub has_password: bool,
    pub now_ms: u64,
}

impl CredentialFacts<'_> {
    /// Whether the login in the Secret may stay in use. The status can lag behind the Secret or be lost, so a login
    /// that it does not name is accepted if the cluster has it and the status names no newer one.
    fn accepts(&self, record: &CredentialRecord) -> bool {
        let status = self.resource.status.as_ref();
        let rotated_ms = status.and_then(|status| units::unix_ms(status.last_rotation_time.as_ref()?));
        let is_newest =
            self.catalog.logins.contains_key(&record.login) && rotated_ms.is_none_or(|ms| record.created_ms >= ms);
        !self.revoked.contains(&record.login) && (is_newest || published_login(self.resource) == Some(&record.login))
    }
}

impl CredentialRecord {
    /// Decides what the user's Secret must hold. If it needs the new credentials `fresh`, also returns the cause.
    pub fn next(
        stored: Option<CredentialRecord>,
        user: &ValidatedUser,
        fresh: (String, LoginMethod),
        facts: CredentialFacts<'_>,
    ) -> (CredentialRecord, Option<RotationCause>) {
        let CredentialFacts { resource, catalog, revoked, has_password, now_ms } = facts;
        let (mut record, cause) = match stored {
            Some(record) if facts.accepts(&record) => match record.rotation_due(user, fresh.1, has_password, now_ms) {
                None => (record, None),
                cause => (record.rotated(user, fresh, now_ms), cause),
            },
            unusable => {
                let published = published_login(resource);
                let mut record = CredentialRecord::first(user, fresh, catalog, published, now_ms);
                // If this user already had credentials here, the other logins in restored data are older than those.
                if published.is_some() || revoked.has_user(&user.name) {
                    record.retired.retain(|old| published == Some(&old.login));
                }
                (record, Some(if unusable.is_some() { RotationCause::Revoked } else { RotationCause::SecretMissing }))
            }
        };
        record.retired.retain(|old| !revoked.contains(&old.login));
        record.expire(user, now_ms);
        (record, cause)
    }

    fn lists(&self, login: &str) -> bool {
        self.login == login || self.retired.iter().any(|old| old.login == login)
    }

    /// Creates the credential state for a new Secret. Applications may still use the login named in the status
    /// (`published`) or a login from restored data, so these logins stay valid for the grace period. Any other login
    /// gets no grace period, because it was left by a deleted ConsistentUser with the same name.
    pub fn first(
        user: &ValidatedUser,
        (login, method): (String, LoginMethod),
        catalog: &UserCatalog,
        published: Option<&str>,
        now_ms: u64,
    ) -> CredentialRecord {
        let in_use = catalog.logins_of(&user.name).filter(|old| published == Some(old) || catalog.is_inherited(old));
        let retired = in_use.map(|old| RetiredLogin { login: old.clone(), since_ms: now_ms }).collect();
        let (cluster, request) = (user.cluster.clone(), user.rotate.clone());
        CredentialRecord { cluster, login, method, created_ms: now_ms, request, retired }
    }

    pub fn belongs_to(&self, user: &ValidatedUser) -> bool {
        self.cluster == user.cluster && user_of(&self.login) == Some(&user.name)
    }

    pub fn rotation_due(
        &self,
        user: &ValidatedUser,
        method: LoginMethod,
        has_password: bool,
        now_ms: u64,
    ) -> Option<RotationCause> {
        let age_ms = now_ms.saturating_sub(self.created_ms);
        let causes = [
            (self.method != method, RotationCause::MethodChanged),
            (method == LoginMethod::Password && !has_password, RotationCause::PasswordEdited),
            // Removing the annotation, as GitOps tools may do, does not request a rotation.
            (user.rotate.is_some() && user.rotate != self.request, RotationCause::Requested),
            (user.interval_ms.is_some_and(|interval| age_ms >= interval), RotationCause::Scheduled),
        ];
        causes.into_iter().find_map(|(applies, cause)| applies.then_some(cause))
    }

    #[must_use]
    pub fn rotated(mut self, user: &ValidatedUser, (login, method): (String, LoginMethod), now_ms: u64) -> Self {
        self.retired.push(RetiredLogin { login: self.login, since_ms: now_ms });
        CredentialRecord { login, method, created_ms: now_ms, request: user.rotate.clone().or(self.request), ..self }
    }

    /// Drops old credentials whose grace period has ended. The grace period in the current spec applies, so shortening
    /// it also affects a rotation in progress. Also drops the oldest credentials if too many are left.
    pub fn expire(&mut self, user: &ValidatedUser, now_ms: u64) {
        self.retired.retain(|old| now_ms.saturating_sub(old.since_ms) < user.grace_ms);
        self.retired.drain(..self.retired.len().saturating_sub(RETIRED_MAX));
    }
}

impl UserCatalog {
    /// Returns the changes that delete the user's logins that neither `record` nor the stored Secret uses, and records
    /// them in the catalog. They do not depend on writing the Secret, so failed writes neither accumulate logins nor
    /// extend a grace period.
    pub fn drop_unused(
        &mut self,
        user: &ValidatedUser,
        record: &CredentialRecord,
        stored: Option<&str>,
    ) -> Vec<CatalogChange> {
        let is_unused = |login: &&String| !record.lists(login) && stored != Some(login.as_str());
        let unused: Vec<String> = self.logins_of(&user.name).filter(is_unused).cloned().collect();
        self.logins.retain(|login, _| !unused.contains(login));
        unused.into_iter().map(CatalogChange::DeleteLogin).collect()
    }

    /// Deletes the user's logins that `record` does not list, and adopts the listed logins that came with restored
    /// data. This must be done after the Secret is written.
    pub fn retire(&self, user: &ValidatedUser, record: &CredentialRecord) -> Vec<CatalogChange> {
        let (valid, expired): (Vec<&String>, Vec<&String>) =
            self.logins_of(&user.name).partition(|login| record.lists(login));
        let inherited = valid.into_iter().filter(|login| self.is_inherited(login));
        let deleted = expired.into_iter().cloned().map(CatalogChange::DeleteLogin);
        deleted.chain(inherited.flat_map(|login| self.set_login_roles(user, login))).collect()
    }
}
