//! Tests of `TestMember`, the member process that applications start in their own tests.

use quorate_client::testing::TestMember;
use quorate_testbed::program;

use crate::{LONG, version};

#[tokio::test]
async fn a_test_member_keeps_its_data_across_a_restart() {
    let mut member = TestMember::start_with(program("quorate-node"), &[]).await.unwrap();
    let client = member.client().await.unwrap().with_timeout(LONG);
    client.put("k", "").await.unwrap();
    member.stop();
    assert!(member.client().await.is_err());
    member.restart().await.unwrap();
    assert_eq!(version(&client, "k").await, 1);
}

#[tokio::test]
async fn a_test_member_that_cannot_start_reports_the_cause() {
    let missing = TestMember::start_with("/nonexistent/quorate-node", &[]).await.unwrap_err();
    assert!(missing.to_string().contains("set QUORATE_NODE"), "{missing}");
    let refused = TestMember::start_with(program("quorate-node"), &["--no-such-flag"]).await.unwrap_err();
    assert!(refused.to_string().contains("no-such-flag"), "{refused}");
}
