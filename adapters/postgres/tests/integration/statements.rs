//! Parameters, results and failures of named statements.

use quorate_proto::quorate::v1 as pb;
use quorate_testbed::Testbed;
use serde_json::json;

use crate::shop::{Shop, assert_contains, sale, share};

#[test]
fn a_failed_statement_aborts_both_sides_and_names_the_cause() {
    let mut shop = Shop::without_adapter(Testbed::start(1, &[]));
    shop.config["statements"]["large"] = json!({"sql": "SELECT repeat('x', 1000) FROM generate_series(1, 300)"});
    shop.restart_adapter();
    for (name, parameters, cause) in [
        ("charge#2", r#"["alice",100]"#, "accounts_balance_check"),
        ("charge#2", r#"["bob",1]"#, r#"statement "charge": affected 0 rows, expected 1"#),
        ("charge#2", r#"["alice"]"#, "got 1 parameters, expected 2"),
        ("charge#2", r#"["alice",1.5]"#, "invalid input syntax for type integer"),
        ("charge#2", r#"["alice",{}]"#, "parameter $2"),
        ("charge#2", "alice", "must be a JSON array"),
        // This deferred constraint fails in PREPARE TRANSACTION itself.
        ("record#2", r#"["pear","bob"]"#, "sales_account_fkey"),
        ("large", "", "return fewer rows"),
        ("SELECT 1", "", "not in the adapter's configuration"),
    ] {
        let mut request = sale("apple");
        request.shares[1].operations.extend(share("", &[(name, parameters)]).operations);
        assert_contains(&shop.execute(request).unwrap().message, cause);
        assert!(shop.settled_sales().is_empty());
    }
    shop.execute(sale("o'clock; --")).unwrap();
    assert_eq!(shop.settled_sales(), ["o'clock; --"]);

    shop.set("synchronous-timeout", "100ms");
    shop.set("synchronous", "ANY 1 (elsewhere)");
    assert_contains(&shop.execute(sale("apple")).unwrap().message, "replication");
    assert_eq!(shop.settled_sales().len(), 1);
}

#[test]
fn check_names_a_cluster_that_recovery_could_not_ask() {
    let mut shop = Shop::without_adapter(Testbed::start(1, &[]));
    for (cluster, cause) in [
        (json!({"endpoints": ["127.0.0.1:99999"]}), "clusters[0]: endpoint 127.0.0.1:99999: invalid port"),
        (json!({"secretDir": "missing"}), "missing cannot be read"),
        (json!({"endpoints": [shop.address]}), "refused"),
    ] {
        shop.config["clusters"][0] = cluster;
        assert_contains(&shop.run(&["check"]).unwrap_err(), cause);
    }
}

#[test]
fn values_round_trip_and_bad_statements_prevent_startup() {
    let mut shop = Shop::without_adapter(Testbed::start(1, &[]));
    let sql = "SELECT $1::numeric a, $2::text[] b, $3::json c, $4::date d, $5::bool e, $6::int f, $7::int[] g,
        current_setting('transaction_isolation') h -- a comment";
    shop.config["statements"]["echo"] = json!({"sql": sql});
    shop.config["database"]["isolation"] = "Serializable".into();
    shop.restart_adapter();
    let values =
        r#"[12345678901234567890.10, ["é\"\\,", null, "NULL"], {"k":[1]}, "2026-01-31", true, null, [[1],[2]]]"#;
    let request = pb::ExecuteRequest { shares: vec![share("billing", &[("echo", values)])], ..Default::default() };
    assert_eq!(
        shop.execute(request).unwrap().participants[0].kvs[0].value,
        concat!(
            r#"[{"a":12345678901234567890.10,"b":["é\"\\,",null,"NULL"],"c":{"k":[1]},"d":"2026-01-31","#,
            r#""e":true,"f":null,"g":[[1],[2]],"h":"serializable"}]"#
        )
    );

    assert_contains(&shop.run(&["check"]).unwrap(), "charge, echo, record");
    for (sql, cause) in [
        ("COMMIT", "use one SELECT"),
        ("", "use one SELECT"),
        ("SELECT 1; COMMIT", "multiple commands"),
        ("SELECT * FROM missing", r#"statement "echo": relation "missing" does not exist"#),
    ] {
        shop.config["statements"]["echo"]["sql"] = sql.into();
        assert_contains(&shop.run(&["serve"]).unwrap_err(), cause);
    }
    shop.postgres.sql("ALTER SYSTEM SET max_prepared_transactions = 0");
    shop.postgres.sql("CHECKPOINT");
    shop.postgres.crash();
    assert_contains(&shop.run(&["serve"]).unwrap_err(), "max_prepared_transactions is 0");
}

#[test]
fn settings_and_session_locks_do_not_reach_the_next_caller() {
    let mut shop = Shop::without_adapter(Testbed::start(1, &[]));
    shop.config["database"]["connections"] = 1.into();
    let sql = "SELECT set_config('search_path', 'elsewhere', false), pg_advisory_lock(7)::text";
    shop.config["statements"]["leak"] = json!({"sql": sql});
    shop.restart_adapter();
    let request = pb::ExecuteRequest { shares: vec![share("billing", &[("leak", "[]")])], ..Default::default() };
    assert_eq!(shop.execute(request).unwrap().participants[0].kvs.len(), 1);
    shop.execute(sale("apple")).unwrap();
    assert_eq!(shop.settled_sales(), ["apple"]);
    assert_eq!(shop.postgres.sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 7"), "0");
}
