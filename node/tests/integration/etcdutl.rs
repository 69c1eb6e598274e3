//! Tests etcd's backup and restore runbook with the real etcdctl and etcdutl.

#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_datadir::durable_file::checked_line;
use quorate_datadir::layout::RESTORE_AGREEMENT;
use quorate_proto::etcdserverpb::{HashKvRequest, MemberListRequest};
use quorate_testbed::{initial_cluster, tool};

use crate::common::{Cluster, until};
use crate::identity::{listing_only_itself, restart_until};

const REVISION_FLAGS: [&str; 2] = ["--bump-revision=1000000000", "--mark-compacted"];

fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Sets `k` to `value`, and saves a snapshot.
async fn save(cluster: &Cluster, value: &str) -> PathBuf {
    cluster.members[0].put_surely("k", value).await;
    let file = cluster.data_dir(0).with_file_name(format!("{value}.db"));
    succeed(
        Command::new(tool("etcdctl"))
            .args(["--endpoints", &cluster.members[0].client_url, "snapshot", "save"])
            .arg(&file),
    );
    file
}

fn etcdutl_restore(file: &Path, dir: &Path, flags: &[&str]) {
    succeed(
        Command::new(tool("etcdutl")).args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(dir).args(flags),
    );
}

/// Stops a member and replaces its directory. `names_members` selects whether etcdutl gets the flags of etcd's manual,
/// or none.
fn restore(cluster: &mut Cluster, at: usize, file: &Path, names_members: bool, flags: &[&str]) {
    cluster.members[at].kill();
    fs::remove_dir_all(cluster.data_dir(at)).unwrap();
    let members = [
        format!("--name=m{at}"),
        format!("--initial-cluster={}", initial_cluster(cluster.members.iter().map(|member| &**member))),
        format!("--initial-advertise-peer-urls={}", cluster.members[at].peer_url),
    ];
    let members = members.iter().map(String::as_str).filter(|_| names_members);
    etcdutl_restore(file, &cluster.data_dir(at), &members.chain(flags.iter().copied()).collect::<Vec<_>>());
}

/// Checks that the members have one state in which `k` is `value`. Returns their incarnation.
async fn assert_one_cluster(cluster: &Cluster, members: &[usize], value: &str) -> u64 {
    let revision = until("a write", || async { cluster.members[members[0]].put("other", "").await.ok() }).await;
    let mut seen = BTreeSet::new();
    for member in members.iter().map(|at| &cluster.members[*at]) {
        assert_eq!(until("a read", || async { member.get("k").await.ok() }).await.as_deref(), Some(value));
        let hash = member.maintenance().hash_kv(HashKvRequest { revision }).await.unwrap().into_inner();
        let status = member.status().await.unwrap();
        seen.insert((status.incarnation, status.cluster_id, hash.hash, hash.compact_revision));
    }
    assert_eq!(seen.len(), 1, "{seen:?}");
    seen.pop_first().unwrap().0
}

#[tokio::test]
#[ignore = "needs etcdutl: `cargo xtask test tools`"]
async fn one_member_starts_on_the_output_of_etcdutl() {
    let mut cluster = Cluster::start(1, &[]);
    until("a setting", || async {
        cluster.members[0].configure(&[("participant/a", "http://127.0.0.1:1")]).await.ok()
    })
    .await;
    let file = save(&cluster, "good").await;
    let mut incarnation = 1;
    for (names_members, flags) in [(false, &[][..]), (true, &REVISION_FLAGS)] {
        let last = until("a write", || async { cluster.members[0].put("k", "bad").await.ok() }).await;
        restore(&mut cluster, 0, &file, names_members, flags);
        let log = restart_until(&mut cluster, 0, &[], "ready to serve").await;
        assert!(
            log.contains("unconfirmed-participant/a"),
            "settings are restored, and participants need confirmation: {log}"
        );
        let restored = assert_one_cluster(&cluster, &[0], "good").await;
        assert!(restored > incarnation && cluster.members[0].put("k", "new").await.unwrap() > last);
        cluster.run(0, "new");
        incarnation = assert_one_cluster(&cluster, &[0], "new").await;
        assert_eq!(incarnation, restored, "a restart must not restore again");
    }

    let output = cluster.data_dir(0).with_extension("output");
    etcdutl_restore(&file, &output, &[]);
    assert_one_cluster(&Cluster::start(1, &[&format!("--restore-from={}", output.display())]), &[0], "good").await;
    succeed(Command::new("gzip").arg(&file));
    assert_one_cluster(&Cluster::start(1, &[&format!("--restore-from={}.gz", file.display())]), &[0], "good").await;
    fs::rename(output.join("member"), cluster.data_dir(0).join("member")).unwrap();
    restart_until(&mut cluster, 0, &[], "has both this member's data and a restored etcd snapshot").await;
}

#[tokio::test]
#[ignore = "needs etcdutl: `cargo xtask test tools`"]
async fn three_members_restore_one_state_even_if_one_starts_late() {
    let mut cluster = Cluster::start(3, &[]);
    let file = save(&cluster, "good").await;
    let mut incarnation = 1;
    for (names_members, flags) in [(true, &[][..]), (true, &REVISION_FLAGS), (false, &[])] {
        cluster.members[0].put_surely("k", "bad").await;
        // The third member keeps running with the data of the previous round.
        (0..2).for_each(|at| restore(&mut cluster, at, &file, names_members, flags));
        (0..2).for_each(|at| cluster.run(at, "new"));
        assert_one_cluster(&cluster, &[0, 1], "good").await;
        restore(&mut cluster, 2, &file, names_members, flags);
        cluster.run(2, "new");
        let restored = assert_one_cluster(&cluster, &[2, 1, 0], "good").await;
        assert!(restored > std::mem::replace(&mut incarnation, restored));
    }
    restore(&mut cluster, 2, &file, true, &[]);
    restart_until(&mut cluster, 2, &[], "in which this member has already run").await;
}

#[tokio::test]
#[ignore = "needs etcdutl: `cargo xtask test tools`"]
async fn different_snapshots_never_form_one_cluster() {
    let mut cluster = Cluster::start(3, &[]);
    let files = [save(&cluster, "a").await, save(&cluster, "b").await, save(&cluster, "c").await];
    (0..3).for_each(|at| restore(&mut cluster, at, &files[at], true, &[]));
    (0..2).for_each(|at| cluster.run(at, "new"));
    restart_until(&mut cluster, 2, &[], "has restored another snapshot").await;
    assert!(!cluster.logs().contains("restored the data"));
    restore(&mut cluster, 1, &files[0], true, &[]);
    cluster.run(1, "new");
    assert_one_cluster(&cluster, &[0, 1], "a").await;
    restart_until(&mut cluster, 2, &[], "has restored another snapshot").await;
    restore(&mut cluster, 2, &files[0], true, &[]);
    cluster.run(2, "new");
    assert_one_cluster(&cluster, &[2, 1, 0], "a").await;
}

#[tokio::test]
#[ignore = "needs etcdutl: `cargo xtask test tools`"]
async fn members_with_the_flags_of_kubeadm_form_one_cluster_after_a_restore_without_member_flags() {
    let mut cluster = Cluster::start(3, &[]);
    let file = save(&cluster, "good").await;
    restore(&mut cluster, 0, &file, false, &[]);
    let first = listing_only_itself(&cluster, 0);
    restart_until(&mut cluster, 0, &[&first], "is running with its own data").await;
    // A member lists its predecessors after `kubeadm join`, and only itself after `kubeadm upgrade`.
    for is_upgraded in [false, true] {
        (0..3).for_each(|at| restore(&mut cluster, at, &file, false, &[]));
        for at in [2, 1, 0] {
            let listed = initial_cluster(cluster.members[..=at].iter().map(|member| &**member));
            cluster.flags = vec![if is_upgraded {
                listing_only_itself(&cluster, at)
            } else {
                format!("--initial-cluster={listed}")
            }];
            cluster.run(at, if at == 0 || is_upgraded { "new" } else { "existing" });
        }
        assert_one_cluster(&cluster, &[0, 1, 2], "good").await;
        let list = cluster.members[0].cluster().member_list(MemberListRequest { linearizable: true }).await.unwrap();
        assert_eq!(list.get_ref().members.iter().filter(|member| !member.is_learner).count(), 3);
    }
}

#[tokio::test]
#[ignore = "needs etcdutl: `cargo xtask test tools`"]
async fn a_restored_directory_in_which_etcd_has_run_is_refused_and_its_remedy_works() {
    let mut cluster = Cluster::start(1, &[]);
    let file = save(&cluster, "good").await;
    restore(&mut cluster, 0, &file, true, &[]);
    let member = &mut cluster.members[0];
    let (node, initial) = (std::mem::replace(&mut member.program, tool("etcd")), format!("m0={}", member.peer_url));
    member.serves_admin = false;
    member.set_flags(&initial, [""; 0]);
    member.start();
    member.put_surely("k", "from etcd").await;
    member.terminate();
    (member.program, member.serves_admin) = (node, true);
    restart_until(&mut cluster, 0, &[], "in which etcd has run").await;

    let mut other = Cluster::unstarted(1, &[]);
    let log =
        restart_until(&mut other, 0, &[&format!("--restore-from={}", cluster.data_dir(0).display())], "etcd has run")
            .await;
    let remedy: Vec<&str> =
        log.split('`').find(|text| text.starts_with("--restore-from")).unwrap().split(' ').collect();
    restart_until(&mut other, 0, &remedy, "ready to serve").await;
    assert_one_cluster(&other, &[0], "from etcd").await;
}

#[tokio::test]
#[ignore = "needs etcdutl: `cargo xtask test tools`"]
async fn a_member_that_restores_the_same_snapshot_hours_later_is_not_added() {
    let mut cluster = Cluster::start(2, &[]);
    let file = save(&cluster, "good").await;
    (0..2).for_each(|at| restore(&mut cluster, at, &file, false, &[]));
    cluster.flags = vec![listing_only_itself(&cluster, 0)];
    cluster.run(0, "new");
    assert_one_cluster(&cluster, &[0], "good").await;
    // Date the restore back by two hours.
    cluster.members[0].kill();
    let record = cluster.data_dir(0).join(RESTORE_AGREEMENT);
    let mut words: Vec<String> = fs::read_to_string(&record).unwrap().split(' ').take(5).map(str::to_owned).collect();
    words[3] = format!("{:x}", u64::from_str_radix(&words[3], 16).unwrap() - 7_200_000_000);
    fs::write(record, checked_line(&words.join(" "))).unwrap();
    cluster.run(0, "new");
    assert_one_cluster(&cluster, &[0], "good").await;

    cluster.flags.clear();
    cluster.run(1, "existing");
    until("the refusal", || async { cluster.log(1).contains("is running with its own data").then_some(()) }).await;
    let list = cluster.members[0].cluster().member_list(MemberListRequest { linearizable: true }).await.unwrap();
    assert_eq!(list.get_ref().members.len(), 1);
}
