//! Kills each process at each step of the protocol.

use quorate_proto::quorate::v1 as pb;
use quorate_testbed::faults::Breakpoint::{self, After, Before};
use quorate_testbed::faults::PausedConnection;
use quorate_testbed::{free_port, wait_for};

use crate::shop::{Shop, assert_contains, sale};

/// The protocol steps at which a process is killed. Each is paired with the transaction's outcome (true for commit), or
/// with `None` if the outcome is not decided yet.
const STEPS: [(Breakpoint, Option<bool>); 8] = [
    (Before("BEGIN ISOLATION"), None),
    (Before("PREPARE TRANSACTION"), None),
    (After("PREPARE TRANSACTION"), None),
    (After("INSERT INTO quorate.votes"), None),
    (Before("COMMIT PREPARED"), Some(true)),
    (After("COMMIT PREPARED"), Some(true)),
    (Before("ROLLBACK PREPARED"), Some(false)),
    (After("ROLLBACK PREPARED"), Some(false)),
];

fn abort_after_prepare(shop: &Shop, id: &str, step: Breakpoint) -> PausedConnection {
    let vote = shop.pause_at(After("PREPARE TRANSACTION"), || shop.begin(sale(id)));
    shop.pause_at(step, || {
        let abort = pb::ResolveRequest { id: shop.open_transactions().remove(0).id, ..Default::default() };
        shop.call(shop.coordinator().resolve(abort)).unwrap();
        drop(vote);
    })
}

fn crash_at_every_step(crash: impl Fn(&mut Shop)) {
    let mut shop = Shop::open();
    for (index, (step, outcome)) in STEPS.into_iter().enumerate() {
        eprintln!("crash at {step:?}");
        let id = format!("sale-{index}");
        let pause = match outcome {
            Some(false) => abort_after_prepare(&shop, &id, step),
            _ => shop.pause_at(step, || shop.begin(sale(&id))),
        };
        crash(&mut shop);
        drop(pause);
        let is_sold = shop.settled_sales().contains(&id);
        assert!(outcome.is_none_or(|commits| commits == is_sold), "{step:?}");
    }
    shop.execute(sale("last")).unwrap();
    assert_eq!(shop.settled_sales()[0], "last");
}

#[test]
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
fn transactions_stay_atomic_when_the_coordinator_is_killed_at_any_step() {
    crash_at_every_step(|shop| {
        let member = &mut shop.cluster.members[0];
        member.kill();
        member.start();
        member.wait_ready();
    });
}

#[test]
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
fn transactions_stay_atomic_when_the_adapter_is_killed_at_any_step() {
    crash_at_every_step(Shop::restart_adapter);
}

#[test]
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
fn transactions_stay_atomic_when_the_database_is_killed_at_any_step() {
    crash_at_every_step(|shop| shop.postgres.crash());
}

#[test]
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
fn recovery_fetches_a_decision_that_the_coordinator_could_not_deliver() {
    let mut shop = Shop::open();
    shop.postgres.sql("BEGIN; PREPARE TRANSACTION 'another manager'");
    let _lost = shop.pause_at(Before("COMMIT PREPARED"), || shop.begin(sale("apple")));
    shop.kill_adapter();
    let id = shop.open_transactions().remove(0).id;
    let refusal = shop.run(&["resolve", &id, "abort", "--coordinator-is-gone"]).unwrap_err();
    assert_contains(&refusal, "recorded the transaction as committed");
    shop.config["clusters"][0]["secretDir"] = "missing".into();
    assert_contains(&shop.run(&["resolve", &id, "abort", "--coordinator-is-gone"]).unwrap_err(), "could not be asked");
    shop.config["clusters"][0]["secretDir"].take();

    // Move the adapter to an address that the coordinator does not know, and make one of its statements invalid.
    // Recovery must still succeed.
    shop.address = format!("127.0.0.1:{}", free_port());
    shop.config["listen"] = shop.address.clone().into();
    shop.config["statements"]["record"]["sql"] = "SELECT * FROM missing".into();
    shop.restart_adapter();
    wait_for("recovery", || shop.adapter_log().contains("recovered a prepared transaction").then_some(()));
    shop.postgres.sql("ROLLBACK PREPARED 'another manager'");
    shop.set("participant/billing", &format!("http://{}", shop.address));
    assert_eq!(shop.settled_sales(), ["apple"]);
}

#[test]
#[ignore = "needs PostgreSQL: `cargo xtask test postgres`"]
fn a_restored_coordinator_leaves_the_decision_to_the_administrator() {
    let mut shop = Shop::open();
    shop.execute(sale("fig")).unwrap();
    let backup = shop.cluster.dir().join("backup.db");
    let mut save = std::process::Command::new(quorate_testbed::program("quorate-backup"));
    quorate_testbed::postgres::output(save.args(["--endpoints", &shop.cluster.endpoints()[0], "save"]).arg(&backup))
        .unwrap();
    let _lost = shop.pause_at(After("PREPARE TRANSACTION"), || shop.begin(sale("apple")));
    shop.cluster.members[0].kill();
    let listed = shop.run(&["list"]).unwrap();
    let id = listed.split('\t').next().unwrap();
    assert_contains(&shop.run(&["resolve", id, "abort"]).unwrap_err(), "--coordinator-is-gone");

    let member = &mut shop.cluster.members[0];
    std::fs::remove_dir_all(&member.data_dir).unwrap();
    member.flags.push(format!("--restore-from={}", backup.display()));
    member.flags.push("--confirm-participants".to_owned());
    member.start();
    member.wait_ready();
    assert_eq!(shop.run(&["resolve", id, "abort"]).unwrap(), format!("{id} aborted"));
    shop.execute(sale("pear")).unwrap();
    assert_eq!(shop.settled_sales(), ["fig", "pear"]);
}
