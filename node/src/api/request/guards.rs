//! Parses two headers of a write: the fences, which name the locks that must be held, and the request ID. The state
//! machine checks both; see `quorate_state::guard`.

use quorate_member::{fence_text, parse_fences, parse_request_id};
use quorate_state::{ClusterVersion, Command, Fence, Guard};
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

use crate::api::request::details::ErrorDetails;
use crate::api::request::headers::{self, FENCE, REQUEST_ID};
use crate::api::request::{reads, status};
use crate::engine::handle::Handle;

/// The maximum size of the fence header in the response that grants a lock. gRPC libraries reject a whole response if
/// its headers exceed a few kilobytes. If a long lock name makes the fence exceed this size, the client must build the
/// fence itself.
const FENCE_BYTES_MAX: usize = 4 << 10;

/// Returns the conditions that the fence and request ID headers put on a write, if there are any.
pub(crate) async fn guard(handle: &Handle, metadata: &MetadataMap) -> Result<Option<Guard>, Status> {
    // Validate the session token, but do not wait for the state that it names. A write always sees that state, provided
    // that the token is valid for this cluster and its current incarnation.
    reads::confirm_seen(handle, metadata).await?;
    let own = handle.incarnation();
    let fences = headers::text(metadata, FENCE)?.map_or(Ok(Vec::new()), |text| parse_fences(text, own));
    let request = headers::text(metadata, REQUEST_ID)?.map(parse_request_id).transpose();
    let guard = Guard {
        fences: fences.map_err(|why| status::invalid_header("fence", &why))?,
        request: request.map_err(|why| status::invalid_header(REQUEST_ID, &why))?,
    };
    if guard.fences.len() > 1 && handle.overview().cluster_version() < ClusterVersion::V0_8 {
        // Box this future, so that the future of an ordinary request stays small.
        Box::pin(require_several_fences(handle)).await?;
    }
    Ok(Some(guard).filter(|guard| *guard != Guard::default()))
}

/// Fails unless all members can apply a write with several fences. It checks the latest state, because this member may
/// not have applied the new cluster version yet.
async fn require_several_fences(handle: &Handle) -> Result<(), Status> {
    let agreed = handle.linearizable_overview().await.map_err(status::of_call)?.cluster_version();
    let needed = ClusterVersion::V0_8;
    if agreed >= needed {
        return Ok(());
    }
    let message = format!(
        "{FENCE}: a write under nested locks needs cluster version {needed}, and the cluster has {agreed}: upgrade all \
         members and remove any limit on the cluster version, or write under one lock"
    );
    Err(Status::failed_precondition(message).not_applied("UNSUPPORTED"))
}

/// Wraps the write in a command that checks its fence and request ID, if it has either.
pub(crate) fn guarded(write: Command, guard: Option<Guard>) -> Command {
    match guard {
        Some(guard) => Command::Guarded { guard, write: Box::new(write) },
        None => write,
    }
}

/// Adds the fence header to the response that grants a lock. The client sends the fence with its writes, so that they
/// succeed only while it holds the lock.
pub(crate) fn with_fence<T>(handle: &Handle, answer: T, fence: &Fence) -> Response<T> {
    let mut response = Response::new(answer);
    let text = fence_text(fence, handle.incarnation());
    if text.len() <= FENCE_BYTES_MAX
        && let Ok(value) = text.parse()
    {
        response.metadata_mut().insert(FENCE, value);
    }
    response
}
