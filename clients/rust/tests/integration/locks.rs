//! Locks and elections.

use std::time::Duration;

use quorate_client::{Keys, Outcome, Reason};
use quorate_testbed::Testbed;

use crate::writes::revoke_all_leases;
use crate::{LONG, assert_fails, connect, single, soon, until, version};

/// Longer than any wait in these tests, so that expiry cannot stand in for a release.
const TTL: Duration = Duration::from_secs(600);

#[tokio::test]
async fn tasks_that_share_a_client_exclude_each_other() {
    let (_cluster, client) = single().await;
    let tasks = (0..8).map(|_| client.clone()).map(|client| {
        tokio::spawn(async move {
            client
                .locked("l", TTL, async |lock| lock.put("k", version(lock, "k").await.to_string()).await)
                .await
                .unwrap();
        })
    });
    soon(futures::future::try_join_all(tasks)).await.unwrap();
    assert_eq!(client.get("k").await.unwrap().unwrap().value, "7");
}

#[tokio::test]
async fn cancelled_waiters_and_dropped_guards_leave_the_queue() {
    let (_cluster, client) = single().await;
    let queued = async |count| until(async || client.range(Keys::prefix("l/")).await.unwrap().count == count).await;
    let lock = client.lock("l", TTL).await.unwrap();
    tokio::select! {
        second = client.lock("l", TTL) => panic!("acquired twice: {second:?}"),
        () = queued(2) => {}
    }
    queued(1).await;
    drop(lock);
    queued(0).await;
}

#[tokio::test]
async fn a_lost_lock_rejects_writes_and_a_waiter_queues_again() {
    let (_cluster, client) = single().await;
    let first = client.lock("l", TTL).await.unwrap();
    let revoke = async {
        until(async || client.range(Keys::prefix("l/")).await.unwrap().count == 2).await;
        let waiter = client.range(Keys::prefix("l/")).await.unwrap().kvs.into_iter().find(|kv| kv.key != first.key());
        client.delete(waiter.unwrap().key).await.unwrap();
        client.delete(first.key()).await.unwrap();
    };
    let second = soon(async { tokio::join!(client.lock("l", TTL), first.lost(), revoke).0 }).await.unwrap();
    assert!(second.token() > first.token());
    assert!(first.is_lost());
    assert_fails(first.put("k", "").await, Reason::LockLost, Outcome::NotApplied);
    assert_fails(first.write_register("r", "").await, Reason::InvalidArgument, Outcome::NotApplied);
    first.release().await.unwrap();
    second.put("k", "").await.unwrap();
    revoke_all_leases(&client).await;
    assert_fails(second.delete("k").await, Reason::LockLost, Outcome::NotApplied);
    second.release().await.unwrap();
}

#[tokio::test]
async fn a_holder_that_polls_notices_a_deleted_key() {
    let (_cluster, client) = single().await;
    let lock = client.lock("l", Duration::from_secs(5)).await.unwrap();
    client.delete(lock.key()).await.unwrap();
    until(async || lock.is_lost()).await;
}

#[tokio::test]
async fn a_leader_that_cannot_renew_stops_before_the_next_is_elected() {
    let cluster = Testbed::start(3, &[]);
    let leader = cluster.leader();
    let [own, other] = [1, 2].map(|offset| &cluster.members[(leader + offset) % 3]);
    let (isolated, client) = (connect([&own.client_url]).await, connect([&other.client_url]).await);
    // The lease survives a stall of almost two thirds of its TTL.
    let ttl = Duration::from_secs(12);
    let first = isolated.campaign("e", "first", ttl).await.unwrap();
    let mut observer = client.observe("e");
    assert_eq!(soon(observer.next()).await.unwrap().value, "first");
    tokio::time::sleep(ttl + Duration::from_secs(1)).await;
    assert!(!first.is_lost(), "the lease is renewed");
    own.freeze();
    let second = soon(client.campaign("e", "second", LONG)).await.unwrap();
    assert!(first.is_lost());
    assert_eq!(soon(observer.next()).await.unwrap().value, "second");
    own.resume();
    assert_fails(first.proclaim("late").await, Reason::LockLost, Outcome::NotApplied);
    let (seen, proclaimed) = tokio::join!(soon(observer.next()), second.proclaim("new"));
    proclaimed.unwrap();
    assert_eq!(seen.unwrap().value, "new");
    second.resign().await.unwrap();
    assert_eq!(client.leader("e").await.unwrap(), None);
}

#[tokio::test]
async fn a_waiter_keeps_its_place_when_the_client_fails_over() {
    let (cluster, holder) = single().await;
    let (first, client) = (holder.lock("l", TTL).await.unwrap(), connect(cluster.endpoints()).await);
    let fail_over = async {
        let waiter = async || {
            let queue = holder.range(Keys::prefix("l/")).await.unwrap().kvs;
            queue.into_iter().find(|kv| kv.create_revision > first.token())
        };
        until(async || waiter().await.is_some()).await;
        let place = waiter().await.unwrap().create_revision;
        client.connection().fail_over();
        until(async || waiter().await.is_some_and(|kv| kv.mod_revision > place)).await;
        first.release().await.unwrap();
        place
    };
    let (second, place) = tokio::join!(soon(client.lock("l", TTL)), fail_over);
    let second = second.unwrap();
    assert_eq!(second.token(), place);
    second.put("k", "").await.unwrap();
}
