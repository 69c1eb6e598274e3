//! The metrics page of running members.

use std::collections::BTreeSet;

use crate::common::{Cluster, Member, http, until};
use quorate_proto::admin::v1::Progress;

/// The names of all metric series, except the series that appear only after a restart or a client call.
fn metrics(member: &Member) -> BTreeSet<String> {
    let (_, page) = http(member.client_address(), "/metrics").expect("a response");
    let names = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    names.map(str::to_owned).collect()
}

#[tokio::test]
async fn every_metric_is_exported_before_its_first_event() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    until("it answers", || async { if member.refuses_clients() { None } else { Some(()) } }).await;
    let first = metrics(member);
    assert!(first.len() > 30, "{first:?}");
    member.put_surely("k", "v").await;
    member.put("", "v").await.expect_err("a key is needed");
    for path in ["/health", "/readyz", "/livez", "/nothing"] {
        http(member.client_address(), path).expect("a response");
    }
    assert_eq!(metrics(member), first);
    let (_, page) = http(member.client_address(), "/metrics").expect("a response");
    for line in [
        r#"etcd_server_healthcheck{name="serializable_read",type="livez"} 1"#,
        r#"etcd_server_healthchecks_total{name="serializable_read",status="success",type="livez"} 1"#,
        r#"etcd_server_healthchecks_total{name="data_corruption",status="error",type="readyz"} 0"#,
        "etcd_server_health_success 1",
        r#"grpc_server_handled_total{grpc_code="Unavailable",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 0"#,
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is missing");
    }
}

#[tokio::test]
async fn the_admin_status_agrees_with_the_metrics() {
    let mut cluster = Cluster::start(3, &["--audit-interval=50ms"]);
    let leader = cluster.leader().await;
    cluster.members[leader].put_surely("k", "v").await;
    // Restart a follower, so that one member learns of the leader without observing an election.
    let late = (leader + 1) % 3;
    cluster.members[late].kill();
    cluster.run(late, "existing");
    for member in &cluster.members {
        until("both say the same", || async {
            let status = member.status().await.filter(|status| status.leader_id != 0)?;
            let (_, page) = http(member.client_address(), "/metrics")?;
            let value = |name: &str| page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
            let counted = (value("quorate_elections_total ")?, value("quorate_pending_entries ")?);
            (counted == (status.elections, status.pending_entries)).then_some(())
        })
        .await;
    }
    until("the leader says how old its last consistency check is, and how far the others are", || async {
        let status = cluster.members[cluster.leader().await].status().await?;
        let is_checked = status.audit_age_ms.is_some_and(|age| age < 10_000);
        let is_known = |peer: &Progress| peer.behind_bytes.is_some() && peer.behind_ms.is_some();
        (is_checked && status.progress.len() == 2 && status.progress.iter().all(is_known)).then_some(())
    })
    .await;
}
