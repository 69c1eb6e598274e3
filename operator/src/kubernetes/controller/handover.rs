//! Detects the moment at which a replica can be promoted.
//!
//! Between the demotion of the source and the promotion of the replica, neither cluster accepts writes. No Kubernetes
//! object changes when the demotion reaches the replica, so the operator polls the replica's leader. That is much
//! cheaper than running reconciliation passes at the same rate.

use std::time::Duration;

use quorate_proto::quorate::v1::ReplicaStatusRequest;
use quorate_proto::quorate::v1::replica_client::ReplicaClient;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::members::MemberClients;
use crate::reconcile::PassResult;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the connection to the member that must be polled for the source's demotion after this pass. Returns `None`
/// if no polling is needed.
pub(super) fn channel_to_poll(members: &MemberClients, pass: &PassResult) -> Option<Channel> {
    let url = pass.seen.admin_url_of(pass.plan.report.awaits_handover_at?)?;
    members.channel(url, pass.seen.admin_tls.get(url)).ok()
}

/// Waits until the replica has applied a demotion of its source that names this replica as the successor. Errors are
/// ignored, because reconciliation passes report them.
pub(super) async fn arrival(channel: Channel) {
    let mut client = ReplicaClient::new(channel);
    loop {
        sleep(POLL_INTERVAL).await;
        if let Ok(Ok(response)) = timeout(CALL_TIMEOUT, client.status(ReplicaStatusRequest::default())).await
            && let Some(status) = response.into_inner().status
            && status.successor != 0
            && status.successor == status.replica_id
        {
            return;
        }
    }
}
