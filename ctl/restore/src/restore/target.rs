//! Collects information about a restore target through older RPCs. This is needed for members of release 0.3, whose
//! `Stage` RPC does not return that information.

use anyhow::{Context, Result};
use quorate_client::Connection;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::quorate::v1::archive_client::ArchiveClient;
use quorate_proto::quorate::v1::{LogHistory, ReadLogRequest, RestoreTarget};
use tonic::Response;

use super::count_keys;
use super::retry::with_retries;

/// The revision of a store that has never been written to. It is also the auth revision of a cluster that has never had
/// a user or a role.
pub const FIRST_REVISION: i64 = 1;

/// Describes a target whose members run release 0.3. The result has no settings and no count of leased keys, because
/// such members do not report them to clients.
pub async fn describe_older_target(channel: &Connection) -> Result<RestoreTarget> {
    let counted = count_keys(channel).await?;
    let header = counted.header.unwrap_or_default();
    // Do not request the history ID of an empty cluster. The request assigns a dataset ID, and an empty cluster should
    // adopt the backup's dataset ID instead.
    let history = if header.revision > FIRST_REVISION { history(channel).await? } else { LogHistory::default() };
    let lease = LeaseClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let leases = with_retries(async || lease.clone().lease_leases(pb::LeaseLeasesRequest {}).await).await?.leases;
    let auth = AuthClient::new(channel.clone());
    let status = with_retries(async || auth.clone().auth_status(pb::AuthStatusRequest {}).await).await?;
    let mut target = RestoreTarget {
        cluster_id: header.cluster_id,
        incarnation: history.incarnation,
        dataset_id: history.dataset_id,
        revision: header.revision,
        keys: counted.count.unsigned_abs(),
        leases: leases.len().saturating_sub(1) as u64,
        auth_enabled: status.enabled,
        auth_in_use: status.auth_revision > FIRST_REVISION.unsigned_abs(),
        ..RestoreTarget::default()
    };
    if target.auth_in_use {
        let users = with_retries(async || auth.clone().user_list(pb::AuthUserListRequest {}).await).await?.users;
        let roles = with_retries(async || auth.clone().role_list(pb::AuthRoleListRequest {}).await).await?.roles;
        [target.users, target.roles] = [users, roles].map(|names| names.into_iter().map(Into::into).collect());
    }
    Ok(target)
}

async fn history(channel: &Connection) -> Result<LogHistory> {
    let read = async || {
        let mut stream = ArchiveClient::new(channel.clone()).read_log(ReadLogRequest::default()).await?.into_inner();
        stream.message().await.map(Response::new)
    };
    with_retries(read).await?.and_then(|first| first.history).context("the cluster did not report its history ID")
}
