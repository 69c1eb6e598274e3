//! Checks which backups and log archives each release can restore across an upgrade.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use quorate_proto::etcdserverpb::kv_client::KvClient;

use super::cluster::{MixedCluster, node};
use super::contents::{self, restore_flag};
use super::patterns::put;
use super::repository::{DirectoryRepository, RunningArchiver};
use super::rolling::RollingArgs;
use super::{PREVIOUS_VERSION, WAIT_LIMIT, eventually};
use crate::chaos::judge::current_revision;
use crate::members::Program;

/// Restores the cluster from its own backup, which begins a new incarnation. Revisions continue without a gap.
pub async fn restore_in_place(cluster: &MixedCluster, programs: &Path) -> Result<()> {
    let file = cluster.dir.join("in-place.db");
    let mut kv = KvClient::new(cluster.connect_as_root(0).await?);
    eventually("a put", async || Ok(kv.put(put("restored", "before the backup")).await?)).await?;
    cluster.backup(programs, &["save"], &file).await?;
    kv.put(put("restored", "after the backup")).await?;
    cluster.backup(programs, &["restore", "--overwrite", "--bump-revision=0"], &file).await.map(drop)
}

/// Backs up `source` and restores the backup into a new cluster. That cluster runs the current build, with its cluster
/// version pinned to the previous release. Then checks that the previous release can still run that cluster.
pub async fn restore_under_hold(args: &RollingArgs, source: &MixedCluster, held: &Program) -> Result<String> {
    let (first, second) = (args.work.join("previous.db"), args.work.join("held.db"));
    let expected = contents::of_cluster(source).await?;
    source.backup(&args.programs, &["save"], &first).await?;
    let mut held = held.clone();
    held.flags.push(restore_flag(&first));
    let mut cluster = MixedCluster::launch(args.work.join("restored-held"), 4, &[&held]).await?;
    cluster.expect_version(PREVIOUS_VERSION).await?;
    cluster.backup(&args.programs, &["save"], &second).await?;
    cluster.roll(&[0], &node(&args.previous, &[])).await?;
    ensure!(contents::of_cluster(&cluster).await? == expected, "the keys differ after the rollback");
    cluster.members.end().await;
    let restored = contents::after_start_from(&args.previous, &second, args.work.join("restored")).await?;
    ensure!(
        restored == expected,
        "the previous release restored the wrong keys from a backup taken while the cluster was held at that release's version"
    );
    Ok(format!("{} keys", restored.len()))
}

/// Checks that a backup made at the current cluster version is rejected in two cases: by the previous release, and by
/// the current build when it is pinned to the previous cluster version. The backup may contain data that the previous
/// version cannot represent.
pub async fn refuse_new_backup(args: &RollingArgs, source: &MixedCluster, held: &Program) -> Result<String> {
    let file = args.work.join("current.db");
    source.backup(&args.programs, &["save"], &file).await?;
    let refusals =
        [("old", node(&args.previous, &[]), "a newer release"), ("held", held.clone(), "needs cluster version")];
    for (name, mut program, message) in refusals {
        program.flags.push(restore_flag(&file));
        let mut cluster = MixedCluster::new(args.work.join(format!("refused-{name}")), 4, 1, &program)?;
        cluster.start(0, &program)?;
        let exit = cluster.members.list[0].ended(WAIT_LIMIT).await?;
        let log = cluster.members.list[0].log_since(0);
        ensure!(!exit.success() && log.contains(message), "the {name} member exited with {exit}: {log}");
    }
    Ok(String::new())
}

/// Replays every restore window of an archive that was read from members of both releases, and compares the state at
/// the end of each window with the cluster.
pub async fn replay_archive(
    repository: &DirectoryRepository,
    archiver: RunningArchiver,
    cluster: &MixedCluster,
) -> Result<String> {
    let revision = current_revision(&cluster.url(0)).await?;
    repository.wait_for_revision(revision).await?;
    archiver.stop().await?;
    let windows = repository.windows().await?;
    for window in &windows {
        let end = window["toRevision"].as_i64().context("a restore window has no toRevision")?;
        if end < revision {
            repository.fetch(&[&format!("--to-revision={end}")]).await?;
        }
    }
    // Ignore leased keys, because their leases may expire in the restored member before the test reads it.
    let without_leased =
        |lines: Vec<String>| Vec::from_iter(lines.into_iter().filter(|line| line.ends_with(" lease=0")));
    let stored = contents::all_keys(&cluster.connect(0).await?, revision).await?;
    let stored = without_leased(stored.iter().map(contents::describe).collect());
    let restored = without_leased(repository.restore(&[&format!("--to-revision={revision}")]).await?);
    ensure!(restored == stored, "revision {revision} differs between the archive and the cluster");
    Ok(format!("{} keys, {} windows", restored.len(), windows.len()))
}
