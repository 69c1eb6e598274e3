//! Tests synchronous replication on real processes: how a write reports the members that did not acknowledge it, and
//! how a write is rolled back.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::common::{Cluster, Member, put_request, until, with_headers};
use quorate_proto::admin::v1::Replication;
use quorate_proto::etcdserverpb::request_op::Request::RequestPut;
use quorate_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RequestOp, TxnRequest};
use tonic::{Code, Response, Status};

/// The name of an environment variable and its default value. The variable sets how many times the test kills the
/// leader between the log entry that stores a pending write and the entry that executes or discards it.
const KILLS: (&str, usize) = ("TEST_KILLS", 4);

async fn put(member: &Member, key: &str, headers: &[(&'static str, &str)]) -> Result<Response<PutResponse>, Status> {
    member.kv().put(with_headers(put_request(key, "v"), headers)).await
}

fn trailer(response: &Response<PutResponse>, name: &str) -> Option<String> {
    response.metadata().get(name).map(|value| value.to_str().expect("plain text").to_owned())
}

async fn configure(member: &Member, settings: &[(&str, &str)]) {
    until("settings are changed", || async { member.configure(settings).await.ok() }).await;
}

/// Waits until the leader's replication status satisfies `is_so`.
async fn standing(cluster: &Cluster, is_so: impl Fn(&Replication) -> bool) -> Replication {
    until("the leader says how replication stands", || async {
        for member in &cluster.members {
            let standing = member.status().await.and_then(|status| status.replication);
            if let Some(standing) = standing.filter(|standing| is_so(standing)) {
                return Some(standing);
            }
        }
        None
    })
    .await
}

#[tokio::test]
async fn a_write_reports_acknowledging_and_missing_members() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader().await;
    // Retry, because the cluster version is raised only shortly after startup.
    let first =
        until("all acknowledge", || async { put(&cluster.members[leader], "a", &[("quorate-ack", "all")]).await.ok() });
    let acked = trailer(&first.await, "quorate-acked").expect("it says who");
    assert!(["m0", "m1", "m2"].iter().all(|name| acked.contains(&format!("{name}="))), "{acked}");
    let plain = put(&cluster.members[leader], "a", &[]).await.expect("a majority is there");
    assert_eq!(trailer(&plain, "quorate-acked"), None);
    let serving = put(&cluster.members[(leader + 1) % 3], "a", &[("quorate-ack", "ANY 2 (m0, m1)")]).await;
    assert!(trailer(&serving.expect("both are there"), "quorate-acked").is_some());
    let mistyped = [("quorate-ack", "ANY 2 (m0, zone-z)"), ("quorate-ack-timeout", "300ms")];
    let refused = put(&cluster.members[leader], "a", &mistyped).await.expect_err("the domain has no member");
    assert!(refused.message().ends_with("; no member is in zone-z: there are m0, m1, m2"), "{refused:?}");

    let down = (leader + 2) % 3;
    cluster.members[down].kill();
    let headers = [("quorate-ack", "ALL"), ("quorate-ack-timeout", "700ms")];
    for at in [leader, (leader + 1) % 3] {
        let key = format!("k{at}");
        let refused = put(&cluster.members[at], &key, &headers).await.expect_err("one member is down");
        let why = format!("replication: 2/3 replicas acknowledged; missing: m{down}; the write is committed");
        assert_eq!((refused.code(), refused.message()), (Code::AlreadyExists, &why[..]));
        assert_eq!(cluster.members[at].get(&key).await.expect("reads"), Some("v".to_owned()), "the write is committed");
        let rolling_back = [headers[0], headers[1], ("quorate-on-timeout", "rollback")];
        let refused = put(&cluster.members[at], "dropped", &rolling_back).await.expect_err("one member is down");
        let why = format!("replication: 2/3 replicas acknowledged; missing: m{down}; the write was rolled back");
        assert_eq!((refused.code(), refused.message()), (Code::Aborted, &why[..]));
        assert_eq!(cluster.members[at].get("dropped").await.expect("reads"), None, "it never was");
    }
    // If the request has no `quorate-ack-timeout` header, the response must still arrive before the client's gRPC
    // deadline.
    let refused = until("a response arrives before the deadline", || async {
        let mut with_deadline = with_headers(put_request("a", ""), &[("quorate-ack", "ALL")]);
        with_deadline.set_timeout(Duration::from_secs(2));
        let refused = cluster.members[leader].kv().put(with_deadline).await.expect_err("one member is down");
        Some(refused).filter(|refused| !matches!(refused.code(), Code::Cancelled | Code::DeadlineExceeded))
    })
    .await;
    assert!(refused.message().starts_with("replication: 2/3 replicas acknowledged"), "{refused:?}");
    let acked = refused.metadata().get("quorate-acked").expect("it says who has it").to_str().expect("plain text");
    assert!(acked.contains(&format!("m{leader}")) && !acked.contains(&format!("m{down}")), "{acked}");
    let held =
        put(&cluster.members[leader], "kept", &[("quorate-ack", "any 2 (*)"), ("quorate-on-timeout", "rollback")]);
    assert!(trailer(&held.await.expect("two are there"), "quorate-acked").is_some());
    assert_eq!(cluster.members[leader].get("kept").await.expect("reads"), Some("v".to_owned()));
}

#[tokio::test]
async fn invalid_replication_headers_are_rejected_before_the_write() {
    let cluster = Cluster::start(1, &[]);
    cluster.leader().await;
    let member = &cluster.members[0];
    for (headers, part) in [
        ([("quorate-ack", "ANY 2 (a")], "quorate-ack: \"ANY 2 (a\": column 9: continue with a comma"),
        ([("quorate-ack-timeout", "never")], "quorate-ack-timeout"),
        ([("quorate-on-timeout", "undo")], "use report or rollback"),
        ([("quorate-on-timeout", "Rollback")], "asks for a MAJORITY only"),
        ([("quorate-ack-timeout", "1s")], "asks for a MAJORITY only"),
    ] {
        let refused = put(member, "a", &headers).await.expect_err(part);
        assert!(refused.code() == Code::InvalidArgument && refused.message().contains(part), "{refused:?}");
    }
    assert_eq!(member.get("a").await.expect("reads"), None);
    let reads_only = member.kv().txn(with_headers(TxnRequest::default(), &[("quorate-ack", "ALL")])).await;
    assert!(reads_only.expect_err("nothing is written").message().contains("only reads"));
    let range = RangeRequest { key: "a".into(), ..RangeRequest::default() };
    member.kv().range(with_headers(range, &[("quorate-ack", "ALL")])).await.expect("a read ignores the policy");
}

#[tokio::test]
async fn a_required_member_that_is_down_blocks_or_degrades_writes() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader().await;
    let down = (leader + 1) % 3;
    let policy = format!("FIRST 2 (m{down}, m{leader})");
    configure(&cluster.members[leader], &[("synchronous", &policy), ("synchronous-timeout", "700ms")]).await;
    until("both members acknowledge", || async { put(&cluster.members[leader], "a", &[]).await.ok() }).await;
    assert!(standing(&cluster, |standing| standing.satisfied).await.missing.is_empty());

    cluster.members[down].kill();
    let blocked = put(&cluster.members[leader], "b", &[]).await.expect_err("it is named");
    let why = format!("replication: 1/2 replicas acknowledged; missing: m{down}; the write is committed");
    assert_eq!(blocked.message(), why);
    let blocked = standing(&cluster, |standing| !standing.satisfied).await;
    assert_eq!((blocked.degraded, blocked.missing), (false, vec![format!("m{down}")]));
    assert!(blocked.behind.iter().any(|lag| lag.failure_domain == format!("m{down}") && lag.entries > 0));

    configure(&cluster.members[leader], &[("on-unavailable", "degrade")]).await;
    let degraded = put(&cluster.members[leader], "c", &[]).await.expect("it is not waited for");
    assert_eq!(trailer(&degraded, "quorate-degraded"), Some(format!("m{down}")));
    assert!(standing(&cluster, |standing| !standing.satisfied).await.degraded);

    cluster.run(down, "new");
    standing(&cluster, |standing| standing.satisfied && !standing.degraded).await;
    let again = until("it acknowledges again", || async {
        let response = put(&cluster.members[leader], "d", &[]).await.ok()?;
        trailer(&response, "quorate-degraded").is_none().then_some(response)
    });
    assert!(trailer(&again.await, "quorate-acked").is_some_and(|acked| acked.contains(&format!("m{down}"))));
}

/// Whether a local read at this member finds the key.
async fn shows(member: &Member, key: &str) -> bool {
    let range = RangeRequest { key: key.to_owned().into(), serializable: true, ..RangeRequest::default() };
    member.kv().range(range).await.is_ok_and(|found| found.into_inner().count > 0)
}

/// The test kills the leader while a write waits for a paused member. The next leader then executes or discards the
/// write. The write's response, the concurrent reads and the final state must all agree on which of the two happened.
#[tokio::test]
async fn a_write_with_the_rollback_policy_is_never_half_applied_after_a_leader_crash() {
    let kills = std::env::var(KILLS.0).ok().and_then(|kills| kills.parse().ok()).unwrap_or(KILLS.1);
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader().await;
    until("all acknowledge", || async { put(&cluster.members[leader], "a", &[("quorate-ack", "all")]).await.ok() })
        .await;
    let mut ends = [0; 3];
    for kill in 0..kills {
        let leader = cluster.leader().await;
        let (taker, hanging) = ((leader + 1) % 3, (leader + 2) % 3);
        let key = format!("kill{kill}");
        // In even rounds, the killed leader is restarted before the write times out. In odd rounds, it stays down until
        // the write has returned.
        let comes_back = kill % 2 == 0;
        let timeout = if comes_back { "60s" } else { "1s" };
        cluster.members[hanging].freeze();
        let before = until("it runs", || cluster.members[taker].status()).await.applied_index;
        let (is_over, was_seen) = (AtomicBool::new(false), AtomicBool::new(false));
        let headers = [("quorate-ack", "ALL"), ("quorate-ack-timeout", timeout), ("quorate-on-timeout", "rollback")];
        let kv = cluster.members[taker].kv();
        let message = PutRequest { key: key.clone().into(), value: "v".into(), ..PutRequest::default() };
        let writing = tokio::spawn({
            let (mut kv, request) = (kv, with_headers(message, &headers));
            async move { kv.put(request).await }
        });
        until("the write is kept", || async {
            cluster.members[taker].status().await.filter(|status| status.applied_index > before)
        })
        .await;
        cluster.members[leader].kill();
        cluster.members[hanging].resume();
        if comes_back {
            cluster.run(leader, "new");
        }
        let reading = async {
            while !is_over.load(Ordering::Relaxed) {
                for at in [taker, hanging] {
                    let sees = shows(&cluster.members[at], &key).await;
                    was_seen.fetch_or(sees, Ordering::Relaxed);
                }
            }
        };
        let answered = async {
            let answer = writing.await.expect("no panic");
            is_over.store(true, Ordering::Relaxed);
            answer
        };
        let (answer, ()) = tokio::join!(answered, reading);
        if !comes_back {
            cluster.run(leader, "new");
        }
        let is_stored =
            until("it can be read", || async { cluster.members[taker].get(&key).await.ok() }).await.is_some();
        let end = match &answer {
            Ok(_) => 0,
            Err(status) if status.code() == Code::Aborted => 1,
            Err(_) => 2,
        };
        ends[end] += 1;
        assert!(end != 0 || is_stored, "kill {kill}: acknowledged and gone");
        assert!(end != 1 || !is_stored, "kill {kill}: said to be rolled back, and it is there: {answer:?}");
        assert!(is_stored || !was_seen.load(Ordering::Relaxed), "kill {kill}: it was read, and is gone: {answer:?}");
    }
    println!("{kills} leaders killed: {} writes executed, {} rolled back, {} unknown", ends[0], ends[1], ends[2]);
    assert!(ends[0] > 0 && ends[1] > 0, "both happen: {ends:?}");
}

#[tokio::test]
async fn a_member_that_resumes_after_a_pause_uses_the_current_settings() {
    let cluster = Cluster::start(3, &[]);
    let leader = &cluster.members[cluster.leader().await];
    let follower = &cluster.members[(cluster.leader().await + 1) % 3];
    until("all acknowledge", || async { put(leader, "a", &[("quorate-ack", "ALL")]).await.ok() }).await;
    follower.freeze();
    // The follower must apply this backlog before it reaches the new settings.
    for round in 0..100 {
        let puts = (0..100).map(|n| PutRequest { key: format!("{round}/{n}").into(), ..PutRequest::default() });
        let operations = puts.map(|put| RequestOp { request: Some(RequestPut(put)) }).collect();
        leader.kv().txn(TxnRequest { success: operations, ..TxnRequest::default() }).await.expect("it is written");
    }
    configure(leader, &[("synchronous", "ALL"), ("synchronous-timeout", "60s")]).await;
    // A member treats its copy of the cluster settings as current for two seconds. Wait until the follower's copy has
    // expired.
    tokio::time::sleep(Duration::from_secs(2)).await;
    follower.resume();
    let put = put(follower, "b", &[]).await.expect("all are there");
    let acked = trailer(&put, "quorate-acked").expect("the settings ask for all replicas");
    assert!(["m0", "m1", "m2"].iter().all(|name| acked.contains(&format!("{name}="))), "{acked}");
}
