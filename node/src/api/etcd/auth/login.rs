//! `Auth.Authenticate`.

use bytes::Bytes;
use quorate_state::{AuthCommand, AuthError, Command};
use tonic::Status;

use super::AuthApi;
use crate::api::request::freshness::has_outdated_users;
use crate::api::request::{Call, status};
use crate::auth::significant_part;
use crate::features::transactions::unix_ms;

impl Call<AuthApi> {
    /// Checks a password and issues a token. Without a quorum, the password is checked against this member's local state, so that an
    /// administrator can still take a backup. This is safe even if the local password is outdated, because every member that has
    /// applied the password change rejects the token.
    pub(super) async fn log_in(&self, name: &str, password: &str) -> Result<String, Status> {
        let latest = self.latest_overview().await.map(drop);
        if has_outdated_users(self.handle(), &self.options().authenticator) {
            latest.clone()?;
        }
        let overview = self.handle().overview();
        if !overview.catalog().auth().is_enabled() {
            return Err(status::authentication_not_enabled());
        }
        self.options().authenticator.require_valid_flags()?;
        // Without a quorum, the token signing key cannot be published through the log, so only this member accepts the token.
        let unpublished = self.options().authenticator.unpublished_key(overview.catalog().auth());
        drop(overview);
        if let Some(public_key) = unpublished.filter(|_| latest.is_ok()) {
            // A failed login must not write to the log. Discard this token, because it does not name the published key.
            self.check_password(name, password).await?;
            self.writes.propose(&self.requester, &Command::Auth(AuthCommand::AddTokenKey { public_key })).await?;
        }
        self.check_password(name, password).await.map_err(|refused| latest.err().unwrap_or(refused))
    }

    async fn check_password(&self, name: &str, password: &str) -> Result<String, Status> {
        let store = self.handle().overview().catalog().auth().clone();
        let hash = store.user(name.as_bytes()).map(|user| user.password.clone().ok_or(AuthError::NoPasswordUser));
        // Do not keep or log an unknown user name, because it may be a password entered in the wrong field.
        let user = if hash.is_some() { Bytes::from(name.to_owned()) } else { Bytes::new() };
        self.note(|record| record.user = user.clone());
        let hash = hash.transpose().map_err(status::of_auth)?;
        let (authenticator, password) = (self.options().authenticator.clone(), significant_part(password));
        let checking = self.options().authenticator.passwords.run_login(name, move |checker| {
            if !checker.matches(&password, hash.as_ref()) {
                return Err(status::of_auth(AuthError::LoginFailed));
            }
            authenticator.issue(&store, user, unix_ms())
        });
        checking.await
    }
}
