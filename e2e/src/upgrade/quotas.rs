//! Checks quotas across releases.

use anyhow::{Result, ensure};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::quorate::v1::quotas_client::QuotasClient;
use quorate_proto::quorate::v1::{ListQuotasRequest, Quota, QuotaAmount, SetQuotaRequest};
use tonic::Status;
use tonic::transport::Channel;

use super::cluster::MixedCluster;
use super::eventually;

const PREFIX: &str = "limited/";
const LIMIT_BYTES: usize = 1_000;

/// Returns the `quorate-reason` header of a failed request, or `None` if the request succeeded. Returns an empty string
/// if the failure has no such header, as with a timeout.
fn reason(result: &Result<(), Status>) -> Option<&str> {
    let status = result.as_ref().err()?;
    Some(status.metadata().get("quorate-reason").and_then(|reason| reason.to_str().ok()).unwrap_or_default())
}

async fn set_quota(cluster: &MixedCluster, at: usize) -> Result<Result<(), Status>> {
    let limits = vec![QuotaAmount { resource: "bytes".into(), amount: LIMIT_BYTES as u64 }];
    let quota = Some(Quota { name: "limited".into(), prefixes: vec![PREFIX.into()], limits, ..Quota::default() });
    Ok(QuotasClient::new(cluster.connect(at).await?).set(SetQuotaRequest { quota }).await.map(drop))
}

/// Waits until a put that exceeds the quota fails on every member.
async fn expect_large_puts_to_fail(cluster: &MixedCluster) -> Result<()> {
    let (key, value) = (format!("{PREFIX}large").into(), vec![0; LIMIT_BYTES].into());
    let request = PutRequest { key, value, ..PutRequest::default() };
    for at in 0..cluster.members.list.len() {
        eventually(&format!("a put through m{at} to exceed the quota"), async || {
            let result = KvClient::new(cluster.connect(at).await?).put(request.clone()).await.map(drop);
            ensure!(reason(&result) == Some("QUOTA_EXCEEDED"), "{result:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Checks that every member enforces a quota.
pub async fn expect_enforced(cluster: &MixedCluster) -> Result<String> {
    eventually("the quota to be set", async || Ok(set_quota(cluster, 0).await??)).await?;
    expect_large_puts_to_fail(cluster).await?;
    Ok(String::new())
}

/// Limits the user `name` and the keys below `name/`.
pub async fn set(channel: &Channel, name: &str) -> Result<()> {
    let limits = [("bytes", 1 << 20), ("leases", 10), ("writes-per-second", 10_000)];
    let limits = limits.map(|(resource, amount)| QuotaAmount { resource: resource.into(), amount }).into();
    let (users, prefixes) = (vec![name.to_owned().into()], vec![format!("{name}/").into()]);
    let quota = Some(Quota { name: name.into(), users, prefixes, limits, report_only: false });
    Ok(QuotasClient::new(channel.clone()).set(SetQuotaRequest { quota }).await.map(drop)?)
}

/// Lists each quota with its limits and its usage.
pub async fn describe(channel: &Channel) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for status in QuotasClient::new(channel.clone()).list(ListQuotasRequest::default()).await?.into_inner().quotas {
        let Quota { name, users, prefixes, limits, report_only } = status.quota.unwrap_or_default();
        lines.push(format!("quota {name} users={users:?} prefixes={prefixes:?} report-only={report_only}"));
        for (label, amounts) in [("limit", limits), ("used", status.used)] {
            lines.extend(amounts.iter().map(|of| format!("quota {name} {label} {}={}", of.resource, of.amount)));
        }
    }
    Ok(lines)
}
