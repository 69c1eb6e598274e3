//! Obtains a state that is recent enough for a permission check.

use std::sync::Arc;

use quorate_state::Overview;
use quorate_state::request::access::Freshness;
use tonic::Status;

use crate::api::request::status;
use crate::auth::Authenticator;
use crate::engine::handle::{CallError, Handle};

/// Returns a state that is at most a few seconds old if there is a quorum, and otherwise this member's local state.
pub(crate) async fn recent_overview(handle: &Handle) -> Arc<Overview> {
    overview_after(handle, handle.current_overview()).await
}

pub(crate) async fn overview_with(handle: &Handle, freshness: Freshness) -> Result<Arc<Overview>, Status> {
    match freshness {
        Freshness::Local => Ok(handle.overview()),
        Freshness::Recent => handle.current_overview().await.map_err(status::of_call),
        Freshness::Latest => handle.linearizable_overview().await.map_err(status::of_call),
        Freshness::RecentOrLocal => Ok(recent_overview(handle).await),
        Freshness::LatestOrLocal => Ok(overview_after(handle, handle.linearizable_overview()).await),
    }
}

async fn overview_after(
    handle: &Handle,
    read: impl Future<Output = Result<Arc<Overview>, CallError>>,
) -> Arc<Overview> {
    if handle.status().raft.leader.is_some() {
        let _ = tokio::time::timeout(handle.probe_every(), read).await;
    }
    handle.overview()
}

/// Whether this member's users and roles may be outdated. That is the case after a restart, until the member has
/// applied the last restore or change to users or roles that its log contains.
pub(crate) fn has_outdated_users(handle: &Handle, authenticator: &Authenticator) -> bool {
    handle.read_needed_after_start().is_some() && handle.overview().applied_index() < authenticator.last_logged_change()
}
