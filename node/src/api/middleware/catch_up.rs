//! Delays calls until a member that has just started has caught up, so that it never serves an older state than it
//! served before.

use http::HeaderMap;
use quorate_member::ReadLevel;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::api::ForLearner;
use crate::api::request::admit;
use crate::api::request::details::ErrorDetails;
use crate::api::request::status;
use crate::api::rpcs::{Rpc, ServedWhen, WithoutLeader};
use crate::engine::handle::{CallError, Handle};
use crate::system::clock;

/// Returns the read that must complete before a call is served.
pub(super) fn needed_read(handle: &Handle, rpc: &Rpc) -> Option<ReadLevel> {
    handle.read_needed_after_start().filter(|_| match rpc.served {
        ServedWhen::Current | ServedWhen::Diverged => true,
        ServedWhen::Unopposed => clock::now().0 < handle.shared.objections_until_us,
        ServedWhen::Early | ServedWhen::Always | ServedWhen::Diagnosis => false,
    })
}

/// Completes the read, or returns the error for the call.
pub(super) async fn complete(handle: &Handle, read: ReadLevel, rpc: &Rpc, headers: HeaderMap) -> Result<(), Status> {
    let metadata = MetadataMap::from_headers(headers);
    // Some calls are served before the activation, so leave that check to the handler.
    if handle.status().is_activated {
        admit(handle, &metadata, ForLearner::Allowed)?;
    }
    let Err(error) = handle.overview_at(read).await else { return Ok(()) };
    admit(handle, &metadata, ForLearner::Allowed)?;
    // etcd's client gives up a watch after the error "no leader". The gate sends that error only if the watch requires
    // a leader.
    if error == CallError::NoLeader && rpc.without_leader != WithoutLeader::Watch {
        return Err(status::no_leader());
    }
    let why = "etcdserver: this member has not caught up with a leader since it started, so its state may be outdated: use another \
               member, or try again when a majority of the members is running";
    Err(Status::unavailable(why).not_applied("NOT_SERVING"))
}
