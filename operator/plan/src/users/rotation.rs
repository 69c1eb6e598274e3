//! Decides when credentials are rotated, and how long the old credentials stay valid.

use quorate_api::user::LoginMethod;
use serde::{Deserialize, Serialize};

use super::catalog::{CatalogChange, UserCatalog, user_of};
use super::spec::ValidatedUser;

/// The state of a user's credentials. It is stored in an annotation of the Secret, so the state and the credentials change atomically
/// and are backed up together.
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
    PasswordEdited,
    MethodChanged,
    Requested,
    Scheduled,
}

impl CredentialRecord {
    /// Creates the credential state for a new Secret. Applications may still use the login named in the status (`published`) or a login
    /// from restored data, so these logins stay valid for the grace period. Any other login gets no grace period, because it was left
    /// by a deleted ConsistentUser with the same name.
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

    /// Drops old credentials whose grace period has ended. The grace period in the current spec applies, so shortening it also affects
    /// a rotation in progress.
    pub fn expire(&mut self, user: &ValidatedUser, now_ms: u64) {
        self.retired.retain(|old| now_ms.saturating_sub(old.since_ms) < user.grace_ms);
    }
}

impl UserCatalog {
    /// Deletes the user's logins that `record` does not list, and adopts the listed logins that came with restored data. This must be
    /// done after the Secret is written.
    pub fn retire(&self, user: &ValidatedUser, record: &CredentialRecord) -> Vec<CatalogChange> {
        let is_valid = |login: &str| record.login == login || record.retired.iter().any(|old| old.login == login);
        let (valid, expired): (Vec<&String>, Vec<&String>) =
            self.logins_of(&user.name).partition(|login| is_valid(login));
        let inherited = valid.into_iter().filter(|login| self.is_inherited(login));
        let deleted = expired.into_iter().cloned().map(CatalogChange::DeleteLogin);
        deleted.chain(inherited.flat_map(|login| self.set_login_roles(user, login))).collect()
    }
}
