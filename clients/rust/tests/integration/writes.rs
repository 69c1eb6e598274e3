//! At-most-once writes and their outcomes.

use std::time::Duration;

use futures::future::try_join_all;
use quorate_client::proto::etcdserverpb as pb;
use quorate_client::proto::etcdserverpb::kv_client::KvClient;
use quorate_client::proto::etcdserverpb::lease_client::LeaseClient;
use quorate_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_client::{Client, Keys, OnTimeout, Outcome, Reason, Replication, Transaction, Txn};
use quorate_testbed::Testbed;

use crate::{assert_fails, configure, connect, connect_through_proxy, single, soon, until, version};

pub async fn revoke_all_leases(client: &Client) -> usize {
    let mut stub = LeaseClient::new(client.connection());
    let leases = stub.lease_leases(pb::LeaseLeasesRequest {}).await.unwrap().into_inner().leases;
    for lease in &leases {
        stub.lease_revoke(pb::LeaseRevokeRequest { id: lease.id }).await.unwrap();
    }
    leases.len()
}

#[tokio::test]
async fn a_hundred_writes_with_lost_responses_are_each_applied_once() {
    let (cluster, direct) = single().await;
    let (proxy, client) = connect_through_proxy(&cluster).await;
    let puts = try_join_all((0..100).map(|n| client.put("k", n.to_string())));
    proxy.lose_response(puts, until(async || version(&direct, "k").await >= 32)).await.unwrap();
    assert_eq!(version(&direct, "k").await, 100);

    let large = client.txn(Txn::new().put("large", [0; 1000]).get("large"));
    let error = proxy.lose_response(large, until(async || version(&direct, "large").await > 0)).await.unwrap_err();
    assert_eq!(
        (error.reason(), error.outcome(), error.succeeded()),
        (Reason::ResponseLost, Outcome::Applied, Some(true))
    );
    assert_eq!(error.revision(), direct.get("large").await.unwrap().map(|kv| kv.mod_revision));
}

#[tokio::test]
async fn a_write_that_cannot_be_deduplicated_has_an_unknown_outcome_and_is_not_repeated() {
    let (cluster, direct) = single().await;
    let (proxy, client) = connect_through_proxy(&cluster).await;
    let expire = async {
        until(async || version(&direct, "k").await > 0).await;
        revoke_all_leases(&direct).await;
    };
    assert_fails(proxy.lose_response(client.put("k", "1"), expire).await, Reason::SessionExpired, Outcome::Unknown);
    client.put("k", "2").await.unwrap();
    assert_eq!(version(&direct, "k").await, 2);

    let overwrite = async {
        until(async || direct.read_register("r").await.unwrap().is_some()).await;
        direct.write_register("r", "later").await.unwrap();
    };
    let result = proxy.lose_response(client.write_register("r", "first"), overwrite).await;
    assert_fails(result, Reason::Unavailable, Outcome::Unknown);
    assert_eq!(client.read_register("r").await.unwrap().unwrap(), "later");
}

#[tokio::test]
async fn writes_and_watches_survive_a_frozen_and_a_killed_leader() {
    let mut cluster = Testbed::start(3, &[]);
    for (key, freezes) in [("frozen", true), ("killed", false)] {
        let (mut endpoints, leader) = (cluster.endpoints(), cluster.leader());
        endpoints.rotate_left(leader);
        let client = connect(endpoints.clone()).await;
        let mut watcher = client.watch(key).await.unwrap();
        let writers = (0..8).map(|_| client.clone()).map(|client| {
            tokio::spawn(async move {
                for _ in 0..20 {
                    client.put(key, "").await.unwrap();
                }
            })
        });
        let writers = try_join_all(writers);
        for expected in 1..=160 {
            assert_eq!(soon(watcher.next()).await.unwrap().kv.unwrap().version, expected);
            match expected {
                10 if freezes => cluster.members[leader].freeze(),
                10 => cluster.members[leader].kill(),
                _ => {}
            }
        }
        writers.await.unwrap();
        // A new client must be able to connect although its first endpoint is still down.
        assert_eq!(version(&connect(endpoints).await, key).await, 160);
        if freezes {
            cluster.members[leader].resume();
            assert_eq!(version(&connect([&cluster.members[leader].client_url]).await, key).await, 160);
        }
    }
    let client = connect(cluster.endpoints()).await;
    client.put("k", "").await.unwrap();
    cluster.members.iter_mut().for_each(|member| member.kill());
    let client = client.with_timeout(Duration::from_millis(500));
    assert_fails(client.get("k").await, Reason::Unavailable, Outcome::NotApplied);
    assert_fails(client.put("k", "").await, Reason::Unavailable, Outcome::NotApplied);
    let first = client.execute(Transaction::new()).await.unwrap_err();
    assert_eq!(first.outcome(), Outcome::NotApplied);
    let repeated = Transaction::new().client_id(first.client_id().unwrap());
    assert_fails(client.execute(repeated).await, Reason::Unavailable, Outcome::Unknown);
}

#[tokio::test]
async fn a_replication_timeout_reports_whether_the_write_was_kept() {
    let (_cluster, client) = single().await;
    assert!(client.with_replication("ALL").put("all", "").await.unwrap().acked.unwrap().contains("m0"));
    for (action, reason, outcome, writes) in [
        (OnTimeout::Rollback, Reason::RolledBack, Outcome::NotApplied, 0),
        (OnTimeout::Report, Reason::NotReplicated, Outcome::Applied, 1),
    ] {
        let timeout = Some(Duration::from_millis(50));
        let policy = Replication { timeout, on_timeout: Some(action), .."ANY 1 (nowhere)".into() };
        assert_fails(client.with_replication(policy).put("k", "").await, reason, outcome);
        assert_eq!(version(&client, "k").await, writes);
    }
}

#[tokio::test]
async fn a_txn_with_a_false_condition_is_never_reported_as_applied() {
    let (cluster, client) = single().await;
    let created = client.put("k", [1; 1000]).await.unwrap().header.unwrap().revision;
    let create_or = |other| Txn::new().if_absent("k").put("k", "mine").otherwise(other);
    let missing = |action| {
        let timeout = Some(Duration::from_millis(50));
        client.with_replication(Replication { timeout, on_timeout: Some(action), .."ANY 1 (nowhere)".into() })
    };
    let lost = missing(OnTimeout::Report).txn(create_or(Txn::new())).await.unwrap();
    assert_eq!((lost.succeeded, lost.degraded.as_deref()), (false, Some("nowhere")));
    let other = missing(OnTimeout::Report).txn(create_or(Txn::new().put("other", ""))).await.unwrap_err();
    assert_eq!((other.outcome(), other.succeeded()), (Outcome::Applied, Some(false)));
    assert_eq!(other.revision(), Some(created + 1));

    // The response is too large to store with the request ID, so each retry rebuilds it from the MVCC history.
    let lease = connect(cluster.endpoints()).await.lease(Duration::from_secs(60)).await.unwrap();
    let (id, request) = (format!("{:x}.1", lease.id()), create_or(Txn::new().get("k")));
    let first = client.with_request_id(&id).txn(request.clone()).await.unwrap();
    let changed = client.put("k", "changed").await.unwrap().header.unwrap().revision;
    for retrying in [client.clone(), missing(OnTimeout::Report), missing(OnTimeout::Rollback)] {
        assert_eq!(retrying.with_request_id(&id).txn(request.clone()).await.unwrap().response, first.response);
    }
    KvClient::new(client.connection())
        .compact(pb::CompactionRequest { revision: changed, physical: false })
        .await
        .unwrap();
    let error = client.with_request_id(&id).txn(request).await.unwrap_err();
    assert_eq!(
        (error.reason(), error.outcome(), error.succeeded()),
        (Reason::ResponseLost, Outcome::NotApplied, Some(false))
    );
}

#[tokio::test]
async fn a_cluster_that_is_out_of_space_still_accepts_deletes() {
    let (cluster, client) = single().await;
    client.txn(Txn::new().put("a", "").put("b", "")).await.unwrap();
    let member_id = client.range(Keys::from("a")).await.unwrap().header.unwrap().member_id;
    let (action, alarm) = (pb::alarm_request::AlarmAction::Activate.into(), pb::AlarmType::Nospace.into());
    MaintenanceClient::new(client.connection()).alarm(pb::AlarmRequest { action, alarm, member_id }).await.unwrap();
    for (client, key) in [(client, "a"), (connect(cluster.endpoints()).await, "b")] {
        assert_fails(client.put("c", "").await, Reason::NoSpace, Outcome::NotApplied);
        assert_eq!(client.delete(key).await.unwrap().deleted, 1);
    }
}

#[tokio::test]
async fn a_transaction_commits_once_and_an_abort_is_an_error() {
    let ((a, in_a), (b, in_b)) = (single().await, single().await);
    for cluster in [&a, &b] {
        configure(cluster, "participant/a", &a.endpoints()[0]).await;
        configure(cluster, "participant/b", &b.endpoints()[0]).await;
    }
    let (proxy, client) = connect_through_proxy(&a).await;
    let create = Transaction::new().on("a", Txn::new().put("k", "")).on("b", Txn::new().if_absent("k").put("k", ""));
    proxy.lose_response(client.execute(create.clone()), until(async || version(&in_b, "k").await > 0)).await.unwrap();
    assert_fails(client.execute(create).await, Reason::Aborted, Outcome::NotApplied);
    assert_eq!((version(&in_a, "k").await, version(&in_b, "k").await), (1, 1));
}
