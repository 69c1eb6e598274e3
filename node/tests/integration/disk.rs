//! Tests members whose data directory is corrupt, was reverted to an older state, or was copied.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_datadir::small_files::SmallFiles;
use quorate_datadir::{layout, starts};
use quorate_log::{DiskDirectory, DiskPath, Log, Options};
use rustix::process::Signal;

use crate::common::{Cluster, until};

/// The log is kept small, because the tests copy whole data directories.
const SEGMENT_BYTES: u64 = 1 << 20;

fn segment(data_dir: &Path) -> PathBuf {
    data_dir.join("log/wal-0000000000000001.seg")
}

/// Overwrites 512 bytes in the middle of the log's data.
fn damage(data_dir: &Path) -> Vec<u8> {
    let path = segment(data_dir);
    let mut bytes = std::fs::read(&path).expect("the log is there");
    let used = bytes.iter().rposition(|byte| *byte != 0).expect("it holds something");
    let whole = bytes.clone();
    let middle = used / 2 / 4096 * 4096 + 512;
    assert!(bytes[middle..middle + 512].iter().any(|byte| *byte != 0), "the log has entries to corrupt");
    bytes[middle..middle + 512].fill(0xA5);
    std::fs::write(&path, bytes).expect("the log can be damaged");
    whole
}

#[tokio::test]
async fn a_corrupt_log_is_repaired_from_peers_at_startup() {
    let mut cluster = Cluster::start(3, &[]);
    let value = "v".repeat(3000);
    for n in 0..60 {
        cluster.members[n % 3].put_surely(&format!("k{n}"), &value).await;
    }
    for at in 0..3 {
        cluster.await_count(at, 60).await;
    }
    cluster.members[1].kill();
    let whole = damage(&cluster.data_dir(1));
    cluster.run(1, "new");
    cluster.members[0].put_surely("k60", "after").await;
    cluster.await_count(1, 61).await;
    assert!(cluster.log(1).contains("repaired wal-0000000000000001.seg"), "{}", cluster.log(1));
    let rewritten = std::fs::read(segment(&cluster.data_dir(1))).expect("the log is there");
    let used = whole.iter().rposition(|byte| *byte != 0).expect("it held something");
    assert!(rewritten[..used] == whole[..used], "the log is unchanged");
    assert!(cluster.data_dir(1).join("log/wal-0000000000000001.seg.damaged").exists());
}

#[tokio::test]
async fn a_single_member_with_a_corrupt_log_reports_it_and_stops() {
    let mut cluster = Cluster::start(1, &[]);
    let value = "v".repeat(3000);
    for n in 0..40 {
        cluster.members[0].put_surely(&format!("k{n}"), &value).await;
    }
    cluster.members[0].kill();
    damage(&cluster.data_dir(0));
    let damaged = std::fs::read(segment(&cluster.data_dir(0))).expect("the log is there");
    cluster.run(0, "new");
    until("the member gives up", || async { cluster.log(0).contains("no other member could give").then_some(()) })
        .await;
    let log = cluster.log(0);
    assert!(log.contains("wal-0000000000000001.seg is damaged at byte") && log.contains("under a new id"), "{log}");
    let after = std::fs::read(segment(&cluster.data_dir(0))).expect("the log is there");
    assert!(after == damaged, "an irreparable log is left unchanged");
}

#[tokio::test]
async fn irreparable_damage_is_reported_and_left_unchanged() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.members[0].put_surely("k", "v").await;
    cluster.await_count(2, 1).await;
    cluster.members[2].kill();
    // This file holds the member's identity and its Raft vote, which cannot be restored from another member.
    let path = cluster.data_dir(2).join("log/meta");
    let damaged = vec![0xA5; std::fs::read(&path).expect("it is there").len()];
    std::fs::write(&path, &damaged).expect("it can be damaged");
    cluster.run(2, "new");
    let asked = || async { cluster.members[2].status().await.filter(|status| !status.fault.is_empty()) };
    let reported = until("the member reports why it stopped", asked).await;
    assert!(reported.fault.contains("meta") && reported.fault.contains("under a new id"), "{}", reported.fault);
    assert!(std::fs::read(&path).expect("it is there") == damaged);
    cluster.members[0].put_surely("k2", "the others go on").await;
    assert!(cluster.members[2].terminate(), "the member keeps running until it is stopped");
}

#[tokio::test]
async fn a_duplicated_data_directory_halts_both_the_copy_and_the_original() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.members[0].put_surely("k", "v").await;
    cluster.await_count(2, 1).await;
    cluster.members[2].kill();
    let (original, copy) = (cluster.data_dir(2), cluster.data_dir(2).with_extension("copy"));
    quorate_testbed::copy_directory(&original, &copy).expect("the directory is copied");
    // The member now starts once from the original directory and once from the copy. Each start increments the
    // directory's generation and picks a random nonce, so the two directories end up with the same generation but
    // different nonces.
    cluster.run(2, "new");
    cluster.await_count(2, 1).await;
    cluster.members[2].kill();
    // The peers accepted the original, and refuse it only after they have met the copy.
    for directory in [copy, original] {
        let offset = cluster.members[2].log_bytes();
        cluster.members[2].data_dir.clone_from(&directory);
        cluster.run(2, "new");
        let has_halted = || cluster.members[2].log_since(offset).contains("has halted permanently");
        until(&format!("{} halts", directory.display()), || async { has_halted().then_some(()) }).await;
        cluster.members[2].kill();
    }
    cluster.members[0].put_surely("k2", "the others go on").await;
}

/// Opens and closes a stopped member's log, to simulate a start that fails before it reaches any peer.
fn start_unobserved(data_dir: &Path, nonces: std::ops::Range<u64>) {
    let data_dir = DiskPath::real(data_dir);
    for boot_nonce in nonces {
        let disk = DiskDirectory::open_dir(&data_dir.join(layout::LOG)).expect("the log directory is unlocked");
        let options = Options { segment_bytes: SEGMENT_BYTES, boot_nonce };
        let (log, _) = Log::open(disk, options, None).expect("the log is intact");
        starts::load_and_extend(&SmallFiles::of(&data_dir).starts, log.lineage()).expect("the directory is writable");
    }
}

#[tokio::test]
async fn restarts_that_no_peer_observed_do_not_affect_the_detection_of_copied_data_directories() {
    let mut cluster = Cluster::start(3, &[&format!("--log-segment-bytes={SEGMENT_BYTES}")]);
    cluster.members[0].put_surely("k", "v").await;
    cluster.await_count(2, 1).await;
    cluster.members[2].kill();
    let (original, copy) = (cluster.data_dir(2), cluster.data_dir(2).with_extension("copy"));
    quorate_testbed::copy_directory(&original, &copy).expect("the directory is copied");
    start_unobserved(&original, 0..70);
    cluster.run(2, "new");
    cluster.members[2].put_surely("k2", "v").await;
    cluster.members[2].kill();
    std::fs::remove_dir_all(&original).expect("removable");
    std::fs::rename(&copy, &original).expect("renamable");
    start_unobserved(&original, 100..240);
    cluster.run(2, "new");
    until("the copy halts", || async { cluster.log(2).contains("two data directories").then_some(()) }).await;
}

#[tokio::test]
async fn lost_log_entries_are_detected_even_after_the_leader_has_failed() {
    let mut cluster = Cluster::start(3, &[&format!("--log-segment-bytes={SEGMENT_BYTES}")]);
    let leader = cluster.leader().await;
    let (reverted, witness) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.members[reverted].put_surely("k", "v").await;
    // Copy the directory while the member is running. The copy then has the current generation (the member's start
    // count), so the generation cannot reveal that the copy is outdated.
    let (original, copy) = (cluster.data_dir(reverted), cluster.data_dir(reverted).with_extension("copy"));
    cluster.members[reverted].signal(Signal::STOP).expect("the member runs");
    quorate_testbed::copy_directory(&original, &copy).expect("the directory is copied");
    cluster.members[reverted].signal(Signal::CONT).expect("the member runs");
    // The leader periodically reports the log index that each member has stored. The test cannot observe these reports,
    // so it keeps writing for longer than the reporting interval.
    for _ in 0..30 {
        cluster.members[reverted].put_surely("k", "v").await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    cluster.await_count(witness, 1).await;
    cluster.members[reverted].kill();
    cluster.members[leader].kill();
    std::fs::remove_dir_all(&original).expect("removable");
    std::fs::rename(&copy, &original).expect("renamable");
    cluster.run(reverted, "new");
    until("the copy halts", || async { cluster.log(reverted).contains("has halted permanently").then_some(()) }).await;
}
