//! Tests the participant protocol, with the test acting as the coordinator.

use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::inspect_response::ShareState;
use quorate_testbed::{Testbed, wait_for};
use tonic::Status;

use crate::shop::{Shop, assert_contains, sale, share};

pub fn request(shop: &Shop, number: u64) -> pb::PrepareRequest {
    let to = Some(shop.call(shop.participant().identify(pb::IdentifyRequest {})).unwrap());
    let share = Some(share("billing", &[("charge", r#"["alice",1]"#)]));
    pb::PrepareRequest { id: format!("1f.1.{number}"), to, share, ..Default::default() }
}

fn prepare(shop: &Shop, number: u64) -> pb::PrepareResponse {
    shop.call(shop.participant().prepare(request(shop, number))).unwrap()
}

fn decide(shop: &Shop, number: u64, commit: bool) -> Result<pb::DecideResponse, Status> {
    let pb::PrepareRequest { id, to, .. } = request(shop, number);
    shop.call(shop.participant().decide(pb::DecideRequest { id, to, commit }))
}

fn inspect(shop: &Shop, number: u64) -> (ShareState, Option<bool>) {
    let report = shop.call(shop.participant().inspect(pb::InspectRequest { id: request(shop, number).id })).unwrap();
    (report.share(), report.commit)
}

#[test]
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
fn repeated_late_and_contradictory_protocol_messages_do_not_change_the_outcome() {
    let mut shop = Shop::open();
    assert_eq!(inspect(&shop, 1), (ShareState::Absent, None));
    let vote = prepare(&shop, 1);
    assert_eq!(vote.reads.as_ref().unwrap().kvs[0].value, r#"[{"balance":99}]"#);
    shop.restart_adapter();
    assert_eq!(prepare(&shop, 1), vote);
    assert_eq!(inspect(&shop, 1), (ShareState::Prepared, None));
    decide(&shop, 1, true).unwrap();
    decide(&shop, 1, true).unwrap();
    assert_eq!(inspect(&shop, 1), (ShareState::Ended, Some(true)));
    assert_contains(&prepare(&shop, 1).reason, "already ended");
    assert_contains(decide(&shop, 1, false).unwrap_err().message(), "it is committed");

    decide(&shop, 2, false).unwrap();
    shop.postgres.crash();
    assert_contains(&prepare(&shop, 2).reason, "already ended");
    assert_contains(decide(&shop, 2, true).unwrap_err().message(), "it is aborted");

    assert!(prepare(&shop, 3).yes);
    shop.postgres.sql(&format!("ROLLBACK PREPARED '{}'", shop.postgres.sql("SELECT gid FROM pg_prepared_xacts")));
    assert_contains(decide(&shop, 3, true).unwrap_err().message(), "rolled back manually");

    let other = pb::ClusterHistory { cluster_id: 7, incarnation: 1 };
    for (request, reason) in [
        (pb::PrepareRequest { to: Some(other), ..request(&shop, 4) }, "is for participant 7"),
        (pb::PrepareRequest { acceptors: vec![other; 3], ..request(&shop, 4) }, "does not support THREE_PHASE"),
    ] {
        assert_contains(&shop.call(shop.participant().prepare(request)).unwrap().reason, reason);
    }

    decide(&shop, 4, false).unwrap();
    shop.postgres.sql("UPDATE quorate.outcomes SET recorded_at = now() - interval '8 days'");
    shop.restart_adapter();
    wait_for("pruning", || (inspect(&shop, 1) == (ShareState::Ended, None)).then_some(()));
    assert_contains(&prepare(&shop, 1).reason, "already ended");
    assert_contains(decide(&shop, 3, true).unwrap_err().message(), "rolled back manually");
    assert_eq!(inspect(&shop, 3), (ShareState::Absent, None));
    assert_eq!(shop.postgres.sql("SELECT balance, (SELECT count(*) FROM quorate.votes) FROM accounts"), "99|0");
    assert_eq!(shop.postgres.prepared(), 0);
}

#[test]
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
fn an_abort_releases_the_row_locks_of_a_prepare_in_progress() {
    let mut shop = Shop::without_adapter(Testbed::start(1, &[]));
    shop.config["statements"]["hang"] = serde_json::json!({"sql": "SELECT pg_sleep(600)::text"});
    shop.config["database"]["statementTimeout"] = "8s".into();
    shop.restart_adapter();
    let assert_released = |shop: &Shop, number| {
        decide(shop, number, false).unwrap();
        assert_eq!(shop.postgres.sql("SELECT balance FROM accounts FOR UPDATE NOWAIT"), "100");
        assert_contains(&prepare(shop, number).reason, "already ended");
    };

    // Case 1: the abort arrives while a statement is still running.
    let (mut participant, mut hanging) = (shop.participant(), request(&shop, 1));
    hanging.share = Some(share("billing", &[("charge", r#"["alice",1]"#), ("hang", "[]")]));
    shop.runtime.spawn(async move { participant.prepare(hanging).await });
    let sleepers = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    wait_for("the statement to start", || (shop.postgres.sql(sleepers) == "1").then_some(()));
    assert_released(&shop, 1);

    // Case 2: the abort arrives after the adapter has died, while its `PREPARE TRANSACTION` is still on the way to the
    // server.
    let (mut participant, delayed) = (shop.participant(), request(&shop, 2));
    let pause = shop.pause_at(quorate_testbed::faults::Breakpoint::Before("PREPARE TRANSACTION"), || {
        shop.runtime.spawn(async move { participant.prepare(delayed).await });
    });
    shop.restart_adapter();
    assert_released(&shop, 2);
    drop(pause);
    assert_eq!(shop.postgres.prepared(), 0);

    // Case 3: a transaction that may wait for locked keys locks no rows until the other participants have voted.
    let waiting = pb::PrepareRequest { may_defer: true, waits: true, ..request(&shop, 3) };
    assert!(shop.call(shop.participant().prepare(waiting)).unwrap().deferred);
    assert_eq!(inspect(&shop, 3), (ShareState::Absent, None));
    assert_eq!(shop.execute(pb::ExecuteRequest { lock_wait_ms: 5_000, ..sale("apple") }).unwrap().message, "");
    assert_eq!(shop.settled_sales(), ["apple"]);
}

#[test]
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
fn row_lock_waits_time_out_and_do_not_block_commit_or_abort_decisions() {
    let mut shop = Shop::open();
    assert!(prepare(&shop, 1).yes);
    let cause = prepare(&shop, 2).abort_cause.unwrap();
    assert_eq!((cause.kind(), cause.retryable, &*cause.sqlstate), (pb::abort_cause::Kind::Conflict, true, "55P03"));

    shop.config["database"]["connections"] = 1.into();
    shop.config["database"]["lockTimeout"] = "8s".into();
    shop.config["database"]["statementTimeout"] = "8s".into();
    shop.restart_adapter();
    let (mut participant, request) = (shop.participant(), request(&shop, 3));
    let waiter = shop.runtime.spawn(async move { participant.prepare(request).await });
    wait_for("a waiter", || {
        (shop.postgres.sql("SELECT count(*) FROM pg_locks WHERE NOT granted") == "1").then_some(())
    });
    decide(&shop, 1, true).unwrap();
    assert!(shop.runtime.block_on(waiter).unwrap().unwrap().get_ref().yes);

    // A second database of the same server can take part in the same transaction.
    shop.postgres.sql("CREATE DATABASE second OWNER shop");
    shop.config["database"]["url"] = format!("postgres://shop@127.0.0.1:{}/second", shop.postgres.port).into();
    shop.config["statements"] = serde_json::json!({"charge": {"sql": "SELECT $1::text, $2::int"}});
    shop.restart_adapter();
    assert_eq!(shop.run(&["list"]).unwrap(), "");
    assert!(prepare(&shop, 3).yes);
    assert_eq!(shop.postgres.prepared(), 2);
}
