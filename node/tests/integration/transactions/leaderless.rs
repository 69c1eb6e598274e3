//! Tests calls between clusters that reach a member without a leader.

use quorate_proto::quorate::v1::TransactionState;
use quorate_testbed::faults::TcpProxy;

use super::{execute, put, share};
use crate::common::{Cluster, until};

/// Starts three members that reach each other through proxies.
async fn start_behind_proxies() -> (Cluster, Vec<TcpProxy>) {
    let (mut cluster, mut proxies) = (Cluster::unstarted(3, &[]), Vec::new());
    for member in &mut cluster.members {
        let proxy = TcpProxy::start(member.ports.peer).await.expect("a proxy");
        member.peer_url = proxy.url();
        proxies.push(proxy);
    }
    (0..proxies.len()).for_each(|at| cluster.run(at, "new"));
    (cluster, proxies)
}

#[tokio::test]
async fn members_without_a_leader_do_not_use_up_the_time_for_a_vote() {
    let (a, (b, mut peer_proxies)) = (Cluster::start(1, &[]), start_behind_proxies().await);
    b.members[0].put_surely("k", "").await;
    let leader = b.leader().await;
    let follower = (leader + 1) % b.members.len();
    b.await_count(follower, 1).await;
    drop(peer_proxies.remove(follower));
    until("the follower has no leader", || async { b.members[follower].get("k").await.err() }).await;
    // A member without a leader holds an ordinary call for at least 3 s, so four such members outlast the 10 s allowed
    // for a vote.
    let mut proxies = Vec::new();
    for _ in 0..4 {
        proxies.push(TcpProxy::start(b.members[follower].ports.client).await.expect("a proxy"));
    }
    let mut urls: Vec<String> = proxies.iter().map(TcpProxy::url).collect();
    urls.push(format!("http://{}", b.members[leader].client_address()));
    a.members[0].put_surely("k", "").await;
    a.members[0].configure(&[("participant/b", &urls.join(","))]).await.expect("it leads");
    let answer = execute(&a.members[0], vec![share("b", vec![], vec![put("x", "1")])]).await.expect("an outcome");
    assert_eq!(answer.state(), TransactionState::Committed, "{answer:?}");
}
