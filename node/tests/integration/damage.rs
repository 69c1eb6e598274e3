//! Tests that a member never takes a damaged or missing file for one that was never written, and rebuilds what it can.

#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::checkpoints::runs;
use crate::common::{Cluster, Member, until};
use crate::registers;

const SMALL_LOG: &str = "--log-segment-bytes=1048576";
const WITH_CHECKPOINTS: [&str; 3] = [SMALL_LOG, "--snapshot-count=20", "--snapshot-catchup-entries=5"];
const SEGMENT: &str = "log/wal-0000000000000001.seg";
const KEYS: i64 = 25;

async fn filled(count: usize, flags: &[&str], value_bytes: usize) -> Cluster {
    let cluster = Cluster::start_steady(count, flags);
    for n in 0..KEYS {
        cluster.members[0].put_surely(&format!("k{n}"), &format!("value {n:02}{}", ".".repeat(value_bytes))).await;
    }
    all_serve(&cluster).await;
    cluster
}

async fn all_serve(cluster: &Cluster) {
    for at in 0..cluster.members.len() {
        cluster.await_count(at, KEYS).await;
    }
}

/// Overwrites `len_bytes` of a file with zeros, from the last occurrence of `text` on.
fn erase(file: &Path, text: &str, len_bytes: usize) {
    let at = fs::read(file).unwrap().windows(text.len()).rposition(|found| found == text.as_bytes()).unwrap();
    fs::File::options().write(true).open(file).unwrap().write_all_at(&vec![0; len_bytes], at as u64).unwrap();
}

fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let below = fs::read_dir(path).into_iter().flatten().flat_map(|entry| contents(&entry.unwrap().path()));
    below.chain([(path.to_owned(), fs::read(path).unwrap_or_default())]).collect()
}

/// Starts the only member, and returns its fault after checking that the start has changed nothing.
async fn refusal(cluster: &mut Cluster) -> String {
    let before = contents(&cluster.data_dir(0));
    cluster.run(0, "new");
    let status = until("the member answers", || cluster.members[0].status()).await;
    assert!(cluster.members[0].terminate());
    assert!(contents(&cluster.data_dir(0)) == before, "the start has changed the directory: {}", status.fault);
    status.fault
}

#[tokio::test]
async fn a_member_that_stopped_cleanly_notices_that_its_log_or_registers_are_shorter() {
    let mut cluster = filled(1, &[SMALL_LOG], 0).await;
    until("a register is written", || async { registers::write(&cluster.members[0], "mode", "newest").await.ok() })
        .await;
    assert!(cluster.members[0].terminate());
    erase(&cluster.data_dir(0).join("registers/registers"), "newest", 4096);
    cluster.run(0, "new");
    let member = &cluster.members[0];
    until("the loss is reported", || async {
        member.status().await?.registers.filter(|copy| copy.silent.contains("damaged"))
    })
    .await;

    for value in ["second last", "last"] {
        member.put_surely("k0", value).await;
    }
    assert!(cluster.members[0].terminate());
    erase(&cluster.data_dir(0).join(SEGMENT), "second last", 64 << 10);
    assert!(refusal(&mut cluster).await.contains("was durable"));
}

#[tokio::test]
async fn a_directory_with_any_trace_of_a_member_is_not_new() {
    let mut cluster = filled(1, &[SMALL_LOG], 0).await;
    cluster.members[0].kill();
    let (dir, whole) = (cluster.data_dir(0), cluster.data_dir(0).with_extension("whole"));
    fs::remove_file(dir.join("log/meta")).unwrap();
    fs::rename(&dir, &whole).unwrap();
    fs::create_dir(&dir).unwrap();
    for trace in ["log", "registers", "has-registers", "promise"] {
        fs::rename(whole.join(trace), dir.join(trace)).unwrap();
        assert!(refusal(&mut cluster).await.contains(&format!("{trace} shows that a member has run here")));
        fs::rename(dir.join(trace), whole.join(trace)).unwrap();
    }
    let survivor = quorate_datadir::survivor::Survivor::read(&whole).unwrap();
    assert_eq!(survivor.summary()["keys"], KEYS);
}

#[tokio::test]
async fn members_that_are_all_damaged_in_different_places_repair_each_other() {
    let mut cluster = filled(3, &[SMALL_LOG], 0).await;
    for at in 0..3 {
        cluster.members[at].kill();
        erase(&cluster.data_dir(at).join(SEGMENT), &format!("value 1{at}"), 8);
        fs::write(cluster.data_dir(at).join("peers"), "damaged").unwrap();
    }
    (0..3).for_each(|at| cluster.run(at, "new"));
    all_serve(&cluster).await;
}

async fn whole_run(member: &Member) -> PathBuf {
    until("a checkpoint is written", || async { runs(member, "whole").pop() }).await
}

#[tokio::test]
async fn a_majority_that_has_lost_its_checkpoints_copies_the_last_one() {
    let mut cluster = filled(3, &[SMALL_LOG, "--snapshot-count=20", "--snapshot-catchup-entries=8"], 150_000).await;
    for member in &cluster.members {
        // The first checkpoint may still need this segment, and only writes lead to a second one.
        until("the log is truncated", || async {
            if !member.data_dir.join(SEGMENT).exists() {
                return Some(());
            }
            member.put_surely("k1", "again").await;
            None
        })
        .await;
    }
    cluster.members.iter_mut().for_each(|member| member.kill());
    fs::remove_dir_all(cluster.data_dir(0).join("snap")).unwrap();
    erase(&whole_run(&cluster.members[1]).await, "value 00", 8);
    (0..3).for_each(|at| cluster.run(at, "new"));
    all_serve(&cluster).await;
}

#[tokio::test]
async fn the_only_voter_replaces_every_damaged_file_before_it_stops() {
    let mut cluster = filled(1, &WITH_CHECKPOINTS, 0).await;
    let (dir, run) = (cluster.data_dir(0), whole_run(&cluster.members[0]).await);
    until("a register is written", || async { registers::write(&cluster.members[0], "mode", "newest").await.ok() })
        .await;
    let promise = fs::read(dir.join("promise")).unwrap();
    erase(&run, "value 00", 8);
    erase(&dir.join(SEGMENT), "value 20", 16 << 10);
    fs::write(dir.join("log/meta"), "").unwrap();
    fs::remove_dir_all(dir.join("registers")).unwrap();
    fs::remove_file(dir.join("promise")).unwrap();
    assert!(cluster.members[0].terminate(), "{}", cluster.log(0));
    assert_eq!(fs::read(dir.join("promise")).unwrap(), promise);
    cluster.run(0, "new");
    all_serve(&cluster).await;
    assert_eq!(registers::read(&cluster.members[0], "mode").await.unwrap(), "newest");
}

#[tokio::test]
async fn a_lost_checkpoint_is_rebuilt_from_the_entries_that_the_log_still_has() {
    let mut cluster = filled(1, &WITH_CHECKPOINTS, 0).await;
    // The log relies on the first checkpoint by the time that a second one is written.
    until("a second checkpoint is written", || async {
        cluster.members[0].put_surely("k0", "again").await;
        runs(&cluster.members[0], "changes").pop()
    })
    .await;
    cluster.members[0].put_surely("k0", "again").await;
    assert!(cluster.members[0].terminate());
    fs::remove_dir_all(cluster.data_dir(0).join("snap")).unwrap();
    cluster.run(0, "new");
    all_serve(&cluster).await;
    assert!(cluster.log(0).contains("rebuilt a damaged or missing checkpoint"));
}
