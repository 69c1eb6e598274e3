//! The mistakes of a first start, and what a member says while it does not serve.

use std::io::{Read, Write};

use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::{AuthRoleAddRequest, MemberAddRequest, MemberRemoveRequest};
use quorate_state::ClusterVersion;
use quorate_testbed::initial_cluster;

use crate::common::{Cluster, http, until};

const CONNECTED: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";

async fn await_log(cluster: &Cluster, at: usize, text: &str) {
    until(text, || async { cluster.log(at).contains(text).then_some(()) }).await;
}

/// Starts a member with a list of only itself, and gives it a key.
async fn run_alone(cluster: &mut Cluster, at: usize) {
    cluster.flags.push(format!("--initial-cluster={}", initial_cluster([&*cluster.members[at]])));
    cluster.run(at, "new");
    cluster.flags.pop();
    cluster.members[at].put_surely("k", "alone").await;
}

#[tokio::test]
async fn a_majority_of_the_initial_members_has_every_feature_and_admits_a_late_one_of_the_previous_version() {
    let mut cluster = Cluster::unstarted(3, &[]);
    (0..2).for_each(|at| cluster.run(at, "new"));
    cluster.members[0].put_surely("k", "v").await;
    let mut auth = AuthClient::new(cluster.members[0].client_channel());
    let added = auth.role_add(AuthRoleAddRequest { name: "first".into() }).await;
    assert!(!added.is_err_and(|error| error.message().contains("cluster version")));

    cluster.flags.push(format!("--max-cluster-version={}", ClusterVersion::FLOOR));
    cluster.run(2, "new");
    cluster.await_count(2, 1).await;
    assert_eq!(cluster.members[2].status().await.unwrap().cluster_version, ClusterVersion::FLOOR.to_string());
}

#[tokio::test]
async fn a_member_of_a_retired_cluster_does_not_halt_the_new_owner_of_an_address() {
    let mut cluster = Cluster::start(2, &[]);
    cluster.members[0].put_surely("k", "retired").await;
    cluster.members.iter_mut().for_each(|member| member.kill());
    std::fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    run_alone(&mut cluster, 1).await;
    cluster.run(0, "new");
    for member in &cluster.members {
        let found = member.await_first_finding("DifferentClusters").await;
        assert!(found.remedy.starts_with("keep the data directories of both"), "{found:?}");
    }
    assert!(cluster.log(0).contains(r#""error":"cluster ID mismatch""#));
    cluster.members[0].kill();
    let is_over =
        || async { cluster.members[1].findings().await.iter().all(|found| found.reason != "DifferentClusters") };
    until("the finding ends", || async { is_over().await.then_some(()) }).await;
    assert_eq!(cluster.members[1].get("k").await.unwrap().as_deref(), Some("alone"));
}

#[tokio::test]
async fn members_that_have_run_alone_report_each_other() {
    let mut cluster = Cluster::unstarted(2, &[]);
    for at in 0..2 {
        run_alone(&mut cluster, at).await;
        cluster.run(at, "new");
    }
    let found = cluster.members[0].await_first_finding("DifferentClusters").await;
    assert!(found.message.contains("--initial-cluster lists"), "{found:?}");
}

#[tokio::test]
async fn a_waiting_member_answers_probes_and_calls_but_not_a_load_balancer() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.members[0].put_surely("k", "v").await;
    let joiner = cluster.add();
    cluster.run(joiner, "existing");
    let (member, is_reason) = (&cluster.members[joiner], |why: &String| why.contains("`quoratectl member add`"));
    until("a probe gets the reason", || async { member.why_not_ready().filter(is_reason) }).await;
    let codes = ["/livez", "/health"].map(|path| http(member.client_address(), path).map(|(code, _)| code));
    assert_eq!(codes, [Some(200), Some(503)]);
    let refusal = member.put("k", "v").await.unwrap_err();
    assert!(is_reason(&refusal.message().to_owned()), "{refusal:?}");
    assert_eq!(refusal.metadata().get("quorate-outcome").unwrap(), "NOT_APPLIED");

    // A gRPC library sends these bytes, and uses the connection once it has received the server's settings.
    let mut stream = std::net::TcpStream::connect(member.client_address()).unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0);

    let add = MemberAddRequest { peer_ur_ls: vec![member.peer_url()], is_learner: true };
    cluster.members[0].cluster().member_add(add).await.unwrap();
    cluster.await_count(joiner, 1).await;
}

#[tokio::test]
async fn an_added_member_that_founds_a_cluster_learns_of_the_missing_flag() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.members[0].put_surely("k", "v").await;
    let added = cluster.add();
    let add = MemberAddRequest { peer_ur_ls: vec![cluster.members[added].peer_url()], is_learner: true };
    cluster.members[0].cluster().member_add(add).await.unwrap();
    cluster.run(added, "new");
    for member in &cluster.members {
        let found = member.await_first_finding("DifferentClusters").await;
        assert!(found.remedy.contains("aside, and start it with --initial-cluster-state existing"), "{found:?}");
    }
    cluster.members[added].kill();
    std::fs::remove_dir_all(cluster.data_dir(added)).unwrap();
    cluster.run(added, "existing");
    cluster.await_count(added, 1).await;
}

#[tokio::test]
async fn a_removed_member_does_not_log_that_it_has_connected_and_its_address_is_free() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.members[2].put_surely("k", "v").await;
    let id = cluster.members[2].status().await.unwrap().member_id;
    cluster.members[2].kill();
    until("the removal", || async {
        let _ = cluster.members[0].cluster().member_remove(MemberRemoveRequest { id }).await;
        let counts =
            [cluster.members[0].status().await?.members.len(), cluster.members[1].status().await?.members.len()];
        (counts == [2, 2]).then_some(())
    })
    .await;
    let since = cluster.members[2].log_bytes();
    cluster.run(2, "new");
    await_log(&cluster, 2, REMOVED).await;
    until("its reason", || async { cluster.members[2].why_not_ready().filter(|why| why.contains("removed")) }).await;
    let log = cluster.members[2].log_since(since);
    assert!(!log.contains(CONNECTED) && !log.contains("ready to serve"), "{log}");

    cluster.members[2].kill();
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    cluster.flags.push("--objection-timeout=1500ms".to_owned());
    run_alone(&mut cluster, 2).await;
}

#[tokio::test]
async fn flags_that_differ_between_members_are_reported() {
    let mut cluster = Cluster::unstarted(2, &[]);
    cluster.run(0, "new");
    cluster.flags.push("--max-request-bytes=4000000".to_owned());
    cluster.run(1, "new");
    let findings =
        || async { cluster.members[0].findings().await.into_iter().find(|found| found.reason == "FlagsDiffer") };
    assert_eq!(until("the notice", findings).await.message, "--max-request-bytes is 1572864 on m0 and 4000000 on m1");
}

#[tokio::test]
async fn both_members_report_that_only_one_of_them_uses_tls() {
    let mut cluster = Cluster::unstarted(2, &[]);
    cluster.run(0, "new");
    cluster.flags.extend(["--peer-auto-tls", "--peer-tls-mode=required"].map(str::to_owned));
    cluster.run(1, "new");
    for member in &cluster.members {
        let found = member.await_first_finding("PeerTlsFailed").await;
        assert!(found.remedy.contains("--peer-tls-mode preferred"), "{found:?}");
    }
}
