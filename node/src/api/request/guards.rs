//! Parses the fence and the request ID of a write. The state machine checks both; see `quorate_state::guard`.

use quorate_member::{fence_text, parse_fence, parse_request_id};
use quorate_state::{Command, Feature, Fence, Guard, Overview};
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

use crate::api::Api;
use crate::api::request::headers::{self, FENCE, REQUEST_ID};
use crate::api::request::status;

/// The maximum size of a fence in a response. gRPC libraries reject a whole response if its headers exceed a few kilobytes. If the lock
/// name is longer, the client must build the fence itself.
const FENCE_BYTES_MAX: usize = 4 << 10;

impl Api {
    /// The conditions that the headers put on a write.
    pub(crate) fn guard(&self, metadata: &MetadataMap) -> Result<Option<Guard>, Status> {
        // The session token is only validated. A write always sees everything that the token covers, provided that the token is valid
        // for this cluster and its current incarnation.
        self.seen_by(metadata)?;
        let own = self.handle().incarnation();
        let fence = headers::text(metadata, FENCE)?.map(|text| parse_fence(text, own)).transpose();
        let request = headers::text(metadata, REQUEST_ID)?.map(parse_request_id).transpose();
        let guard = Guard {
            fence: fence.map_err(|why| status::of_carried("fence", &why))?,
            request: request.map_err(|why| status::of_carried(REQUEST_ID, &why))?,
        };
        Ok(Some(guard).filter(|guard| *guard != Guard::default()))
    }

    /// Wraps the write in its guard, if it has one.
    pub(crate) fn guarded(overview: &Overview, write: Command, guard: Option<Guard>) -> Result<Command, Status> {
        let Some(guard) = guard else { return Ok(write) };
        if overview.require(Feature::GuardedWrites).is_err() {
            let agreed = overview.cluster_version();
            return Err(status::not_all_members_can("a guarded write", Feature::GuardedWrites, agreed));
        }
        Ok(Command::Guarded { guard, write: Box::new(write) })
    }

    /// Adds the fence to the response that grants a lock.
    pub(crate) fn with_fence<T>(&self, answer: T, fence: &Fence) -> Response<T> {
        let mut response = Response::new(answer);
        let text = fence_text(fence, self.handle().incarnation());
        if text.len() <= FENCE_BYTES_MAX
            && let Ok(value) = text.parse()
        {
            response.metadata_mut().insert(FENCE, value);
        }
        response
    }
}
