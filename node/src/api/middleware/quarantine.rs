//! Prevents a member from serving data after the consistency check has found that its data differs from that of the majority.

use std::sync::Arc;

use futures::StreamExt;
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use tonic::Status;
use tonic::body::Body;

use super::leader_loss::WATCH;
use crate::api::request::details::ErrorDetails;
use crate::engine::handle::Shared;

pub(crate) const REASON: &str = "etcdserver: this member has a CORRUPT alarm, because its data differs from the majority's: use another member, and replace this one";

/// The methods that a quarantined member still serves, so that an administrator can inspect and replace it.
const STILL_SERVED: [&str; 10] = [
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/MoveLeader",
    "/etcdserverpb.Maintenance/Status",
    "/grpc.",
    "/quorate.admin.",
    "/quorate.v1.Diagnostics/Diagnose",
    "/quorate.v1.Usage/Top",
];
/// Streaming methods that send data indefinitely.
const ENDLESS: [&str; 3] = [WATCH, "/v3electionpb.Election/Observe", "/quorate.v1.Transactions/Watch"];

pub(crate) fn applies(shared: &Shared) -> bool {
    shared.state.overview().catalog().is_quarantined(shared.identity.member_id.0)
}

/// Returns the error for a call to a quarantined member. The code is `UNAVAILABLE`, so that clients try another member.
pub(super) fn refusal(shared: &Shared, path: &str) -> Option<Status> {
    (applies(shared) && !STILL_SERVED.iter().any(|served| path.starts_with(served)))
        .then(|| Status::unavailable(REASON).not_applied("NOT_SERVING"))
}

/// Ends an open stream instead of sending more data once the member is quarantined.
pub(super) fn guard_stream(shared: Arc<Shared>, path: &str, response: Response<Body>) -> Response<Body> {
    if !ENDLESS.contains(&path) || response.headers().contains_key(Status::GRPC_STATUS) {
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
