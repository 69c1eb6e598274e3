//! Parameters, results and failures of named statements.

use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::abort_cause::Kind::{InvalidShare, RowCountMismatch, StatementFailed};
use quorate_testbed::Testbed;
use serde_json::json;

use crate::protocol::request;
use crate::shop::{Shop, assert_contains, sale, share};

#[test]
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
fn a_failed_statement_aborts_the_transaction_in_cluster_and_database_and_reports_the_cause() {
    let mut shop = Shop::without_adapter(Testbed::start(1, &[]));
    shop.config["statements"]["large"] = json!({"sql": "SELECT repeat('x', 1000) FROM generate_series(1, 300)"});
    shop.restart_adapter();
    crate::manual::check_examples(&shop);
    for (name, parameters, message, expected) in [
        ("charge#2", r#"["alice",100]"#, "accounts_balance_check", (StatementFailed, "charge", "23514")),
        (
            "charge#2",
            r#"["bob",1]"#,
            r#"statement "charge": affected 0 rows, expected 1"#,
            (RowCountMismatch, "charge", ""),
        ),
        ("charge#2", r#"["alice"]"#, "got 1 parameters, expected 2", (InvalidShare, "charge", "")),
        ("charge#2", r#"["alice",1.5]"#, "invalid input syntax for type integer", (StatementFailed, "charge", "22P02")),
        ("charge#2", r#"["alice",{}]"#, "parameter $2", (InvalidShare, "charge", "")),
        ("charge#2", "alice", "must be a JSON array", (InvalidShare, "charge", "")),
        // This deferred constraint fails after the last statement.
        ("record#2", r#"["pear","bob"]"#, "sales_account_fkey", (StatementFailed, "", "23503")),
        ("large", "", "return fewer rows", (InvalidShare, "large", "")),
        ("SELECT 1", "", "not in the adapter's configuration", (InvalidShare, "SELECT 1", "")),
    ] {
        let mut request = sale("apple");
        request.shares[1].operations.extend(share("", &[(name, parameters)]).operations);
        let aborted = shop.execute(request).unwrap();
        assert_contains(&aborted.message, message);
        let cause = aborted.abort_cause.unwrap();
        assert_eq!((cause.kind(), &*cause.statement, &*cause.sqlstate), expected, "{message}");
        assert_eq!((&*cause.participant, cause.retryable), ("billing", false), "{message}");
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
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
fn check_command_reports_a_cluster_that_recovery_cannot_query() {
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
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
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
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
fn session_settings_roles_and_locks_do_not_leak_to_the_next_caller() {
    let mut shop = Shop::without_adapter(Testbed::start(1, &[]));
    shop.config["database"]["connections"] = 1.into();
    let sql = "SELECT set_config('search_path', 'elsewhere', false), pg_advisory_lock(7)::text";
    shop.config["statements"]["leak"] = json!({"sql": sql});
    shop.restart_adapter();
    let leak = pb::ExecuteRequest { shares: vec![share("billing", &[("leak", "[]")])], ..Default::default() };
    assert_eq!(shop.execute(leak).unwrap().participants[0].kvs.len(), 1);
    shop.execute(sale("apple")).unwrap();
    assert_eq!(shop.settled_sales(), ["apple"]);
    assert_eq!(shop.postgres.sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 7"), "0");

    // A deferred trigger runs as the role that a statement has set, and the adapter can still commit.
    shop.postgres.sql(
        "CREATE ROLE tenant; GRANT tenant TO shop; CREATE TABLE notes (author text); GRANT ALL ON notes TO tenant;
        CREATE FUNCTION sign() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN UPDATE notes SET author = current_user; RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER sign AFTER INSERT ON notes INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION sign()",
    );
    shop.config["statements"]["role"] = json!({"sql": "SELECT set_config('role', 'tenant', $1)"});
    shop.config["statements"]["note"] = json!({"sql": "INSERT INTO notes VALUES (NULL)"});
    shop.restart_adapter();
    for is_local in ["[true]", "[false]"] {
        let shares = vec![share("billing", &[("role", is_local), ("note", "[]")])];
        assert!(shop.execute(pb::ExecuteRequest { shares, ..Default::default() }).unwrap().commit_decided);
    }
    assert_eq!(shop.settled_sales(), ["apple"]);
    assert_eq!(shop.postgres.sql("SELECT string_agg(author, ' ') FROM notes"), "tenant tenant");

    // The adapter can commit a prepared transaction that another role owns.
    let (id, to) = ("1f.1.1".to_owned(), request(&shop, 1).to);
    let gid = format!("quorate:{:x}:{id}", to.unwrap().cluster_id);
    shop.postgres.sql(&format!("BEGIN; SET LOCAL ROLE tenant; DELETE FROM notes; PREPARE TRANSACTION '{gid}'"));
    shop.call(shop.participant().decide(pb::DecideRequest { id, to, commit: true })).unwrap();
    assert_eq!(shop.postgres.sql("SELECT count(*) FROM notes"), "0");
    shop.execute(sale("pear")).unwrap();
    assert_eq!(shop.settled_sales(), ["apple", "pear"]);
}
