//! Restore and recovery with real processes.
#![allow(clippy::unwrap_used, reason = "a test may fail by panicking, in its helpers too")]

use std::collections::BTreeSet;
use std::fs;

use futures::StreamExt;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate::v1::register_client::RegisterClient;
use quorate_proto::quorate::v1::{ReadRegisterRequest, WriteRegisterRequest};
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::v3lockpb::lock_client::LockClient;
use tonic::Status;

use crate::backups::{backup, content, fill, in_directory, succeeds};
use crate::common::{Cluster, Member, put_request, until, with_headers};

const SMALL: &str = "--log-segment-bytes=1048576";
const FORCE: &str = "--force-new-cluster";
const LEASE: i64 = 9;

/// Puts a key with these headers, and returns the session token.
async fn put_with(member: &Member, key: &str, headers: &[(&'static str, &str)]) -> Result<String, Status> {
    let request = with_headers(put_request(key, ""), headers);
    Ok(member.kv().put(request).await?.metadata().get("quorate-session").unwrap().to_str().unwrap().to_owned())
}

async fn all_keys(member: &Member) -> Vec<KeyValue> {
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    until("a read succeeds", || async { member.kv().range(all.clone()).await.ok() }).await.into_inner().kvs
}

async fn register(member: &Member) -> bytes::Bytes {
    let read = || async {
        RegisterClient::new(member.client_channel()).read(ReadRegisterRequest { key: "r".into() }).await.ok()
    };
    until("the register is read", read).await.into_inner().value
}

/// The data of a cluster before a restore, and the tokens that it had issued to clients.
struct OldHistory {
    keys: Vec<KeyValue>,
    token: String,
    fence: String,
}

impl OldHistory {
    async fn write(member: &Member) -> OldHistory {
        member.put_surely("k1", "first").await;
        member.configure(&[("synchronous", "ALL")]).await.unwrap();
        let write = WriteRegisterRequest { key: "r".into(), value: "kept".into() };
        until("a register is written", || async {
            RegisterClient::new(member.client_channel()).write(write.clone()).await.ok()
        })
        .await;
        LeaseClient::new(member.client_channel())
            .lease_grant(pb::LeaseGrantRequest { id: LEASE, ttl: 900 })
            .await
            .unwrap();
        let lock = LockClient::new(member.client_channel())
            .lock(LockRequest { name: "l".into(), lease: LEASE })
            .await
            .unwrap();
        let fence = lock.metadata().get("quorate-fence").unwrap().to_str().unwrap().to_owned();
        let token = put_with(member, "k1", &[("quorate-fence", &fence), ("quorate-on-timeout", "rollback")]).await;
        OldHistory { keys: all_keys(member).await, token: token.unwrap(), fence }
    }

    /// Asserts that the member serves the restored data, and returns the cluster's new incarnation.
    async fn assert_restored(&self, member: &Member) -> u64 {
        assert_eq!(all_keys(member).await, self.keys);
        assert_eq!(register(member).await, "kept");
        for header in [("quorate-session", &*self.token), ("quorate-fence", &self.fence), ("quorate-request-id", "9.1")]
        {
            let refused = put_with(member, "stale", &[header]).await.unwrap_err();
            assert_eq!(refused.code(), tonic::Code::FailedPrecondition, "{header:?}: {refused}");
        }
        let relock =
            LockClient::new(member.client_channel()).lock(LockRequest { name: "l".into(), lease: LEASE }).await;
        assert!(relock.unwrap_err().message().contains("session is expired"));
        let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id: LEASE });
        let mut renewed =
            LeaseClient::new(member.client_channel()).lease_keep_alive(renewal).await.unwrap().into_inner();
        assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 0);
        let status = member.status().await.unwrap();
        assert_eq!(status.settings["synchronous"], "ALL");
        assert!(status.incarnation > 1 && status.revision > 1_000_000_000);
        status.incarnation
    }
}

fn restart_empty(cluster: &mut Cluster) {
    cluster.members[0].kill();
    fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster.run(0, "new");
}

async fn assert_exits_with(cluster: &mut Cluster, at: usize, message: &str) {
    let member = &mut cluster.members[at];
    assert_eq!(until("the member exits", || std::future::ready(member.ended())).await.code(), Some(1));
    assert!(cluster.log(at).contains(message), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `cargo xtask test slow`"]
async fn each_restore_of_the_same_file_begins_a_new_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let mut cluster = Cluster::start(1, &[SMALL, "--snapshot-count=3"]);
    let old = OldHistory::write(&cluster.members[0]).await;
    succeeds(&cluster, &[0], &["save", path]).await;
    let (mut incarnations, mut highest) = (BTreeSet::new(), 0);
    for is_online in [true, true, false, false] {
        cluster.flags.truncate(2);
        cluster.flags.extend((!is_online).then(|| format!("--restore-from={path}")));
        restart_empty(&mut cluster);
        cluster.leader().await;
        if is_online {
            succeeds(&cluster, &[0], &["restore", path]).await;
        }
        let incarnation = old.assert_restored(&cluster.members[0]).await;
        assert!(incarnations.insert(incarnation));
        let revision = cluster.members[0].put("k2", "later").await.unwrap();
        assert!(revision > std::mem::replace(&mut highest, revision));
        let token = put_with(&cluster.members[0], "k3", &[]).await.unwrap();
        cluster.members[0].kill();
        cluster.run(0, "new");
        assert_eq!(all_keys(&cluster.members[0]).await.len(), old.keys.len() + 2, "a restart does not restore again");
        put_with(&cluster.members[0], "k3", &[("quorate-session", &token)]).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_overwriting_restore_cancels_watches_and_also_applies_to_a_member_that_was_down() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let mut cluster = Cluster::start(3, &[SMALL, "--snapshot-catchup-entries=1"]);
    let leader = cluster.leader().await;
    let old = OldHistory::write(&cluster.members[leader]).await;
    succeeds(&cluster, &[leader], &["save", path]).await;
    cluster.members[leader].put_surely("k1", "mistake").await;
    let create = pb::WatchCreateRequest { key: "k1".into(), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(create).chain(tokio_stream::pending());
    let mut watch =
        WatchClient::new(cluster.members[leader].client_channel()).watch(requests).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    let down = (leader + 1) % 3;
    cluster.members[down].kill();
    succeeds(&cluster, &[leader], &["restore", path, "--overwrite"]).await;
    let ended = tokio::time::timeout(std::time::Duration::from_secs(60), watch.message()).await;
    assert!(ended.unwrap().unwrap().unwrap().compact_revision > 1_000_000_000);
    cluster.run(down, "new");
    assert_eq!(old.assert_restored(&cluster.members[down]).await, old.assert_restored(&cluster.members[leader]).await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `cargo xtask test slow`"]
async fn recovery_from_a_restarted_survivor_keeps_all_data_and_refuses_old_members() {
    let dir = tempfile::tempdir().unwrap();
    let (file, mut cluster) = (dir.path().join("backup"), Cluster::start(3, &[SMALL]));
    let last = (cluster.leader().await + 1) % 3;
    let old = OldHistory::write(&cluster.members[last]).await;
    let data_dir = cluster.data_dir(last);
    let (file, data_dir) = (file.to_str().unwrap(), data_dir.to_str().unwrap());
    let whole = content(&succeeds(&cluster, &[last], &["save", file]).await);
    let refused = backup(&cluster, &[last], &["inspect", data_dir]).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("its member is running"));

    cluster.members.iter_mut().for_each(|member| member.kill());
    cluster.run(last, "new");
    until("the survivor answers", || async {
        cluster.members[last].cluster().member_list(pb::MemberListRequest::default()).await.ok()
    })
    .await;
    assert_eq!(content(&succeeds(&cluster, &[last], &["save", file, "--consistency", "eventual"]).await), whole);
    cluster.members[last].kill();
    assert_eq!(content(&succeeds(&cluster, &[last], &["save", file, "--data-dir", data_dir]).await), whole);
    let copy = Cluster::start(1, &[SMALL, &format!("--restore-from={data_dir}")]);
    old.assert_restored(&copy.members[0]).await;

    cluster.flags.push(FORCE.to_owned());
    cluster.run(last, "new");
    old.assert_restored(&cluster.members[last]).await;
    cluster.flags.pop();
    let returning = (last + 1) % 3;
    cluster.run(returning, "new");
    until("the old member halts", || async { cluster.log(returning).find("recovered without this member") }).await;
    assert_eq!(cluster.members[last].status().await.unwrap().members.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_cluster_can_grow_and_ignores_a_leftover_force_new_cluster_flag() {
    let mut cluster = Cluster::start(1, &[SMALL, "--snapshot-count=2"]);
    let old = OldHistory::write(&cluster.members[0]).await;
    let new = cluster.add();
    let add = pb::MemberAddRequest { peer_ur_ls: vec![cluster.members[new].peer_url()], is_learner: true };
    until("a learner is added", || async { cluster.members[0].cluster().member_add(add.clone()).await.ok() }).await;
    cluster.members[0].kill();
    cluster.flags.push(FORCE.to_owned());
    cluster.run(0, "new");
    let incarnation = old.assert_restored(&cluster.members[0]).await;

    let add = pb::MemberAddRequest { is_learner: false, ..add };
    until("its address is free", || async { cluster.members[0].cluster().member_add(add.clone()).await.ok() }).await;
    cluster.flags.pop();
    cluster.run(new, "existing");
    until("the registers reach it", || async {
        cluster.members[new].status().await?.registers.filter(|held| held.count == 1)
    })
    .await;
    cluster.members[0].kill();
    cluster.flags.push(FORCE.to_owned());
    cluster.run(0, "new");
    assert_eq!(old.assert_restored(&cluster.members[new]).await, incarnation);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_keeps_a_pending_write_and_is_refused_while_a_quorum_is_alive() {
    let mut cluster = Cluster::start(3, &[SMALL]);
    let leader = cluster.leader().await;
    let down = (leader + 1) % 3;
    until("all have a write", || async {
        put_with(&cluster.members[leader], "k1", &[("quorate-ack", "ALL")]).await.ok()
    })
    .await;
    cluster.members[down].kill();
    cluster.flags.push(FORCE.to_owned());
    cluster.run(down, "new");
    assert_exits_with(&mut cluster, down, "still has a quorum").await;

    let headers = [("quorate-ack", "ALL"), ("quorate-on-timeout", "rollback"), ("quorate-ack-timeout", "50s")];
    let (member, key) = (&cluster.members[leader], "k".repeat(10_000));
    tokio::select! {
        decided = put_with(member, &key, &headers) => panic!("a member is down: {decided:?}"),
        _ = until("the write is pending", || async { member.status().await.filter(|s| s.db_size_bytes > 10_000) }) => {}
    }
    [leader, (leader + 2) % 3].into_iter().for_each(|at| cluster.members[at].kill());
    cluster.run(leader, "new");
    assert_eq!(all_keys(&cluster.members[leader]).await.len(), 2);
    assert!(cluster.log(leader).contains("1 write that was waiting for replicas"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_member_killed_during_recovery_completes_it_at_the_next_start() {
    let mut cluster = Cluster::start(1, &[SMALL]);
    fill(&cluster).await;
    let (keys, data_dir) = (all_keys(&cluster.members[0]).await, cluster.data_dir(0));
    cluster.flags.push(FORCE.to_owned());
    for phase in ["restore.tmp", "restore.tmp/log", "restore.ready", "restore.moving"] {
        cluster.members[0].kill();
        let _ = fs::remove_file(data_dir.join("forced"));
        cluster.run(0, "new");
        while !data_dir.join(phase).exists() && !data_dir.join("forced").exists() && cluster.members[0].is_running() {
            std::thread::yield_now();
        }
        cluster.members[0].kill();
        cluster.run(0, "new");
        assert!(all_keys(&cluster.members[0]).await == keys, "killed at {phase}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_restore_source_never_starts_an_empty_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (file, source) = (dir.path().join("backup"), Cluster::start(1, &[SMALL]));
    source.members[0].put_surely("k", "v").await;
    succeeds(&source, &[0], &["save", file.to_str().unwrap()]).await;
    let (whole, flag) = (fs::read(&file).unwrap(), format!("--restore-from={}", file.display()));
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for (members, bytes, flag, message) in [
        (1, &whole[..whole.len() / 2], &*flag, "truncated or corrupt"),
        (1, &flipped, &flag, "truncated or corrupt"),
        (1, b"kind: Pod\n", &flag, "neither an etcd snapshot"),
        (2, &whole, &flag, "a restore begins with one member"),
        (1, &whole, FORCE, "no write-ahead log"),
    ] {
        fs::write(&file, bytes).unwrap();
        let mut cluster = Cluster::start(members, &[SMALL, flag]);
        assert_exits_with(&mut cluster, 0, message).await;
        assert!(!cluster.data_dir(0).join("log").exists(), "{message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_of_an_empty_replacement_cluster_do_not_prune_the_original_clusters_backups() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let mut cluster = Cluster::start(1, &[SMALL]);
    cluster.members[0].put_surely("k", "precious").await;
    succeeds(&cluster, &[0], &["save", path]).await;
    let good = dir.path().join(&in_directory(dir.path())[0]);
    restart_empty(&mut cluster);
    cluster.leader().await;
    assert!(!backup(&cluster, &[0], &["save", good.to_str().unwrap()]).await.status.success());
    for _ in 0..3 {
        cluster.members[0].put_surely("k", "new").await;
        succeeds(&cluster, &[0], &["save", path, "--keep", "1"]).await;
    }
    assert!(good.exists() && in_directory(dir.path()).len() == 2);
    let refused = backup(&cluster, &[0], &["restore", path, "--overwrite"]).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("different clusters"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_is_refused_while_a_voter_could_return_with_its_old_log() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let mut cluster = Cluster::start(3, &[SMALL]);
    cluster.members[0].put_surely("k", "v").await;
    succeeds(&cluster, &[0], &["save", path]).await;
    cluster.members.iter_mut().for_each(|member| member.kill());
    for at in [0, 1] {
        fs::remove_dir_all(cluster.data_dir(at)).unwrap();
        cluster.run(at, "new");
    }
    cluster.leader().await;
    let refused = backup(&cluster, &[0], &["restore", path]).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("\"m2\" has never started"));
    assert_eq!(all_keys(&cluster.members[0]).await, []);
}
