//! Helpers for the records of cluster version 0.5: the founding ID, and the administrator that a write names.

use anyhow::{Context, Result, ensure};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::quorate::v1::ChangesRequest;
use quorate_proto::quorate::v1::history_client::HistoryClient;
use tonic::transport::Channel;

use super::patterns::{put, with_headers};

const ADMINISTRATOR: &str = "an-administrator";

/// Returns the first field of a session token, which is the founding ID once the cluster has one.
pub async fn founding_id(root: &Channel) -> Result<String> {
    let response = KvClient::new(root.clone()).range(RangeRequest { key: "any".into(), ..Default::default() }).await?;
    let token = response.metadata().get("quorate-session").context("the response has no session token")?.to_str()?;
    let id = token.split('.').next().unwrap_or_default().to_owned();
    let cluster_id = response.get_ref().header.as_ref().map_or(0, |header| header.cluster_id);
    ensure!(u64::from_str_radix(&id, 16)? != cluster_id, "the cluster has no founding ID yet");
    Ok(id)
}

/// Writes a key through the admin port in the name of an administrator. Authentication must be enabled.
pub async fn put_as_administrator(admin: &Channel, key: &str) -> Result<()> {
    let request = with_headers(put(key, "value"), &[("x-quorate-actor", ADMINISTRATOR)])?;
    Ok(KvClient::new(admin.clone()).put(request).await.map(drop)?)
}

/// Checks that a member's history attributes the last change of a key to that administrator.
pub async fn expect_administrator(root: &Channel, key: &str) -> Result<()> {
    let request = ChangesRequest { key: key.to_owned().into(), start_revision: 1, ..Default::default() };
    let changes = HistoryClient::new(root.clone()).changes(request).await?.into_inner().revisions;
    let last = changes.last().with_context(|| format!("the history has no change of {key}"))?;
    ensure!(
        last.user == format!("{ADMINISTRATOR} (admin port)"),
        "the history does not name {ADMINISTRATOR}: {last:?}"
    );
    Ok(())
}
