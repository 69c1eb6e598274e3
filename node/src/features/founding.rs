//! Assigns the cluster's [founding ID](quorate_state::Catalog::founding_id).

use quorate_state::{Command, Feature, RestoreCommand};

use crate::engine::handle::Handle;

/// Proposes a founding ID if the cluster can have one and has none. Several members may do so at once, and the first proposal wins.
pub(crate) async fn assign_if_missing(handle: &Handle) {
    let overview = handle.overview();
    let is_possible = overview.require(Feature::FoundingIds).is_ok() && overview.catalog().site().is_primary();
    if is_possible
        && overview.catalog().founding_id().is_none()
        && let Ok(founding_id) = crate::random()
        && let Err(error) = handle.propose(&Command::Restore(RestoreCommand::SetFoundingId { founding_id })).await
    {
        tracing::debug!("cannot assign the founding ID yet: {error}");
    }
}
