//! Tests clusters of real processes: bootstrap, failure, restart, joining, removal and shutdown. No test depends on
//! timing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::common::{Cluster, Member, until};
use hyper_util::rt::TokioIo;
use quorate_proto::admin::v1::ActivateRequest;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::{MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest};
use tokio::net::TcpStream;
use tonic::Code;
use tonic::transport::Endpoint;

#[tokio::test]
async fn acknowledged_writes_survive_losing_the_leader_and_then_all_members() {
    let mut cluster = Cluster::start(3, &[]);
    for n in 0..20 {
        cluster.members[n % 3].put_surely(&format!("k{n}"), "before").await;
    }
    let killed = cluster.leader().await;
    cluster.members[killed].kill();
    let survivor = (killed + 1) % 3;
    for n in 20..40 {
        cluster.members[survivor].put_surely(&format!("k{n}"), "without the old leader").await;
    }
    cluster.run(killed, "new");
    cluster.await_count(killed, 40).await;

    for member in &mut cluster.members {
        member.kill();
    }
    for at in 0..3 {
        cluster.run(at, "new");
    }
    cluster.members[0].put_surely("k40", "after").await;
    for at in 0..3 {
        cluster.await_count(at, 41).await;
        let found = until("a read", || async { cluster.members[at].get("k25").await.ok() }).await;
        assert_eq!(found.as_deref(), Some("without the old leader"));
    }
}

#[tokio::test]
async fn a_late_joiner_catches_up_by_snapshot_and_can_be_promoted_and_removed() {
    let mut cluster = Cluster::start(3, &["--snapshot-count", "20", "--snapshot-catchup-entries", "5"]);
    for n in 0..200 {
        cluster.members[0].put_surely(&format!("k{n}"), "v").await;
    }
    let joiner = cluster.add();
    let peer_urls = vec![cluster.members[joiner].peer_url()];
    let added = until("a learner is added", || async {
        let request = MemberAddRequest { peer_ur_ls: peer_urls.clone(), is_learner: true };
        cluster.members[1].cluster().member_add(request).await.ok()
    })
    .await;
    let id = added.into_inner().member.expect("the new member").id;
    cluster.run(joiner, "existing");
    until("the learner is promoted", || async {
        cluster.members[0].cluster().member_promote(MemberPromoteRequest { id }).await.ok()
    })
    .await;
    cluster.await_count(joiner, 200).await;
    assert!(cluster.log(joiner).contains("receiving a snapshot"), "it began behind the logs kept by the others");
    cluster.members[joiner].put_surely("k200", "by the joiner").await;
    until("its name and addresses are known", || async {
        let list = cluster.members[0].cluster().member_list(MemberListRequest::default()).await.ok()?.into_inner();
        list.members.iter().find(|m| m.id == id && m.name == "m3" && !m.client_ur_ls.is_empty()).cloned()
    })
    .await;

    // The member restarts from its own checkpoint and log.
    cluster.members[joiner].kill();
    cluster.run(joiner, "existing");
    cluster.await_count(joiner, 201).await;

    until("it is removed", || async {
        cluster.members[0].cluster().member_remove(MemberRemoveRequest { id }).await.ok()
    })
    .await;
    until("it knows that it was removed, and stays up", || async {
        cluster.members[joiner].status().await.filter(|s| s.role == "Removed" && !s.ready)
    })
    .await;
    assert_eq!(cluster.members[joiner].count_here().await, None, "a removed member serves nothing");
    let names_removal = |why: &String| why.contains("does not serve: it was removed");
    until("the member says why it is out", || async { cluster.members[joiner].why_not_ready().filter(names_removal) })
        .await;
    cluster.members[0].put_surely("k201", "by those who stay").await;
    assert!(cluster.members[joiner].status().await.is_some(), "a removed member keeps running");
    let mut removed = cluster.members.remove(joiner);
    let ended = tokio::task::spawn_blocking(move || removed.terminate());
    assert!(ended.await.expect("it ends"), "it ended well");
}

#[tokio::test]
async fn a_stopping_leader_transfers_leadership_without_failing_requests() {
    // Use a long election timeout, so that a slow disk or a pause of the machine does not cause an additional leader
    // change.
    let mut cluster = Cluster::start(3, &["--election-timeout=3000"]);
    cluster.members[0].put_surely("k", "v").await;
    let leader = cluster.leader().await;
    let term = cluster.members[leader].status().await.expect("it runs").term;
    let is_done = Arc::new(AtomicBool::new(false));
    let writer = {
        let (mut kv, is_done) = (cluster.members[(leader + 1) % 3].kv(), is_done.clone());
        tokio::spawn(async move {
            let mut written = 0;
            while !is_done.load(Ordering::Relaxed) {
                let request = quorate_proto::etcdserverpb::PutRequest {
                    key: format!("k{written}").into(),
                    value: "v".into(),
                    ..Default::default()
                };
                kv.put(request).await?;
                written += 1;
            }
            Ok::<i64, tonic::Status>(written)
        })
    };
    let mut stopping = cluster.members.remove(leader);
    let stopped = tokio::task::spawn_blocking(move || (stopping.terminate(), stopping.log()));
    let (has_exited_cleanly, log) = stopped.await.expect("the stopping task does not panic");
    assert!(has_exited_cleanly, "{log}");
    cluster.leader().await;
    is_done.store(true, Ordering::Relaxed);
    let written = writer.await.expect("the writer does not panic");
    assert!(written.expect("a planned transfer fails no request") > 0);
    assert!(log.contains("handing leadership over"), "{log}");
    let logs = cluster.logs();
    assert!(logs.contains(&format!("became leader term={}", term + 1)), "the first election failed: {logs}");
}

#[tokio::test]
async fn a_write_too_large_for_the_leader_is_rejected_promptly_on_any_member() {
    let mut cluster = Cluster::start(3, &["--max-request-bytes", "100000"]);
    let lenient = (cluster.leader().await + 1) % 3;
    cluster.members[lenient].kill();
    cluster.flags = vec!["--max-request-bytes".to_owned(), "1000000".to_owned()];
    cluster.run(lenient, "new");
    cluster.members[lenient].put_surely("k", "v").await;
    let refused = until("it is refused", || async {
        let refused = cluster.members[lenient].put("k", &"v".repeat(500_000)).await.err()?;
        (refused.code() == Code::InvalidArgument).then_some(refused)
    })
    .await;
    assert_eq!(refused.message(), "etcdserver: request is too large");
}

#[tokio::test]
async fn a_member_that_lost_its_disk_cannot_rejoin_under_its_old_id() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.members[0].put_surely("k0", "v").await;
    for at in 0..3 {
        cluster.await_count(at, 1).await;
    }
    let leader = cluster.leader().await;
    let (lost, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let id = cluster.members[lost].status().await.expect("it runs").member_id;
    cluster.members[lost].kill();
    // The other members still reject the wiped member after they restart.
    for at in [leader, other] {
        cluster.members[at].kill();
        cluster.run(at, "new");
    }
    cluster.members[other].put_surely("k0", "v").await;
    std::fs::remove_dir_all(cluster.data_dir(lost)).expect("the disk is lost");
    cluster.run(lost, "new");
    // The wiped member halts at the first refusal, so it may never reach the second peer.
    until("a peer refuses the wiped member, which then halts", || async {
        let is_refused = [leader, other].iter().any(|at| cluster.log(*at).contains("its disk was lost"));
        (is_refused && cluster.log(lost).contains("halted permanently")).then_some(())
    })
    .await;
    cluster.members[other].put_surely("k1", "v").await;
    let leader = cluster.leader().await;
    assert_ne!(leader, lost);
    until("the leader reports the wiped member as inactive", || async {
        let reported = cluster.members[leader].status().await?;
        reported.progress.iter().find(|p| p.member_id == id && !p.active).cloned()
    })
    .await;
}

#[tokio::test]
async fn a_seed_member_serves_clients_only_after_activation_and_activation_persists() {
    let mut cluster = Cluster::start(1, &["--await-activation"]);
    let cluster_id = until("it leads", || async {
        cluster.members[0].status().await.filter(|s| s.own_term_applied).map(|s| s.cluster_id)
    })
    .await;
    let refused = cluster.members[0].put("k", "v").await.expect_err("not activated");
    assert_eq!(refused.code(), Code::Unavailable);
    cluster.members[0].admin().activate(ActivateRequest { cluster_id }).await.expect("activated");
    cluster.members[0].put("k", "v").await.expect("served");
    cluster.members[0].kill();
    cluster.run(0, "new");
    cluster.members[0].put_surely("k1", "v").await;
    cluster.await_count(0, 2).await;
}

async fn add_learner(cluster: &Cluster, by: usize, at: usize) -> u64 {
    let peer_ur_ls = vec![cluster.members[at].peer_url()];
    let added = until("a learner is added", || async {
        let request = MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner: true };
        cluster.members[by].cluster().member_add(request).await.ok()
    });
    added.await.into_inner().member.expect("the new member").id
}

#[tokio::test]
async fn a_learner_serves_local_requests() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.members[0].put_surely("k", "v").await;
    let at = cluster.add();
    let id = add_learner(&cluster, 0, at).await;
    cluster.run(at, "existing");
    cluster.await_count(at, 1).await;

    let learner = &cluster.members[at];
    let mut maintenance = learner.maintenance();
    maintenance.defragment(pb::DefragmentRequest {}).await.expect("there is nothing to close");
    maintenance.hash(pb::HashRequest {}).await.expect("it knows its state");
    maintenance.alarm(pb::AlarmRequest::default()).await.expect("it knows what stands");
    let hash = |member: &Member| {
        let mut maintenance = member.maintenance();
        async move { maintenance.hash_kv(pb::HashKvRequest { revision: 2 }).await.expect("hashes").into_inner().hash }
    };
    assert_eq!(hash(learner).await, hash(&cluster.members[0]).await);
    let list = learner.cluster().member_list(MemberListRequest { linearizable: false }).await.expect("lists");
    assert!(list.into_inner().members.iter().any(|member| member.id == id && member.is_learner));
    let write = learner.put("k", "w").await.expect_err("it has no vote");
    assert_eq!(write.code(), Code::FailedPrecondition);

    // Updating the learner's URLs neither promotes it nor prevents its promotion.
    let peer_ur_ls = vec![learner.peer_url(), "http://localhost:1".to_owned()];
    cluster.members[0].cluster().member_update(pb::MemberUpdateRequest { id, peer_ur_ls }).await.expect("updates");
    let list = cluster.members[0].cluster().member_list(MemberListRequest::default()).await.expect("lists");
    let reported = list.into_inner().members.into_iter().find(|member| member.id == id).expect("it is a member");
    assert_eq!((reported.is_learner, reported.peer_ur_ls.len()), (true, 2));
    until("it is promoted", || async {
        cluster.members[0].cluster().member_promote(MemberPromoteRequest { id }).await.ok()
    })
    .await;
    cluster.members[at].put_surely("k", "w").await;
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_member_can_join_while_another_is_down_and_the_down_member_can_then_be_replaced() {
    let mut cluster = Cluster::start(3, &["--snapshot-count", "20", "--snapshot-catchup-entries", "5"]);
    for n in 0..100 {
        cluster.members[0].put_surely(&format!("k{n}"), "v").await;
    }
    let list = cluster.members[0].cluster().member_list(MemberListRequest::default()).await.expect("lists");
    let named = |name: &str| list.get_ref().members.iter().find(|member| member.name == name).map(|member| member.id);
    let lost = until("its name is known", || async { named("m2") }).await;
    cluster.members[2].kill();

    let fourth = cluster.add();
    let mut ids = vec![lost];
    for at in [fourth, 2] {
        if at == 2 {
            until("the lost one is removed", || async {
                cluster.members[0].cluster().member_remove(MemberRemoveRequest { id: lost }).await.ok()
            })
            .await;
            std::fs::remove_dir_all(cluster.data_dir(2)).expect("wiped");
        }
        let id = add_learner(&cluster, 0, at).await;
        assert!(!ids.contains(&id), "no id is used twice");
        ids.push(id);
        cluster.run(at, "existing");
        until("it is promoted", || async {
            cluster.members[0].cluster().member_promote(MemberPromoteRequest { id }).await.ok()
        })
        .await;
        cluster.await_count(at, 100).await;
    }
    cluster.members[2].put_surely("k100", "by who came back").await;
}

#[tokio::test]
async fn a_member_that_resumes_after_a_pause_serves_no_stale_read() {
    let cluster = Cluster::start(3, &[]);
    cluster.members[0].put_surely("k", "0").await;
    for round in 1..=3 {
        let paused = cluster.leader().await;
        let awake = (paused + 1) % 3;
        cluster.members[paused].freeze();
        let value = round.to_string();
        cluster.members[awake].put_surely("k", &value).await;
        // The request waits in the paused member's socket, so it is the first thing that the member reads when it
        // resumes.
        let (read, ()) = tokio::join!(cluster.members[paused].get("k"), async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            cluster.members[paused].resume();
        });
        if let Ok(read) = read {
            assert_eq!(read, Some(value), "asked after the write was acknowledged");
        }
    }
}

#[tokio::test]
async fn a_member_without_a_quorum_reports_no_leader_and_keeps_its_connections() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.members[0].put_surely("k", "v").await;
    cluster.await_count(2, 1).await;
    // A channel would reconnect unnoticed, so give it only one socket.
    let mut socket = TcpStream::connect(cluster.members[2].client_address()).await.ok().map(TokioIo::new);
    let connector = tower::service_fn(move |_| std::future::ready(socket.take().ok_or("the connection was closed")));
    let channel = Endpoint::from_static("http://127.0.0.1").connect_with_connector(connector).await;
    let mut kv = pb::kv_client::KvClient::new(channel.expect("the member listens"));
    cluster.members[0].kill();
    cluster.members[1].kill();
    let request = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let refused = until("the member knows there is no leader", || {
        let (mut kv, request) = (kv.clone(), request.clone());
        async move { kv.range(request).await.err().filter(|status| status.message() == "etcdserver: no leader") }
    });
    assert_eq!(refused.await.code(), Code::Unavailable);
    let add = MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
    let refused = cluster.members[2].cluster().member_add(add).await.expect_err("there is no leader");
    assert_eq!(refused.message(), "etcdserver: no leader");
    let own = kv.range(pb::RangeRequest { serializable: true, ..request }).await.expect("local reads succeed");
    assert_eq!(own.into_inner().kvs[0].value, "v");
}
