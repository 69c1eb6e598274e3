//! Lists what a cluster or a backup holds, in a form that can be compared between releases.

use std::path::{Path, PathBuf};

use anyhow::Result;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::mvccpb::KeyValue;
use tonic::transport::Channel;

use super::cluster::{MixedCluster, node};
use super::users;

/// Selects the port range of the temporary clusters that are started only to list a backup's contents.
const SCRATCH_SLOT: u16 = 3;

pub async fn all_keys(channel: &Channel, revision: i64) -> Result<Vec<KeyValue>, tonic::Status> {
    // A linearizable range read would block on keys locked by in-doubt transactions. Instead, make the member catch up
    // with a linearizable read of another key, and then read its local state.
    KvClient::new(channel.clone()).range(pb::RangeRequest { key: "\0".into(), ..Default::default() }).await?;
    local_keys(channel, revision).await
}

/// Reads all keys from the member's own state. Replicas and demoted clusters serve this read too.
pub async fn local_keys(channel: &Channel, revision: i64) -> Result<Vec<KeyValue>, tonic::Status> {
    let (key, range_end) = ("\0".into(), "\0".into());
    let range = pb::RangeRequest { key, range_end, revision, serializable: true, ..Default::default() };
    Ok(KvClient::new(channel.clone()).range(range).await?.into_inner().kvs)
}

pub fn describe(kv: &KeyValue) -> String {
    format!("{}={} lease={:x}", kv.key.escape_ascii(), kv.value.escape_ascii(), kv.lease)
}

/// Lists the data that every restore preserves: keys, values and leases, and users and roles if authentication is
/// enabled.
pub async fn of_cluster(cluster: &MixedCluster) -> Result<Vec<String>> {
    let root = cluster.connect_as_root(0).await?;
    let mut lines: Vec<String> = all_keys(&root, 0).await?.iter().map(describe).collect();
    if cluster.status(0).await?.auth_enabled {
        lines.extend(users::describe(&root).await?);
    }
    Ok(lines)
}

/// Restores a backup into a running cluster with `quorate-backup restore`, and returns the contents.
pub async fn after_restore(programs: &Path, file: &Path, dir: PathBuf) -> Result<Vec<String>> {
    let cluster = MixedCluster::launch(dir, SCRATCH_SLOT, &[&node(programs, &[])]).await?;
    cluster.backup(programs, &["restore"], file).await?;
    list_and_end(cluster).await
}

/// Starts a member with `--restore-from`, and returns the contents.
pub async fn after_start_from(programs: &Path, file: &Path, dir: PathBuf) -> Result<Vec<String>> {
    let program = node(programs, &[&restore_flag(file)]);
    list_and_end(MixedCluster::launch(dir, SCRATCH_SLOT, &[&program]).await?).await
}

pub fn restore_flag(file: &Path) -> String {
    format!("--restore-from={}", file.display())
}

async fn list_and_end(mut cluster: MixedCluster) -> Result<Vec<String>> {
    let contents = of_cluster(&cluster).await;
    cluster.members.end().await;
    contents
}
