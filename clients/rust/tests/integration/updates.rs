//! Tests updates and idempotency keys under failures. Conflicts and repeated calls are tested in
//! `clients/scenarios.json`.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quorate_client::proto::etcdserverpb::lease_client::LeaseClient;
use quorate_client::proto::etcdserverpb::{LeaseTimeToLiveRequest, PutRequest};
use quorate_client::{Error, IdempotencyKey, Keys, Outcome, Reason, Transaction, Txn};

use crate::writes::revoke_all_leases;
use crate::{assert_fails, configure, connect_through_proxy, single, until, version};

#[tokio::test]
async fn an_update_runs_again_only_if_it_certainly_did_not_commit() {
    let (cluster, direct) = single().await;
    let (proxy, client) = connect_through_proxy(&cluster).await;

    // The response to 100 puts is too large to store with the request ID, so the retry learns only that the commit
    // succeeded.
    let runs = AtomicU32::new(0);
    let large = client.update(async |tx| {
        (0..100).for_each(|number| tx.put(format!("large/{number}"), ""));
        Ok::<_, Error>(runs.fetch_add(1, Ordering::Relaxed))
    });
    assert_eq!(proxy.lose_response(large, until(async || version(&direct, "large/0").await > 0)).await.unwrap(), 0);

    let in_doubt = client.update(async |tx| {
        tx.put("k", "");
        Ok(())
    });
    let expire = async {
        until(async || version(&direct, "k").await > 0).await;
        revoke_all_leases(&direct).await;
    };
    assert_fails(proxy.lose_response(in_doubt, expire).await, Reason::SessionExpired, Outcome::Unknown);
    assert_eq!((version(&direct, "large/0").await, version(&direct, "k").await), (1, 1));

    // Deleting a key that the function has read is a conflict too.
    direct.put("deleted", "").await.unwrap();
    let read = direct.update(async |tx| {
        let value = tx.get("deleted").await?;
        direct.delete("deleted").await?;
        tx.put("copy", "");
        Ok::<_, Error>(value)
    });
    assert_eq!(read.await.unwrap(), None);

    // Reading the empty key fails because the key is invalid. The write must not be committed even if the function
    // ignores that error.
    let careless = direct.update(async |tx| {
        assert!(tx.get("").await.is_err());
        tx.put("k", "");
        Ok(())
    });
    assert_fails(careless.await, Reason::InvalidArgument, Outcome::NotApplied);
    assert_eq!(version(&direct, "k").await, 1);
}

#[tokio::test]
async fn concurrent_calls_with_one_idempotency_key_apply_once_and_leave_an_expiring_marker() {
    let (cluster, client) = single().await;
    configure(&cluster, "participant/own", &cluster.endpoints()[0]).await;
    let retention = Duration::from_secs(3_600);
    let once = |key: &str| client.with_idempotency_key(IdempotencyKey::new(key).prefix("done/").retention(retention));

    let tasks = (0..8).map(|_| once("put")).map(|client| tokio::spawn(async move { client.put("k", "").await }));
    let results = futures::future::try_join_all(tasks).await.unwrap();
    let revision = client.get("k").await.unwrap().unwrap().create_revision;
    assert_eq!(version(&client, "k").await, 1);
    for result in results {
        match result {
            Ok(written) => assert_eq!(written.header.unwrap().revision, revision),
            Err(error) => assert_eq!((error.reason(), error.revision()), (Reason::AlreadyApplied, Some(revision))),
        }
    }
    assert_eq!(once("delete").delete("k").await.unwrap().deleted, 1);
    let both_write = Txn::new().if_absent("k").put("k", "").otherwise(Txn::new().delete("k"));
    assert_fails(once("txn").txn(both_write).await, Reason::InvalidArgument, Outcome::NotApplied);

    // Revoking the leases deletes the idempotency markers, and makes the client replace the lease that it has cached.
    revoke_all_leases(&client).await;
    once("put").put("k", "").await.unwrap();
    let transaction = || Transaction::new().on("own", Txn::new().put("k", ""));
    once("execute").execute(transaction()).await.unwrap();
    // If the first call could not attach a lease to the marker key in time, a repeated call attaches it.
    until(async || {
        assert_fails(once("execute").execute(transaction()).await, Reason::AlreadyApplied, Outcome::Applied);
        client.get("done/execute").await.unwrap().unwrap().lease != 0
    })
    .await;
    let markers = client.range(Keys::prefix("done/")).await.unwrap().kvs;
    assert_eq!(markers.len(), 2);
    for marker in markers {
        let request = LeaseTimeToLiveRequest { id: marker.lease, keys: false };
        let lease = LeaseClient::new(client.connection()).lease_time_to_live(request).await.unwrap().into_inner();
        assert!(lease.ttl.unsigned_abs() > retention.as_secs(), "{lease:?}");
    }
}

#[tokio::test]
async fn an_idempotency_key_is_refused_for_other_keys_but_an_update_may_vary_its_keys() {
    let (cluster, client) = single().await;
    configure(&cluster, "participant/own", &cluster.endpoints()[0]).await;
    let once = |key: &str| client.with_idempotency_key(key);
    let update = async |idempotency_key, key| {
        once(idempotency_key)
            .update(async |tx| {
                tx.put(key, "");
                Ok::<_, Error>(())
            })
            .await
    };
    let execute = async |key| once("execute").execute(Transaction::new().on("own", Txn::new().put(key, ""))).await;

    once("put").put("orders/1", "paid").await.unwrap();
    assert_fails(once("put").put("orders/1", "later").await, Reason::AlreadyApplied, Outcome::Applied);
    assert_fails(once("put").put("other", "").await, Reason::InvalidArgument, Outcome::NotApplied);
    assert_fails(update("put", "other").await, Reason::InvalidArgument, Outcome::NotApplied);

    execute("orders/2").await.unwrap();
    assert_fails(execute("orders/2").await, Reason::AlreadyApplied, Outcome::Applied);
    assert_fails(execute("other").await, Reason::InvalidArgument, Outcome::NotApplied);

    update("update", "orders/3").await.unwrap();
    assert_fails(update("update", "other").await, Reason::AlreadyApplied, Outcome::Applied);

    client.put("_idempotency/written-by-0.7", "").await.unwrap();
    assert_fails(once("written-by-0.7").put("other", "").await, Reason::AlreadyApplied, Outcome::Applied);
    assert_eq!(version(&client, "other").await, 0);
}

#[tokio::test]
async fn an_update_keeps_the_leases_of_the_keys_that_it_puts() {
    let (_cluster, client) = single().await;
    let lease = client.lease(Duration::from_secs(600)).await.unwrap();
    for key in ["read", "unread"] {
        client.put_with(PutRequest { key: key.into(), lease: lease.id(), ..PutRequest::default() }).await.unwrap();
    }
    let update = client.update(async |tx| {
        tx.get("read").await?;
        for key in ["read", "unread", "new"] {
            tx.put(key, "updated");
        }
        Ok::<_, Error>(())
    });
    update.await.unwrap();
    for (key, lease) in [("read", lease.id()), ("unread", lease.id()), ("new", 0)] {
        let kv = client.get(key).await.unwrap().unwrap();
        assert_eq!((&kv.value[..], kv.lease), (&b"updated"[..], lease), "{key}");
    }
}
