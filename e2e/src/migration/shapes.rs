//! Migration scenarios with revisions whose events are far larger than their requests, or whose requests are near the
//! size limit.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use quorate_client::{Client, Consistency};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_testbed::{LOOPBACK, free_port};
use tokio::process::Command;
use tokio::time::sleep;

use super::MigrationArgs;
use super::rig::{HANG_LIMIT, LoggedProcess, MigrationRig, POLL, connect, transact};
use crate::poll;

/// The default of `--max-request-bytes` in both stores.
const REQUEST_BYTES: usize = 1_572_864;
const FOLLOW: [&str; 4] = ["replica", "follow", "--source-kind", "etcd"];

fn sized(key: impl Into<Bytes>, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; value_bytes].into(), ..PutRequest::default() }
}

fn put(key: impl Into<Bytes>, value_bytes: usize) -> Request {
    Request::RequestPut(sized(key, value_bytes))
}

fn touch(key: &'static str) -> Request {
    Request::RequestPut(PutRequest { ignore_value: true, ..sized(key, 0) })
}

fn delete(key: &'static str, range_end: &'static str) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false })
}

async fn write(client: &Client, operations: impl IntoIterator<Item = Request>) -> Result<()> {
    let success = operations.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    transact(client, TxnRequest { success, ..TxnRequest::default() }).await
}

/// Writes keys whose names have `megabytes` in total. The keys with even numbers get `lease`.
async fn fill_names(client: &Client, prefix: &str, megabytes: usize, lease: i64) -> Result<()> {
    for batch in 0..megabytes {
        let key = |n: i64| format!("{prefix}{batch:02}/{n:03}/{}", "k".repeat(8_192));
        let put = |n| Request::RequestPut(PutRequest { lease: if n % 2 == 0 { lease } else { 0 }, ..sized(key(n), 1) });
        write(client, (0..128).map(put)).await?;
    }
    Ok(())
}

/// Waits until `copy` has the revision of `source`. Fails at once if the process that copies has exited.
async fn caught_up(what: &str, copy: &Client, source: &Client, process: &mut LoggedProcess) -> Result<()> {
    let revision = async |client: &Client| {
        let request = RangeRequest { key: "-".into(), serializable: true, ..RangeRequest::default() };
        anyhow::Ok(
            client.with_consistency(Consistency::Eventual).range(request).await?.header.unwrap_or_default().revision,
        )
    };
    let wanted = revision(source).await?;
    let probe = async || {
        ensure!(!process.is_running() || revision(copy).await? >= wanted, "{}", process.output());
        Ok(())
    };
    poll::until(what, HANG_LIMIT, POLL, probe).await?;
    ensure!(process.is_running(), "{what} was not copied:\n{}", process.output());
    Ok(())
}

/// A follower must copy revisions of etcd that exceed Quorate's request limit, and one that exceeds a log entry.
pub async fn there(args: &MigrationArgs) -> Result<String> {
    let rig = MigrationRig::start(args, 1, 1).await?;
    let (etcd, quorate) = (&connect(rig.etcd_url()).await?, &connect(rig.quorate_url()).await?);
    fill_names(etcd, "/medium/", 3, 0).await?;
    fill_names(etcd, "/huge/", 17, 0).await?;
    write(etcd, [put("a", 1 << 20)]).await?;
    write(etcd, [put("b", 1 << 20)]).await?;
    let mut follower = rig.quoratectl(&FOLLOW)?;
    caught_up("the snapshot", quorate, etcd, &mut follower).await?;

    write(etcd, [delete("/medium/", "/medium0")]).await?;
    write(etcd, [touch("a"), touch("b")]).await?;
    caught_up("two large revisions", quorate, etcd, &mut follower).await?;
    ensure!(!follower.output().contains("new snapshot"), "a log entry was enough:\n{}", follower.output());
    write(etcd, [delete("/huge/", "/huge0")]).await?;
    write(etcd, [put("later", 1)]).await?;
    caught_up("a revision above the entry limit", quorate, etcd, &mut follower).await?;
    follower.prints("revision 26 of etcd").await?;
    // The follower reads etcd once more before it notices the move.
    rig.migrate(&["--drain-timeout", "30s"])?.exits_with(0, "Moved to Quorate").await.map(|_| String::new())
}

/// `migrate sync` must replay every shape of write with the default limits on both sides.
pub async fn back(args: &MigrationArgs) -> Result<String> {
    const LEASE: i64 = 7;
    let rig = MigrationRig::start(args, 1, 1).await?;
    let (etcd, quorate) = (&connect(rig.etcd_url()).await?, &connect(rig.quorate_url()).await?);
    LeaseClient::new(etcd.connection()).lease_grant(LeaseGrantRequest { id: LEASE, ttl: 3_600 }).await?;
    for prefix in ["/a/", "/c/"] {
        fill_names(etcd, prefix, 2, 0).await?;
    }
    fill_names(etcd, "/leased/", 4, LEASE).await?;
    write(etcd, [put("/b", 1), put("y", 1), put("z", 1)]).await?;
    let mut sync = rig.migrate(&["--sync"])?;
    sync.prints("Moved to Quorate").await?;

    let long = |prefix: &str| format!("{prefix}{}", "k".repeat(1_200_000));
    let many = |prefix: &'static str| (0..120).map(move |n| put(format!("{prefix}{n:03}"), 1));
    let shapes: [(&str, Vec<Vec<Request>>); 7] = [
        ("two ranges and a put", vec![vec![delete("/a/", "/a0"), put("/purged", 1), delete("/c/", "/c0")]]),
        ("unchanged values", vec![vec![put("p", 1 << 20)], vec![put("q", 1 << 20)], vec![touch("p"), touch("q")]]),
        ("long keys", vec![vec![put(long("/k/1"), 1)], vec![put(long("/k/2"), 1)], vec![delete("/k/", "/k0")]]),
        (
            "a range and a large put",
            vec![vec![put(long("/k/3"), 1)], vec![delete("/k/", "/k0"), put("/k0", 1_500_000)]],
        ),
        (
            "a full transaction",
            vec![(0..128).map(|n| put(format!("/full/{n:03}"), REQUEST_BYTES / 128 - 21)).collect()],
        ),
        ("a replaced key", vec![vec![delete("x", "\0"), put("xx", 1), put("y", 2)]]),
        ("many replaced keys", vec![many("x").collect(), [delete("x", "\0")].into_iter().chain(many("x")).collect()]),
    ];
    for (what, revisions) in shapes {
        for operations in revisions {
            write(quorate, operations).await?;
        }
        caught_up(what, etcd, quorate, &mut sync).await?;
    }
    KvClient::new(quorate.connection()).put(sized("n".repeat(100), REQUEST_BYTES - 130)).await?;
    caught_up("the largest value", etcd, quorate, &mut sync).await?;
    LeaseClient::new(quorate.connection()).lease_revoke(LeaseRevokeRequest { id: LEASE }).await?;
    caught_up("a lease with scattered keys", etcd, quorate, &mut sync).await?;
    rig.migrate(&["back"])?.exits_with(0, "Moved to etcd").await?;
    sync.exits_with(0, "etcd is the primary again").await.map(|_| String::new())
}

/// etcd's gRPC proxy confirms a watch without a cluster ID if it joins an existing watch. A second follower must accept
/// that.
pub async fn through_proxy(args: &MigrationArgs) -> Result<String> {
    let rig = MigrationRig::start(args, 1, 1).await?;
    let (etcd, quorate) = (&connect(rig.etcd_url()).await?, &connect(rig.quorate_url()).await?);
    let address = format!("{LOOPBACK}:{}", free_port());
    let mut proxy = Command::new(&args.etcd);
    proxy.args(["grpc-proxy", "start", "--endpoints", rig.etcd_url(), "--listen-addr", &address]);
    let _proxy = rig.spawn(proxy.current_dir(rig.quorate.dir()))?;
    let url = format!("http://{address}");
    poll::until("the proxy", HANG_LIMIT, POLL, async || Ok(connect(&url).await?.get("k").await.map(drop)?)).await?;
    let follow = [&FOLLOW[..], &["--source-endpoints", &url]].concat();
    let mut first = rig.quoratectl(&follow)?;
    first.prints("following the source").await?;
    write(etcd, [put("a", 1)]).await?;
    caught_up("the first write", quorate, etcd, &mut first).await?;
    let mut second = rig.quoratectl(&follow)?;
    second.prints("following the source").await?;
    // A follower reports an error only if it repeats, and reads its watch only after a write.
    for _ in 0..5 {
        write(etcd, [put("b", 1)]).await?;
        sleep(Duration::from_millis(500)).await;
        caught_up("a later write", quorate, etcd, &mut second).await?;
    }
    ensure!(!second.output().contains("now leads to"), "{}", second.output());
    Ok(String::new())
}
