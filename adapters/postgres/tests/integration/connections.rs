//! Tests of unresponsive database hosts and of the connection limit.

use std::net::TcpListener;
use std::time::Duration;

use quorate_testbed::{Testbed, wait_for};
use tokio::time::timeout;

use crate::protocol::request;
use crate::shop::{Shop, sale, share};

#[test]
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
fn a_hung_host_is_skipped_and_abandoned_backends_count_against_the_limit() {
    let mut shop = Shop::without_adapter(Testbed::start(1, &[]));
    // The kernel accepts connections to this port, and nothing ever responds.
    let hung = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://shop@{},127.0.0.1:{}/postgres", hung.local_addr().unwrap(), shop.postgres.port);
    shop.config["database"]["url"] = url.into();
    shop.config["database"]["connections"] = 1.into();
    shop.restart_adapter();
    shop.execute(sale("apple")).unwrap();
    assert_eq!(shop.settled_sales(), ["apple"]);

    let set_standbys = |names: &str| {
        shop.postgres.sql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'"));
        shop.postgres.sql("SELECT pg_reload_conf()");
    };
    let count = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%PREPARE TRANS%'";
    let waiting = || shop.postgres.sql(count);
    // Each call is cancelled while its PREPARE TRANSACTION waits for the missing standby.
    let mut number = 0;
    let mut abandon_a_prepare = || {
        number += 1;
        let (mut participant, mut request) = (shop.participant(), request(&shop, number));
        request.share = Some(share("billing", &[("record", r#"["pear",null]"#)]));
        shop.runtime
            .block_on(async { timeout(Duration::from_millis(300), participant.prepare(request)).await.is_err() })
    };
    set_standbys("missing");
    wait_for("a backend that waits for the standby", || (abandon_a_prepare() && waiting() != "0").then_some(()));
    for _ in 0..3 {
        assert!(abandon_a_prepare(), "the only connection is taken");
        assert_eq!(waiting(), "1");
    }
    set_standbys("");
    let vote = shop.call(shop.participant().prepare(request(&shop, 1_000))).unwrap();
    assert!(vote.yes, "{vote:?}");
}
