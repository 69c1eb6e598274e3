//! Helpers for the owners of leases, which members enforce from cluster version 0.6. Authentication must be enabled.

use anyhow::{Result, ensure};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::{kv_client::KvClient, lease_client::LeaseClient};
use tonic::Code;
use tonic::transport::Channel;

use super::patterns::{put, revision, with_headers};
use super::users;

/// Opens a session through the admin port, where it gets no owner, and lets `owner` claim it. Earlier cluster versions
/// record an owner only with the first request of a session.
pub async fn claim_session(admin: &Channel, client: &Channel, lease: i64, owner: &str) -> Result<()> {
    LeaseClient::new(admin.clone()).lease_grant(pb::LeaseGrantRequest { id: lease, ttl: 86_400 }).await?;
    let first = with_headers(put("unowned", owner), &[("quorate-request-id", &format!("{lease:x}.1"))])?;
    KvClient::new(admin.clone()).put(first).await?;
    put_as_owner(client, lease, owner).await.map(drop)
}

/// Sends or retries the request that claims the session, and returns its revision.
pub async fn put_as_owner(client: &Channel, lease: i64, owner: &str) -> Result<i64> {
    let (token, id) = (users::login(client, owner).await?, format!("{lease:x}.2"));
    let headers = [("token", token.as_str()), ("quorate-request-id", &id)];
    let request = with_headers(put(&format!("{owner}/owned"), owner), &headers)?;
    Ok(revision(&KvClient::new(client.clone()).put(request).await?))
}

/// Checks that `user` cannot revoke a lease. The lease must have no keys, so that only its owner protects it.
pub async fn expect_protected_from(client: &Channel, lease: i64, user: &str) -> Result<()> {
    let request = with_headers(pb::LeaseRevokeRequest { id: lease }, &[("token", &users::login(client, user).await?)])?;
    let result = LeaseClient::new(client.clone()).lease_revoke(request).await;
    ensure!(
        result.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied),
        "{user} should be denied the revocation of lease {lease:x}: {result:?}"
    );
    Ok(())
}
