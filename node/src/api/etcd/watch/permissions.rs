//! Checks the permissions of watchers when a watcher is created, and again whenever users or roles change.

use quorate_proto::etcdserverpb as pb;
use quorate_state::{AuthError, Caller, KeyAccess, KeyRange, Overview};
use tonic::Status;

use super::batching::Part;
use super::{Session, watched_range};
use crate::api::request::denial::LOG_IN;
use crate::api::request::status;

#[derive(Default)]
pub(super) struct WatchPermissions {
    /// The auth revision at which all watchers were last checked. `None` while authentication is disabled.
    pub checked_at: Option<u64>,
    /// A request to create a watcher that was denied based on this member's local state. Later requests wait until this
    /// request has been checked again against the latest state.
    pub unconfirmed: Option<Box<pb::WatchCreateRequest>>,
}

/// Formats the cancel reason for an authorization error. etcd's clients match on these exact strings.
fn cancel_reason(error: AuthError) -> String {
    format!("rpc error: code = {:?} desc = {}", status::of_auth(error).code(), error.message())
}

impl Session {
    fn may_read(&self, overview: &Overview, range: &KeyRange) -> Result<(), AuthError> {
        overview.rights(self.api.caller())?.range(KeyAccess::Read, range)
    }

    pub(super) fn create_if_permitted(&mut self, request: pb::WatchCreateRequest) {
        if self.cancel_revoked().is_ok()
            && self.may_read(&self.api.handle().overview(), &watched_range(&request)).is_ok()
        {
            self.create(request);
        } else {
            self.permissions.unconfirmed = Some(Box::new(request));
        }
    }

    /// Checks a denied request against the latest state, because this member may not have applied a recent grant.
    pub(super) async fn confirm_denial(&mut self) -> Result<(), Status> {
        let Some(request) = self.permissions.unconfirmed.take() else { return Ok(()) };
        let overview = self.api.latest_overview().await?;
        self.cancel_revoked()?;
        match self.may_read(&overview, &watched_range(&request)) {
            Ok(()) => self.create(*request),
            Err(denied) => {
                self.api.requester.record_watcher(&watched_range(&request), Err(&status::of_auth(denied)));
                self.refuse(&self.refusal_reason(denied));
            }
        }
        Ok(())
    }

    /// Returns the cancel reason for a watcher that was not created. It advises a JSON caller that has only a
    /// certificate to log in. etcd refuses such a caller earlier, so no client of etcd expects the plain text.
    fn refusal_reason(&self, denied: AuthError) -> String {
        let mut has_unused_certificate = false;
        self.api
            .note(|record| has_unused_certificate = record.protocol != "grpc" && record.origin.certificate.is_some());
        let reason = cancel_reason(denied);
        if denied == AuthError::UserEmpty && has_unused_certificate { format!("{reason}: {LOG_IN}") } else { reason }
    }

    /// Cancels the watchers whose permission was revoked. This must run before events are sent. Each new state becomes
    /// visible before its events do, so this check sees a revocation before any later event is delivered.
    ///
    /// Fails if the user of the connection's certificate was deleted. The client then resumes its watchers on a new
    /// connection, with the certificate that it has by then.
    pub(super) fn cancel_revoked(&mut self) -> Result<(), Status> {
        let overview = self.api.handle().overview();
        let store = overview.catalog().auth();
        let revision = store.is_enabled().then(|| store.revision());
        if self.permissions.checked_at == revision {
            return Ok(());
        }
        let is_deleted = matches!(self.api.caller(), Caller::Certificate { user } if store.user(user).is_none());
        if is_deleted && store.is_enabled() && !self.watchers.is_empty() {
            return Err(status::deleted_login());
        }
        self.permissions.checked_at = revision;
        let denials = self
            .watchers
            .iter()
            .filter_map(|(key, watcher)| Some((*key, watcher.id, self.may_read(&overview, &watcher.range).err()?)));
        for (key, id, denied) in denials.collect::<Vec<_>>() {
            self.api.requester.record_watcher(&self.watchers[&key].range, Err(&status::of_auth(denied)));
            self.forget(key);
            let response = pb::WatchResponse {
                canceled: true,
                cancel_reason: cancel_reason(denied),
                ..self.response(id, overview.revision())
            };
            self.write(&response, Part::default());
        }
        Ok(())
    }
}
