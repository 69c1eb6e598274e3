//! Permission checks for the caller of a request.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_state::auth::Rights;
use quorate_state::request::access::{self, Freshness, WriteAdmission};
use quorate_state::{Applied, AuthError, Command, Overview, View};
use tonic::Status;

use crate::api::Api;
use crate::api::request::status;
use crate::engine::handle::CallError;

impl Api {
    pub(crate) async fn latest_overview(&self) -> Result<Arc<Overview>, Status> {
        self.handle().linearizable_overview().await.map_err(status::of_call)
    }

    /// Returns a state that is at most a few seconds old if there is a quorum, and otherwise this member's local state.
    pub(crate) async fn recent_overview(&self) -> Arc<Overview> {
        self.overview_after(self.handle().current_overview()).await
    }

    /// Whether this member's users and roles may be outdated. That is the case after a restart, until the member has applied the last
    /// restore or change to users or roles that its log contains.
    pub(crate) fn has_outdated_users(&self) -> bool {
        self.handle().shared.current_at_us.load(Ordering::Acquire) == 0
            && self.handle().overview().applied_index() < self.options().authenticator.last_logged_change()
    }

    pub(crate) async fn overview_with(&self, freshness: Freshness) -> Result<Arc<Overview>, Status> {
        match freshness {
            Freshness::Local => Ok(self.handle().overview()),
            Freshness::Recent => self.current_overview().await,
            Freshness::Latest => self.latest_overview().await,
            Freshness::RecentOrLocal => Ok(self.recent_overview().await),
            Freshness::LatestOrLocal => Ok(self.overview_after(self.handle().linearizable_overview()).await),
        }
    }

    async fn overview_after(&self, read: impl Future<Output = Result<Arc<Overview>, CallError>>) -> Arc<Overview> {
        if self.handle().status().raft.leader.is_some() {
            let _ = tokio::time::timeout(self.handle().probe_every(), read).await;
        }
        self.handle().overview()
    }

    /// Checks the caller's rights in `view`. If they are denied, the check is repeated on the latest state, because `view` may lack a
    /// recent grant.
    pub(crate) async fn authorize<S>(
        &self,
        view: &View<S>,
        check: impl Fn(Rights<'_>) -> Result<(), AuthError>,
    ) -> Result<(), Status> {
        if view.rights(self.caller()).and_then(&check).is_ok() {
            return Ok(());
        }
        // Box this future, so that the future of a permitted request stays small.
        Box::pin(self.latest_overview()).await?.rights(self.caller()).and_then(check).map_err(status::of_auth)
    }

    pub(crate) async fn require_root(&self) -> Result<(), Status> {
        self.authorize(&*self.latest_overview().await?, |rights| rights.root()).await
    }

    /// Returns the command wrapped with the caller's identity, or `None` if the command can be proposed as it is. Fails if the command
    /// would be denied, so that it never reaches the log.
    pub(crate) async fn with_caller(&self, command: &Command) -> Result<Option<Command>, Status> {
        let (mut state, mut is_latest) = (self.handle().overview(), false);
        loop {
            match access::admit_write(command, self.caller(), &state, is_latest) {
                WriteAdmission::Propose => return Ok(None),
                WriteAdmission::ProposeAs(command) => return Ok(Some(*command)),
                WriteAdmission::Refresh => (state, is_latest) = (Box::pin(self.latest_overview()).await?, true),
                WriteAdmission::Deny(denied) => return Err(status::of_auth(denied)),
            }
        }
    }

    /// Whether a command was rejected only because this member proposed it before learning that authentication is enabled. See
    /// [`access::lacked_caller`].
    pub(crate) fn lacked_caller(&self, proposed: &Command, applied: &Applied) -> bool {
        applied.outcome.is_err()
            && access::lacked_caller(proposed, &applied.outcome, self.caller(), &self.handle().overview())
    }
}
