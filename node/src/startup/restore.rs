//! `--restore-from` and `--force-new-cluster`: they rewrite the data directory before the member opens it.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use quorate_datadir::durable_file::write_durably;
use quorate_datadir::halted::HaltRecord;
use quorate_datadir::layout::{FORCED, trace_of_member};
use quorate_datadir::loss::DataLoss;
use quorate_datadir::survivor::Survivor;
use quorate_datadir::swap;
use quorate_log::{DiskPath, FileLocking, OpenFile, OpenMode};
use quorate_raft::types::{MemberId, MemberInfo, Membership};
use quorate_state::RestoreStamp;
use tokio::task::block_in_place;

use super::bootstrap;
use crate::config::args::{Args, ClusterState};
use crate::config::settings::displayed;
use crate::recovery;
use crate::recovery::seed::{SeedMember, SeedOptions, SeedState};
use crate::tls::ListenerGroup;
use crate::transport::{self, ConnectionPurpose, Frame, Hello};

/// How long to wait for another member to respond that the old cluster still has a quorum.
const QUORUM_PROBE: Duration = Duration::from_secs(3);

/// Completes an interrupted recovery, and locks the data directory against other members until the result is dropped.
pub(super) fn lock_and_resume(args: &Args) -> Result<OpenFile> {
    let lock = args.dir().open(OpenMode::Read)?;
    // On a file system that cannot lock a directory, the log's own lock still excludes a second member.
    if lock.lock(FileLocking::TryExclusive).is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
        bail!(
            "cannot use {}: another process holds it: stop it, or choose another --data-dir",
            args.data_dir.display()
        );
    }
    swap::resume(&args.dir())?;
    Ok(lock)
}

/// Carries out `--restore-from`, if it is set and the member has no data yet.
pub(super) fn restore(args: &Args) -> Result<()> {
    let Some(source) = &args.restore_from else { return Ok(()) };
    if trace_of_member(&args.dir())?.is_some() {
        tracing::warn!("--restore-from has no effect, as {} has data already", args.data_dir.display());
        return Ok(());
    }
    block_in_place(|| restore_from(args, source)).with_context(|| format!("--restore-from {}", source.display()))
}

fn restore_from(args: &Args, source: &Path) -> Result<()> {
    let (id, _, config) = bootstrap::initial_identity(args)?;
    ensure!(
        args.initial_cluster_state == ClusterState::New && config.voters.len() == 1,
        "a restore begins with one member: list only this member in --initial-cluster, set --initial-cluster-state new, and \
         add the others with `quoratectl member add`; or start all members empty and run `quoratectl backup restore`"
    );
    let loss = DataLoss::from_flag(args.accept_data_loss);
    let state = SeedState::read(source, loss, args.skip_hash_check, seed_options(args, recovery::stamp()?))?;
    // Use a random cluster ID instead of deriving it from the flags. Otherwise, if a member's disk were replaced while
    // `--restore-from` was still set, the member would create a newer incarnation of the same cluster and supersede the
    // running cluster.
    install(args, state, only_member(args, crate::random()?.max(1), id), |_| Ok(()))
}

pub(super) fn seed_options(args: &Args, stamp: RestoreStamp) -> SeedOptions {
    SeedOptions { version_max: args.version_max(), confirms_participants: args.confirm_participants, stamp }
}

fn only_member(args: &Args, cluster_id: u64, id: MemberId) -> SeedMember {
    let info = MemberInfo {
        name: args.name.clone(),
        peer_urls: args.initial_advertise_peer_urls.clone(),
        client_urls: args.advertise_client_urls.clone(),
    };
    let config = Membership { voters: [id].into(), members: [(id, info)].into(), ..Membership::default() };
    SeedMember { cluster_id, id, config }
}

/// Executes `--force-new-cluster`. The flag takes effect only once, so that it cannot split the cluster later if it is
/// left in a unit file.
pub(super) async fn force_new_cluster(args: &Args, peer_tls: &ListenerGroup) -> Result<()> {
    let marker = args.dir().join(FORCED);
    if !args.force_new_cluster {
        return match marker.remove_file() {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error).context(marker.display().to_string()),
            Ok(()) | Err(_) => Ok(()),
        };
    }
    if marker.is_present()? {
        tracing::warn!(
            "--force-new-cluster has no effect because it was applied at an earlier start: remove the flag; to force a new cluster again, delete {}",
            marker.display()
        );
        return Ok(());
    }
    let loss = DataLoss::from_flag(args.accept_data_loss);
    let survivor = block_in_place(|| Survivor::read_with(&args.data_dir, loss)).context("--force-new-cluster")?;
    refuse_live_quorum(args, peer_tls, &survivor).await?;
    let (cluster_id, id) = (survivor.owner.cluster_id, MemberId(survivor.owner.member_id));
    // If the member's address has changed, this directory may be a copy from a member that is still running. The new
    // cluster may then write to its transaction participants only after an administrator confirms them.
    let old_urls = survivor.config.members.get(&id).map_or(&[][..], |info| &info.client_urls);
    let has_moved = !old_urls.is_empty() && !old_urls.iter().any(|url| args.advertise_client_urls.contains(url));
    let confirms_participants = args.confirm_participants || !has_moved;
    let options = SeedOptions { confirms_participants, ..seed_options(args, recovery::stamp()?) };
    let recover = || {
        let state = SeedState::of_survivor(&survivor, &args.data_dir, options)?;
        install(args, state, only_member(args, cluster_id, id), |_| Ok(()))
    };
    block_in_place(recover).context("--force-new-cluster")
}

/// Fails if the old cluster still has a quorum. The check asks the other members for the cluster configuration, which a
/// member reports only after a quorum has confirmed it.
async fn refuse_live_quorum(args: &Args, peer_tls: &ListenerGroup, survivor: &Survivor) -> Result<()> {
    let hello = &Hello::anonymous(ConnectionPurpose::Members, bootstrap::token_hash(args));
    let others = survivor.config.members.iter().filter(|(id, _)| id.0 != survivor.owner.member_id);
    // A member that made this one halt has the newer data. It would halt in turn if it reached the recovered cluster.
    if let Some(halt) = HaltRecord::read(&args.dir())?
        && transport::is_running(&halt.witness_urls, peer_tls, hello.token_hash).await
    {
        bail!(
            "--force-new-cluster: the member at {}, which proved this data directory outdated, is still running, so nothing was \
             changed: recover from that member, or stop it to discard its data",
            halt.witness_urls.join(",")
        );
    }
    let probes = others.map(|(_, info)| async move {
        let answer = tokio::time::timeout(QUORUM_PROBE, transport::ask_members(&info.peer_urls, peer_tls, hello)).await;
        matches!(answer, Ok(Ok(Frame::Members { cluster_id, .. })) if cluster_id == survivor.owner.cluster_id)
            .then_some(&info.name)
    });
    match join_all(probes).await.into_iter().flatten().next() {
        Some(name) => bail!(
            "--force-new-cluster: member {name:?} still has a quorum, so nothing was changed: start without the flag, or stop \
             the other members first; to copy a cluster, use --restore-from"
        ),
        None => Ok(()),
    }
}

/// Records in a new data directory that `--force-new-cluster` has been used, if it is set.
pub(super) fn note_force(args: &Args, dir: &DiskPath) -> Result<()> {
    if args.force_new_cluster {
        write_durably(&dir.join(FORCED), b"yes\n")?;
    }
    Ok(())
}

/// Replaces the member's files with the restored state. `add_files` can write further files, which appear in the same
/// atomic step.
pub(super) fn install(
    args: &Args,
    state: SeedState,
    member: SeedMember,
    add_files: impl FnOnce(&DiskPath) -> Result<()>,
) -> Result<()> {
    let overview = state.machine.overview();
    if let Some(held) = args.max_cluster_version.filter(|held| *held < overview.cluster_version()) {
        state.checksum.wait()?;
        let needed = overview.cluster_version();
        bail!("a restore needs cluster version {needed}: raise --max-cluster-version from {held} to {needed}");
    }
    let warnings = state.warnings.clone();
    let size = match member.config.voters.len() {
        1 => "one member".to_owned(),
        count => format!("{count} members"),
    };
    swap::replace(&args.dir(), |staging| {
        note_force(args, staging)?;
        add_files(staging)?;
        state.write(staging, member, args.log_options(crate::random()?))
    })?;
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let (incarnation, revision) = (overview.catalog().incarnation(), overview.revision());
    let settings: Vec<_> =
        overview.catalog().settings("").map(|(name, value)| (name, displayed(name, value))).collect();
    let (source, source_revision) =
        overview.catalog().last_restore().map(|restore| (restore.label.name, restore.source_revision)).unzip();
    tracing::info!(
        source,
        source_revision,
        incarnation,
        revision,
        ?settings,
        "restored the data as a cluster of {size}"
    );
    Ok(())
}
