//! Members on small volumes. Each volume is a tmpfs in a mount namespace of its member.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

use quorate_proto::etcdserverpb as pb;
use quorate_testbed::faults::volume::private_tmpfs_script;

use crate::common::{Cluster, Member, until};

const VALUE_BYTES: usize = 100_000;
/// Three quarters of the default quota.
const KEYS: usize = 160;

const FLAGS: [&str; 2] = ["--log-segment-bytes=1048576", "--election-timeout=3000"];

/// Starts a member on an empty volume, after running the shell commands `prepare` there.
fn run_on_volume(cluster: &mut Cluster, at: usize, prepare: &str) {
    let dir = cluster.data_dir(at);
    std::fs::create_dir_all(&dir).expect("a directory");
    let log = File::create(dir.with_extension("log")).expect("a log");
    cluster.run_under(at, "new", &private_tmpfs_script(&dir, 64, prepare), log.into());
}

fn start(count: usize) -> Cluster {
    let mut cluster = Cluster::unstarted(count, &FLAGS);
    (0..count).for_each(|at| run_on_volume(&mut cluster, at, "true"));
    cluster
}

/// The data directory as its member sees it.
fn mounted_dir(cluster: &Cluster, at: usize) -> PathBuf {
    format!("/proc/{}/root{}", cluster.members[at].pid().expect("it runs"), cluster.data_dir(at).display()).into()
}

/// Takes all free space of a member's volume.
fn fill(cluster: &Cluster, at: usize) {
    let mut file =
        File::options().create(true).append(true).open(mounted_dir(cluster, at).join("ballast")).expect("a file");
    while file.write_all(&[0; 64 << 10]).is_ok() {}
}

async fn compact(member: &Member) {
    let status = member.maintenance().status(pb::StatusRequest {}).await.expect("answers").into_inner();
    let request = pb::CompactionRequest { revision: status.header.expect("a header").revision, physical: true };
    member.kv().compact(request).await.expect("compacts");
}

/// Overwrites the keys in turn, and compacts before the history reaches the quota.
async fn overwrite(member: &Member, count: usize) -> Result<(), tonic::Status> {
    for n in 0..count {
        member.put(&format!("k{}", n % KEYS), &"v".repeat(VALUE_BYTES)).await?;
        if n % 40 == 39 {
            compact(member).await;
        }
    }
    Ok(())
}

async fn await_finding(member: &Member, reason: &str) {
    until(reason, || async { member.status().await?.findings.into_iter().find(|found| found.reason == reason) }).await;
}

#[tokio::test]
#[ignore = "needs unshare and user namespaces: `cargo xtask test tools`"]
async fn data_below_the_quota_fits_and_deleting_it_frees_a_full_volume() {
    let cluster = start(1);
    let member = &cluster.members[0];
    member.put_surely("a", "b").await;
    overwrite(member, 5 * KEYS).await.expect("the data is below the quota");
    // At first, the member can make room by replacing its log with a checkpoint.
    until("the volume stays full", || async {
        // Space that the log has lent to a checkpoint is not for this test to take.
        if std::fs::metadata(mounted_dir(&cluster, 0).join("log/reserve.new")).is_ok_and(|file| file.len() >= 1 << 20) {
            fill(&cluster, 0);
        }
        overwrite(member, 10).await.err().filter(|refused| refused.message().contains("space exceeded"))?;
        // As log entries, these would take more than the reserve.
        for _ in 0..700 {
            let absent = pb::DeleteRangeRequest { key: "absent".into(), ..Default::default() };
            assert_eq!(member.kv().delete_range(absent).await.expect("is answered").into_inner().deleted, 0);
        }
        member.findings().await.into_iter().find(|found| found.reason == "DiskFull")
    })
    .await;
    delete_until_puts_resume(member).await;
}

#[tokio::test]
#[ignore = "needs unshare and user namespaces: `cargo xtask test tools`"]
async fn the_finding_names_the_files_that_a_recovery_has_left() {
    let cluster = start(1);
    cluster.leader().await;
    let left = mounted_dir(&cluster, 0).join("before-recovery.1");
    std::fs::create_dir_all(left.join("log")).expect("a directory");
    std::fs::write(left.join("log/segment"), vec![0; 40 << 20]).expect("a file");
    fill(&cluster, 0);
    let member = &cluster.members[0];
    let found = until("the finding", || async {
        member.findings().await.into_iter().find(|found| found.message.contains("before-recovery.1 (40"))
    })
    .await;
    assert!(found.remedy.contains("before-recovery.1") && found.message.contains("other files"), "{found:?}");
    std::fs::remove_dir_all(left).expect("removed");
    until("the finding ends", || async {
        member.findings().await.iter().all(|now| now.reason != found.reason).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs unshare and user namespaces: `cargo xtask test tools`"]
async fn deleting_the_data_frees_a_full_volume_after_the_log_has_used_its_reserve() {
    let mut cluster = Cluster::start(1, &[FLAGS[0], "--snapshot-count=20", "--snapshot-catchup-entries=1"]);
    cluster.members[0].put_surely("a", "b").await;
    overwrite(&cluster.members[0], 83).await.expect("the volume is large");
    for _ in 0..40 {
        cluster.members[0].put_surely("a", "b").await;
    }
    until("the log has no segment left to free", || async {
        let files = std::fs::read_dir(cluster.data_dir(0).join("log")).ok()?.flatten();
        (files.filter(|file| file.path().extension().is_some_and(|end| end == "seg")).count() == 1).then_some(())
    })
    .await;
    assert!(cluster.members[0].terminate());
    let saved = cluster.data_dir(0).with_extension("saved");
    std::fs::rename(cluster.data_dir(0), &saved).expect("moved");
    let prepare = format!("cp -a {}/. . && rm -f log/*.new && ! cat /dev/zero > ballast", saved.display());
    run_on_volume(&mut cluster, 0, &prepare);
    cluster.leader().await;
    await_finding(&cluster.members[0], "DiskFull").await;
    delete_until_puts_resume(&cluster.members[0]).await;
}

async fn delete_until_puts_resume(member: &Member) {
    let all = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    member.kv().delete_range(all).await.expect("deletes are accepted");
    compact(member).await;
    until("puts resume", || async { member.put("a", "c").await.ok() }).await;
}

#[tokio::test]
#[ignore = "needs unshare and user namespaces: `cargo xtask test tools`"]
async fn puts_continue_when_only_the_volume_of_the_leader_is_full() {
    let cluster = start(3);
    let leader = cluster.leader().await;
    let follower = &cluster.members[(leader + 1) % 3];
    follower.put_surely("a", "b").await;
    fill(&cluster, leader);
    overwrite(follower, KEYS).await.expect("a majority has space");
    assert_ne!(cluster.leader().await, leader);
    let full = &cluster.members[leader];
    await_finding(full, "DiskFull").await;
    until("the pause", || async { full.why_not_ready().filter(|why| why.contains("no space")) }).await;
    for _ in 0..5 {
        let refused = full.get("a").await.expect_err("it lacks entries");
        assert!(refused.message().contains("no space for the leader's entries"), "{refused}");
    }
}
