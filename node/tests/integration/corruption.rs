//! Tests the CORRUPT alarm when an administrator raises it. `consistency_check.rs` tests the same alarm when a
//! consistency check raises it.

use quorate_proto::etcdserverpb::MemberRemoveRequest;
use serde_json::{Value, json};
use tonic::Code;

use crate::common::{Cluster, Member, http, until};
use crate::gateway::post;

pub async fn corrupt_alarm(member: &Member, action: &str, id: u64) -> Value {
    let request = json!({"action": action, "alarm": "CORRUPT", "memberID": id.to_string()});
    post(member, "maintenance/alarm", &[], &request.to_string()).await.into_body()
}

#[tokio::test]
async fn the_corrupt_alarm_stops_all_writes_until_it_is_disarmed() {
    let mut cluster = Cluster::start(3, &["--snapshot-count=5", "--audit-interval=50ms"]);
    for member in &cluster.members {
        member.put_surely("a", "x").await;
    }
    let id = cluster.members[2].status().await.expect("a report").member_id;
    let first = &cluster.members[0];
    post(first, "lease/grant", &[], r#"{"ID":7,"TTL":600}"#).await;
    let listed = json!([{"memberID": id.to_string(), "alarm": "CORRUPT"}]);
    until("the alarm is raised", || async {
        (corrupt_alarm(first, "ACTIVATE", id).await["alarms"] == listed).then_some(())
    })
    .await;
    let (key, retried) = (r#"{"key":"YQ=="}"#, [("quorate-request-id", "7.1")]);
    for (route, headers, request) in [
        ("kv/put", &[][..], key),
        ("kv/put", &retried, key),
        ("kv/put", &[("quorate-ack", "ALL"), ("quorate-on-timeout", "rollback")], key),
        ("kv/deleterange", &[], key),
        ("kv/compaction", &[], r#"{"revision":2}"#),
        ("lease/revoke", &[], r#"{"ID":7}"#),
        ("lock/lock", &[], r#"{"name":"YQ==","lease":7}"#),
        ("register/write", &[], key),
    ] {
        let response = post(&cluster.members[1], route, headers, request).await;
        assert_eq!(response.body()["message"], "etcdserver: corrupt cluster", "{route} {headers:?}");
    }

    cluster.members[1].kill();
    cluster.run(1, "existing");
    let member = &cluster.members[1];
    assert_eq!(until("reads continue", || async { member.get("a").await.ok()? }).await, "x");
    assert_eq!(member.put("a", "y").await.expect_err("the alarm is durable").code(), Code::DataLoss);
    let probe = |path| http(member.client_address(), path).expect("a response");
    assert!(probe("/health").1.contains("ALARM CORRUPT"));
    assert_eq!((probe("/health?exclude=CORRUPT").0, probe("/readyz/data_corruption").0), (200, 503));
    assert_eq!(post(member, "maintenance/alarm", &[], r#"{"alarm":"NOSPACE"}"#).await.body().get("alarms"), None);

    until("the member is removed", || async { member.cluster().member_remove(MemberRemoveRequest { id }).await.ok() })
        .await;
    assert_eq!(corrupt_alarm(member, "DEACTIVATE", id).await["alarms"], listed);
    assert_eq!(post(member, "kv/put", &retried, key).await.status(), 200);
}
