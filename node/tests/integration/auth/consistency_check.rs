//! The consistency check keeps working when authentication is enabled, although it has no user account.

use quorate_testbed::wait_for;

use super::rpc::key;
use super::secured;

#[tokio::test]
async fn consistency_checks_find_no_violations_when_authentication_is_enabled() {
    let cluster = secured(3, &["--audit-interval=50ms"]).await;
    let total = |name: &str| -> u64 {
        let pages: String = cluster.bed.members.iter().filter_map(|member| member.get("/metrics")).collect();
        let samples = pages.lines().filter(|line| line.starts_with(name));
        samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    };
    cluster.app.ok("KV/Put", key("app/k")).await;
    let before = total("quorate_consistency_checks_total");
    wait_for("ten more checks", || (total("quorate_consistency_checks_total") >= before + 10).then_some(()));
    assert_eq!(total("quorate_consistency_violations_total"), 0);
}
