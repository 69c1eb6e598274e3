//! Resets the TTLs of leases that expired while etcd was fenced.
//!
//! etcd cannot renew such a lease, and would revoke it as soon as the write fence is lifted. Deleting the lease's keys
//! would use up a revision number on etcd, so etcd's revisions would no longer match Quorate's. The remedy is a leader
//! change in etcd, which is the only way to reset every lease to its full TTL.

use std::time::Duration;

use anyhow::{Result, bail};
use quorate_client::ClientConfig;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{MemberListRequest, MoveLeaderRequest};

use crate::store::{ClusterConnection, call};

/// The timeout for a renewal. On a fenced etcd, the renewal of an expired lease never returns.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn revive_leases(etcd: &ClusterConnection, config: &ClientConfig) -> Result<()> {
    if lapsed_lease(etcd).await?.is_none() {
        return Ok(());
    }
    for url in config.urls()? {
        // Skip unreachable members, because an unreachable member is not the leader.
        if let Ok(member) = ClusterConnection::etcd(&ClientConfig { endpoints: vec![url], ..config.clone() }).await
            && member.cluster_id == etcd.cluster_id
            && resign(&member).await?
        {
            quorate_process::note("moved etcd's leadership to renew the leases that expired while etcd was fenced");
            break;
        }
    }
    let Some(id) = lapsed_lease(etcd).await? else { return Ok(()) };
    bail!(
        "lease {id:x} expired while etcd was fenced, and only a change of leader can revive it. List every member in --source-endpoints, \
         or restart etcd's leader and run this command again before the lease expires. etcd is still fenced"
    )
}

/// Returns a lease that has keys and can no longer be renewed.
async fn lapsed_lease(etcd: &ClusterConnection) -> Result<Option<i64>> {
    let leases = etcd.leases(etcd.lease_ids().await?.into_iter().collect()).await?;
    for (id, _) in leases.into_iter().filter(|(_, lease)| lease.ttl <= 0) {
        let has_keys = etcd.lease(id, true).await?.is_some_and(|lease| !lease.keys.is_empty());
        if has_keys && etcd.with_timeout(RENEWAL_TIMEOUT).renew(&[id]).await.is_err() {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

/// If this member is the leader and there is another voter, transfers the leadership and returns true.
async fn resign(member: &ClusterConnection) -> Result<bool> {
    let status = member.member_status().await?;
    if status.header.unwrap_or_default().member_id != status.leader {
        return Ok(false);
    }
    let members = member.check(call!(member, ClusterClient::member_list, MemberListRequest::default()))?.members;
    for other in members.iter().filter(|other| other.id != status.leader && !other.is_learner) {
        if call!(member, MaintenanceClient::move_leader, MoveLeaderRequest { target_id: other.id }).is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}
