//! Delays calls until a member that has just started has caught up, so that it never serves an older state than it served before.

use http::HeaderMap;
use quorate_member::ReadLevel;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::leader_loss::WATCH;
use crate::api::ForLearner;
use crate::api::request::admit;
use crate::api::request::details::ErrorDetails;
use crate::api::request::status;
use crate::engine::handle::{CallError, Handle};
use crate::system::clock;

const REGISTERS: &str = "/quorate.v1.Register/";

/// The methods that are served at once, because they diagnose or repair a cluster without a quorum, or do not use the log.
const SERVED_AT_ONCE: [&str; 12] = [
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/Defragment",
    "/etcdserverpb.Maintenance/MoveLeader",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.Maintenance/Status",
    "/grpc.",
    "/quorate.admin.",
    "/quorate.v1.Diagnostics/Diagnose",
    REGISTERS,
    "/quorate.v1.Usage/Top",
];

/// Returns the read that must complete before a call to `path` is served.
pub(super) fn needed_read(handle: &Handle, path: &str) -> Option<ReadLevel> {
    // The only voter is a quorum for its registers even without a leader, so they must wait for objections too.
    let is_unchecked = || path.starts_with(REGISTERS) && clock::now().0 < handle.shared.objections_until_us;
    handle
        .read_needed_after_start()
        .filter(|_| is_unchecked() || !SERVED_AT_ONCE.iter().any(|served| path.starts_with(served)))
}

/// Completes the read, or returns the error for a call to `path`.
pub(super) async fn complete(handle: &Handle, read: ReadLevel, path: &str, headers: HeaderMap) -> Result<(), Status> {
    let metadata = MetadataMap::from_headers(headers);
    // Some calls are served before the activation, so leave that check to the handler.
    if handle.status().is_activated {
        admit(handle, &metadata, ForLearner::Allowed)?;
    }
    let Err(error) = handle.overview_at(read).await else { return Ok(()) };
    admit(handle, &metadata, ForLearner::Allowed)?;
    // etcd's client gives up a watch after the error "no leader". The gate sends that error only if the watch requires a leader.
    if error == CallError::NoLeader && path != WATCH {
        return Err(status::no_leader());
    }
    let why = "etcdserver: this member has not caught up with a leader since it started, so its state may be outdated: use another \
               member, or try again when a majority of the members is running";
    Err(Status::unavailable(why).not_applied("NOT_SERVING"))
}
