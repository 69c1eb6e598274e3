//! Demotes a primary, and promotes its replica.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use quorate_client::Client;
use quorate_proto::quorate::v1::replica_demote_request::Successor;
use quorate_proto::quorate::v1::replica_promote_request::Proof;
use quorate_proto::quorate::v1::replica_status::Role;
use quorate_proto::quorate::v1::{ReplicaDemoteRequest, ReplicaPromoteRequest, ReplicaStatus};
use tokio::time::sleep;

use crate::service::{Refusal, ReplicaCall, replica_status};

/// The polling interval of a promotion. It is short because writes are paused while the promotion waits.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Demotes the primary. `status` is a status that the cluster reported earlier. The cluster refuses the call if it has
/// been demoted and made the primary again since that report.
pub async fn demote(
    primary: &Client,
    status: &ReplicaStatus,
    successor: u64,
    leave_registers: bool,
) -> quorate_client::Result<ReplicaStatus> {
    let (successor, primary_since) = (Some(Successor::ReplicaId(successor)), Some(status.primary_since));
    let request = ReplicaDemoteRequest { successor, leave_registers, primary_since };
    ReplicaCall::Demote(request).status_after(primary).await
}

/// Waits until the replica has every write of its demoted source, and then promotes the replica. This function never
/// falls back to a failover.
pub async fn promote(replica: &Client, token: Option<&str>, limit: Duration) -> Result<ReplicaStatus> {
    // Try an explicit token immediately, so that a wrong token fails fast. After that, poll the status instead of
    // retrying, which keeps refusals out of the log.
    let (started, mut untried) = (Instant::now(), token.map(str::trim));
    loop {
        let token = if let Some(token) = untried.take() {
            token.to_owned()
        } else {
            let status = replica_status(replica).await?;
            let arrived = if status.role() == Role::Primary { &status.promoted_with } else { &status.token };
            ensure!(
                status.role() == Role::Replica || (status.role() == Role::Primary && !arrived.is_empty()),
                "cluster {:x} is not a replica",
                status.cluster_id
            );
            token.filter(|_| !arrived.is_empty()).map_or_else(|| arrived.clone(), |token| token.trim().to_owned())
        };
        if !token.is_empty() {
            let request = ReplicaPromoteRequest { proof: Some(Proof::Token(token)), cutover: 0 };
            match ReplicaCall::Promote(request).status_after(replica).await {
                Err(error) if Refusal::of(&error) == Some(Refusal::Behind) => {}
                result => return Ok(result?),
            }
        }
        if started.elapsed() >= limit {
            bail!(
                "the replica did not receive the source's demotion within {limit:?}: check that the source is demoted and that a \
                 follower runs without --delay"
            );
        }
        sleep(RETRY_INTERVAL).await;
    }
}
