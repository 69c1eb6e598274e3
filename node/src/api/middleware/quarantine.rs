//! Prevents a member from serving data after the consistency check has found that its data differs from that of the
//! majority.

use std::sync::Arc;

use futures::StreamExt;
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use tonic::Status;
use tonic::body::Body;

use crate::api::request::details::ErrorDetails;
use crate::api::rpcs::{CallCost, Rpc, ServedWhen};
use crate::engine::handle::Shared;

pub(crate) const REASON: &str = "etcdserver: this member has a CORRUPT alarm, because its data differs from the majority's: use another member, and replace this one";

pub(crate) fn applies(shared: &Shared) -> bool {
    shared.state.overview().catalog().is_quarantined(shared.identity.member_id.0)
}

/// Returns the error for a call to a quarantined member. The code is `UNAVAILABLE`, so that clients try another member.
pub(super) fn refusal(shared: &Shared, rpc: &Rpc) -> Option<Status> {
    (applies(shared) && !matches!(rpc.served, ServedWhen::Diverged | ServedWhen::Always | ServedWhen::Diagnosis))
        .then(|| Status::unavailable(REASON).not_applied("NOT_SERVING"))
}

/// Ends an open stream instead of sending more data once the member is quarantined.
pub(super) fn guard_stream(shared: Arc<Shared>, rpc: &Rpc, response: Response<Body>) -> Response<Body> {
    if rpc.cost != CallCost::Feed || response.headers().contains_key(Status::GRPC_STATUS) {
        return response;
    }
    let check = move |frame| {
        if !applies(&shared) {
            return frame;
        }
        let mut trailers = HeaderMap::new();
        Status::unavailable(REASON).add_header(&mut trailers).map(|()| Frame::trailers(trailers))
    };
    response.map(|body| Body::new(StreamBody::new(BodyStream::new(body).map(check))))
}
