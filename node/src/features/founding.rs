//! Assigns the cluster's [founding ID](quorate_state::Catalog::founding_id).

use quorate_state::{Command, RestoreCommand};

use crate::engine::handle::Handle;

/// Whether the cluster can have a founding ID and has none.
pub(crate) fn is_missing(handle: &Handle) -> bool {
    let overview = handle.overview();
    overview.catalog().site().is_primary() && overview.catalog().founding_id().is_none()
}

/// Proposes a founding ID if it is missing. Several members may do so at once, and the first proposal wins.
pub(crate) async fn assign_if_missing(handle: &Handle) {
    if is_missing(handle)
        && let Ok(founding_id) = crate::random()
        && let Err(error) = handle.propose(&Command::Restore(RestoreCommand::SetFoundingId { founding_id })).await
    {
        tracing::debug!("cannot assign the founding ID yet: {error}");
    }
}
