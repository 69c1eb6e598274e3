//! Tests client failover from a member that answers its clients but cannot reach its peers.

use std::time::Duration;

use quorate_client::Keys;
use quorate_testbed::faults::TcpProxy;
use quorate_testbed::{Testbed, initial_cluster};

use crate::{connect, until, version};

/// The time limit for a failover. It is shorter than the time that the first member needs to detect its own isolation.
const LIMIT: Duration = Duration::from_secs(25);

/// Starts a cluster in which the first member receives its peer traffic through a proxy. After the proxy stops, that
/// member receives nothing from its peers, but the peers still execute the writes that it forwards.
async fn cluster_with_proxy() -> (Testbed, TcpProxy) {
    let mut cluster = Testbed::configure(3, "http", &[]);
    let proxy = TcpProxy::start(cluster.members[0].ports.peer).await.unwrap();
    cluster.members[0].peer_url = proxy.url();
    let initial = initial_cluster(&cluster.members);
    for (member, election_ms) in cluster.members.iter_mut().zip([50_000, 1_000, 1_000]) {
        member.set_flags(&initial, [format!("--election-timeout={election_ms}"), "--heartbeat-interval=100".into()]);
    }
    (tokio::task::spawn_blocking(|| cluster.launch()).await.unwrap(), proxy)
}

#[tokio::test]
async fn all_call_types_fail_over_from_an_isolated_member_without_duplicate_writes() {
    let (cluster, proxy) = cluster_with_proxy().await;
    let healthy = connect(&cluster.endpoints()[1..]).await;
    let client = async || connect(cluster.endpoints()).await.with_timeout(LIMIT);
    let (writer, reader, renewer) = (client().await, client().await, client().await);
    writer.put("warm-up", "").await.unwrap();
    let (lease, held) = (healthy.lease(LIMIT).await.unwrap(), healthy.lock("lock", LIMIT).await.unwrap());
    let (mut watcher, waiter) = (client().await.watch("k").await.unwrap(), client().await);
    let waiting = tokio::spawn(async move { waiter.lock("lock", 10 * LIMIT).await });
    until(async || healthy.range(Keys::prefix("lock/")).await.unwrap().count == 2).await;

    proxy.stop().await;
    held.release().await.unwrap();
    let calls = async {
        tokio::try_join!(writer.put("k", ""), reader.get("k"), renewer.renew_lease(lease.id()), watcher.next(), async {
            waiting.await.unwrap()
        })
    };
    drop(tokio::time::timeout(LIMIT, calls).await.expect("every client fails over").unwrap());
    assert_eq!(version(&healthy, "k").await, 1);
}
