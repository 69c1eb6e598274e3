//! Tests how the client reports a commit that a participant has not applied yet.

use std::time::Duration;

use quorate_client::proto::quorate::v1 as pb;
use quorate_client::proto::quorate::v1::transactions_client::TransactionsClient;
use quorate_client::{Error, Outcome, Reason, Transaction, Txn, all_applied};

use crate::{assert_fails, configure, single, soon, until};

const SHORT: Duration = Duration::from_secs(1);

#[tokio::test]
async fn a_client_can_check_or_wait_until_all_participants_have_applied_a_commit() {
    let ((a, client), (b, _)) = (single().await, single().await);
    for cluster in [&a, &b] {
        configure(cluster, "participant/a", &a.endpoints()[0]).await;
        configure(cluster, "participant/b", &b.endpoints()[0]).await;
    }
    let write = |key| Transaction::new().on("a", Txn::new().get("old").put(key, "")).on("b", Txn::new().put(key, ""));
    assert!(all_applied(&client.execute(write("old")).await.unwrap()));

    // Participant `a` votes yes, and is then given a replication policy under which it cannot confirm the commit.
    let (short_client, mut stub) = (client.with_timeout(SHORT), TransactionsClient::new(client.connection()));
    b.members[0].freeze();
    let undecided = short_client.execute(write("new")).await.unwrap_err();
    let retry = write("new").client_id(undecided.client_id().unwrap());
    until(async || !stub.list(pb::ListTransactionsRequest::default()).await.unwrap().get_ref().in_doubt.is_empty())
        .await;
    configure(&a, "synchronous-timeout", "100ms").await;
    configure(&a, "synchronous", "ANY 1 (nowhere)").await;
    b.members[0].resume();
    let mut result = None;
    until(async || {
        result = short_client.execute(retry.clone()).await.ok();
        result.is_some()
    })
    .await;
    let committing = result.unwrap();
    assert!(!all_applied(&committing));
    assert_fails(client.with_timeout(SHORT / 10).wait_applied(&committing).await, Reason::Committing, Outcome::Applied);

    // A caller that does not send `allow-committing` gets an error instead of a response while the commit is not fully
    // applied.
    until(async || {
        let mut request = tonic::Request::new(pb::ExecuteRequest::from(retry.clone()));
        request.set_timeout(SHORT);
        let error = Error::from(stub.execute(request).await.unwrap_err());
        (error.reason(), error.outcome()) == (Reason::Committing, Outcome::Applied)
    })
    .await;

    configure(&a, "synchronous", "MAJORITY").await;
    let applied = soon(client.wait_applied(&committing)).await.unwrap();
    assert!(all_applied(&applied) && applied.participants.iter().all(|one| one.revision > 0), "{applied:?}");
    assert_eq!(applied.participants[0].kvs[0].key, "old");
}
