//! `Auth.Authenticate`.

use std::time::Duration;

use bytes::Bytes;
use quorate_state::{AuthCommand, AuthError, Command};
use tokio::time::timeout;
use tonic::Status;

use super::AuthApi;
use crate::api::request::freshness::has_outdated_users;
use crate::api::request::logged_state::LoggedState;
use crate::api::request::{Call, status};
use crate::auth::significant_part;
use crate::features::transactions::unix_ms;

/// How long each step of a login for a diagnosis waits for a quorum.
const QUORUM_WAIT: Duration = Duration::from_millis(150);

impl Call<AuthApi> {
    /// Checks a password and issues a token. Without a quorum, the password is checked against this member's local
    /// state, so that an administrator can still take a backup. This is safe even if the local password is outdated,
    /// because every member that has applied the password change rejects the token.
    pub(super) async fn log_in(&self, name: &str, password: &str) -> Result<String, Status> {
        let latest = self.latest_overview().await.map(drop);
        if has_outdated_users(self.handle(), &self.options().authenticator) {
            latest.clone()?;
        }
        let overview = self.handle().overview();
        if !overview.catalog().auth().is_enabled() {
            return Err(status::authentication_not_enabled());
        }
        // Without a quorum, the token signing key cannot be published through the log, so only this member accepts the
        // token.
        let unpublished = self.options().authenticator.unpublished_key(overview.catalog().auth());
        drop(overview);
        if let Some(public_key) = unpublished.filter(|_| latest.is_ok()) {
            // A failed login must not write to the log. Discard this token, because it does not name the published key.
            self.check_password(name, password, None).await?;
            self.writes.propose(&self.requester, &Command::Auth(AuthCommand::AddTokenKey { public_key })).await?;
        }
        self.check_password(name, password, None).await.map_err(|refused| latest.err().unwrap_or(refused))
    }

    /// Like [`Call::log_in`], but does not wait for an election. The token may be valid only on this member.
    pub(super) async fn log_in_for_diagnosis(&self, name: &str, password: &str) -> Result<String, Status> {
        if let Some(logged) = self.logged_users().await? {
            return self.check_password(name, password, Some(&logged)).await;
        }
        let has_leader = self.handle().status().raft.leader.is_some();
        let is_current = has_leader && matches!(timeout(QUORUM_WAIT, self.latest_overview()).await, Ok(Ok(_)));
        let checked = self.check_password(name, password, None).await;
        let unpublished = self.options().authenticator.unpublished_key(self.handle().overview().catalog().auth());
        let has_changed = match unpublished {
            _ if checked.is_err() => !is_current && self.catch_up_if_possible().await,
            // A proxy may send the next call to another member.
            Some(public_key) if is_current => {
                let publish = Command::Auth(AuthCommand::AddTokenKey { public_key });
                matches!(timeout(QUORUM_WAIT, self.writes.propose(&self.requester, &publish)).await, Ok(Ok(_)))
            }
            _ => false,
        };
        if has_changed { self.check_password(name, password, None).await } else { checked }
    }

    /// Issues a token if the password is right in `logged`, or without that in the applied state.
    async fn check_password(&self, name: &str, password: &str, logged: Option<&LoggedState>) -> Result<String, Status> {
        let store = logged.map_or(&*self.handle().overview(), |logged| &logged.overview).catalog().auth().clone();
        if !store.is_enabled() {
            return Err(status::authentication_not_enabled());
        }
        let hash = store.user(name.as_bytes()).map(|user| user.password.clone().ok_or(AuthError::NoPasswordUser));
        // Do not keep or log an unknown user name, because it may be a password entered in the wrong field.
        let user = if hash.is_some() { Bytes::from(name.to_owned()) } else { Bytes::new() };
        self.note(|record| record.user = user.clone());
        let user = logged.map(|logged| logged.scoped_name(&user)).unwrap_or(user);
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
