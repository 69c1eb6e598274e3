//! Tests restores and undos to a time while the wall clocks of real processes step and differ.

use std::time::Duration;

use jiff::Timestamp;
use quorate_client::Client;
use quorate_testbed::Testbed;
use quorate_testbed::faults::ShiftedClock;

use super::undo::quoratectl;
use super::{ArchiveRig, ArchiverProcess, connect, put};

const TEN_YEARS_MS: i64 = 10 * 365 * 86_400_000;

fn start_with_clock() -> (Testbed, ShiftedClock) {
    let mut cluster = Testbed::configure(1, "http", &[]);
    let clock = ShiftedClock::new(&cluster.dir().join("clock"));
    cluster.members[0].spawn(|command| command.envs(clock.env())).unwrap();
    cluster.members[0].wait_ready();
    (cluster, clock)
}

/// Starts an archiver that shares the member's clock.
fn archive_with(rig: &mut ArchiveRig, cluster: &Testbed, clock: &ShiftedClock, flags: &str) -> ArchiverProcess {
    let plain = rig.env.clone();
    rig.env.extend(clock.env().into_iter().map(|(name, value)| (&*name.leak(), value)));
    let archiver = rig.archive(&cluster.endpoints(), flags);
    rig.env = plain;
    archiver.catch_up();
    archiver
}

/// Writes a key, waits until it is archived, and returns the true time.
async fn archived_put(client: &Client, archiver: &ArchiverProcess, key: &str) -> Timestamp {
    let revision = put(client, key).await;
    archiver.wait("the write to be archived", |status| status["window"]["toRevision"] == revision);
    Timestamp::now()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_corrected_jump_of_years_loses_no_restore_point() {
    let ((cluster, clock), mut rig) = (start_with_clock(), ArchiveRig::new());
    let archiver = archive_with(&mut rig, &cluster, &clock, "--max-lag 1s --base-every 2s --keep-for 1h");
    let (client, bases) = (connect(&cluster).await, || rig.objects(".base").len());
    let before = archived_put(&client, &archiver, "before").await;
    archived_put(&client, &archiver, "next").await;
    let count = bases();
    archiver.wait("another base", |_| bases() > count + 1);
    clock.set_offset_ms(TEN_YEARS_MS);
    let (during, count) = (archived_put(&client, &archiver, "during").await, bases());
    archiver.wait("retention to run", |_| bases() > count + 1);
    clock.set_offset_ms(0);
    let after = archived_put(&client, &archiver, "after").await;
    archived_put(&client, &archiver, "last").await;

    let end: Timestamp = archiver.catch_up()["window"]["toTime"].as_str().unwrap().parse().unwrap();
    assert!(end <= Timestamp::now(), "{end}");
    assert_eq!([before, after].map(|time| rig.fetch_keys(&format!("--to-time {time}")).len()), [1, 4]);
    assert_eq!(rig.fetch_keys("").len(), 5);
    let refusal = rig.run(&format!("fetch never.db --to-time {during}"));
    assert!(refusal["message"].to_string().contains("any revision from 3 to 4"), "{refusal}");
    let rows = quoratectl(&rig, &cluster, "history during --no-archive").unwrap();
    let time: Timestamp = rows[0]["time"].as_str().unwrap().parse().unwrap();
    assert!((before..during).contains(&time), "{rows:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_time_that_passed_twice_names_the_revisions_to_choose_from() {
    let ((cluster, clock), mut rig) = (start_with_clock(), ArchiveRig::new());
    let archiver = archive_with(&mut rig, &cluster, &clock, "--max-lag 1s");
    let client = connect(&cluster).await;
    let time = archived_put(&client, &archiver, "a").await;
    archived_put(&client, &archiver, "b").await;
    clock.set_offset_ms(-20_000 - i64::try_from(Timestamp::now().duration_since(time).as_millis()).unwrap());
    archived_put(&client, &archiver, "c").await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    archived_put(&client, &archiver, "d").await;

    let refusal = rig.run(&format!("fetch never.db --to-time {time}"));
    assert!(refusal["message"].to_string().contains("any revision from 2 to 4"), "{refusal}");
    let error = quoratectl(&rig, &cluster, &format!("undo b --to-time {time} --yes")).unwrap_err();
    assert!(error.contains("to 4") && error.contains("clock"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `cargo xtask test slow`"]
async fn the_archive_keeps_one_clock_if_that_of_the_member_changes() {
    let ((cluster, clock), rig) = (start_with_clock(), ArchiveRig::new());
    let (archiver, client) = (rig.archive(&cluster.endpoints(), "--max-lag 1s"), connect(&cluster).await);
    archiver.catch_up();
    for (count, offset_ms) in [(1, -3_600_000), (3, TEN_YEARS_MS)] {
        clock.set_offset_ms(offset_ms);
        let time = archived_put(&client, &archiver, &format!("kept{count}")).await;
        archived_put(&client, &archiver, &format!("omitted{count}")).await;
        let report = rig.succeed(&format!("fetch fetched.db --to-time {time}"));
        assert!(report["warnings"].to_string().contains("by the archiver's clock"), "{report}");
        assert_eq!(rig.fetch_keys(&format!("--to-time {time}")).len(), count);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `cargo xtask test slow`"]
async fn a_step_while_the_archiver_is_down_is_noticed() {
    let ((cluster, clock), mut rig) = (start_with_clock(), ArchiveRig::new());
    let client = connect(&cluster).await;
    drop(archive_with(&mut rig, &cluster, &clock, "--max-lag 1s"));
    put(&client, "a").await;
    let time = Timestamp::now();
    put(&client, "b").await;
    clock.set_offset_ms(3_600_000);
    let archiver = archive_with(&mut rig, &cluster, &clock, "--max-lag 1s");
    archived_put(&client, &archiver, "c").await;
    let refusal = rig.run(&format!("fetch never.db --to-time {time}"));
    assert!(refusal["message"].to_string().contains("any revision from 1 to 2"), "{refusal}");
}
