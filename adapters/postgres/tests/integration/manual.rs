//! Runs the manual's examples that need a database.

use std::process::Command;

use quorate_testbed::postgres::output;
use quorate_testbed::{ManualExample, program};

use crate::shop::Shop;

/// Runs a script in the cluster's directory, with `quoratectl` and `psql` connected to the shop.
pub fn shell(shop: &Shop, script: &str) -> Result<String, String> {
    let programs = program("quoratectl").with_file_name("");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let variables = [
        ("PATH", path),
        ("ETCDCTL_ENDPOINTS", shop.cluster.endpoints().join(",")),
        ("PGHOST", "127.0.0.1".to_owned()),
        ("PGPORT", shop.postgres.port.to_string()),
        ("PGUSER", "shop".to_owned()),
        ("PGDATABASE", "postgres".to_owned()),
    ];
    output(Command::new("bash").args(["-ec", script]).current_dir(shop.cluster.dir()).env_clear().envs(variables))
}

/// Checks the sample output in a shop without sales, and then reverts the changes.
pub fn check_examples(shop: &Shop) {
    // This is the state after the page's Python example.
    shell(shop, "quoratectl put apples 4").unwrap();
    shop.postgres.sql("UPDATE accounts SET balance = 97");

    let commit = ManualExample::new("develop/postgres.md", "tx execute");
    commit.check(&shell(shop, &commit.commands()).unwrap());
    let abort = ManualExample::new("develop/participants.md", "tx execute");
    abort.check(&shell(shop, &abort.commands()).unwrap_err());

    shell(shop, "quoratectl del apples").unwrap();
    shop.postgres.sql("UPDATE accounts SET balance = 100");
    assert!(shop.settled_sales().is_empty());
}
