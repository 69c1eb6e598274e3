//! Opens the data directory of a starting member, or reports why the member must not serve from it.

use std::fs::File;

use anyhow::{Context, Result, bail};
use quorate_datadir::checkpoints::{self, Snapshots, Unreadable};
use quorate_datadir::halted::HaltRecord;
use quorate_datadir::{durable_file, layout, versions};
use quorate_raft::types::SnapshotMeta;
use quorate_state::ClusterVersion;

use super::bootstrap::{self, OpenedDirectory};
use super::shutdown::Interrupts;
use super::{AllListeners, placement, remedies, restore};
use crate::api;
use crate::config::args::Args;
use crate::engine::repair;
use crate::tls::Tls;

/// Creates and locks the data directory. It stays locked until the result is dropped.
pub(super) fn take(args: &Args) -> Result<File> {
    durable_file::keep_private(&args.data_dir)
        .with_context(|| format!("--data-dir {}: cannot use it", args.data_dir.display()))?;
    durable_file::reserve_space(&args.data_dir);
    if args.is_named_etcd {
        layout::exclude_etcd(&args.data_dir);
    }
    restore::lock_and_resume(args)
}

/// Loads the newest checkpoint, unless its cluster version is newer than this program supports.
pub(super) async fn load_checkpoint(args: &Args) -> Result<checkpoints::Opened> {
    let check =
        |agreed: Option<ClusterVersion>| agreed.and_then(versions::why_too_old).map_or(Ok(()), |why| bail!(why));
    check(versions::kept(&args.data_dir).context("cannot read the cluster version file")?)?;
    let data_dir = args.data_dir.clone();
    let found = tokio::task::spawn_blocking(move || Snapshots::open_for_member(&data_dir)).await??;
    check(found.loaded.as_ref().map(|(_, machine)| machine.cluster_version()))?;
    Ok(found)
}

/// Opens the log, or bootstraps or joins a cluster. Returns `None` after a stop signal. If the member was permanently
/// halted, the process keeps running and reports the reason.
pub(super) async fn recover(
    args: &Args,
    tls: &Tls,
    listeners: &mut AllListeners,
    boot_nonce: u64,
    found: &checkpoints::Opened,
    interrupts: &mut Interrupts,
) -> Result<Option<(OpenedDirectory, SnapshotMeta)>> {
    let engine = found.loaded.as_ref().map(|(meta, _)| meta);
    let (lost, fault_text) = tokio::sync::watch::channel(String::new());
    let _faults = api::FaultAdmin::serve(&args.name, &fault_text, &listeners.api.admin, &tls.admin)?;
    let opening = async {
        let mut opened = bootstrap::open(args, &tls.peer, boot_nonce, engine, &lost).await?;
        let at_start = adopt(args, &mut opened, engine, &found.unreadable)?;
        placement::check_owner(args, &opened)?;
        Ok((opened, at_start))
    };
    let recovered = interrupts.unless_stopped(opening).await;
    let halt = match &recovered {
        Ok(None) => return Ok(None),
        Ok(Some(_)) => HaltRecord::read(&args.data_dir)?,
        Err(error) if error.is::<repair::PermanentLoss>() => Some(HaltRecord::new(format!("{error:#}"))),
        Err(_) => None,
    };
    let Some(halt) = halt else { return recovered };
    let remedy = remedies::replace(args);
    tracing::error!("{halt}. {remedy}");
    lost.send_replace(format!("{}. {remedy}", halt.why));
    // Close the ports that nothing will serve, so that clients turn to another member at once, and probes do not hang.
    listeners.api.client.clear();
    listeners.api.metrics.clear();
    listeners.peer.clear();
    interrupts.next().await;
    Ok(None)
}

/// Reconciles the log with the checkpoint, and returns the log position at which the member starts.
fn adopt(
    args: &Args,
    opened: &mut bootstrap::OpenedDirectory,
    engine: Option<&SnapshotMeta>,
    unreadable: &[Unreadable],
) -> Result<SnapshotMeta> {
    let mark = opened.recovered.snapshot.clone();
    // If the log was truncated up to a checkpoint that cannot be read at the moment, fail without reporting permanent
    // data loss. That checkpoint may be intact.
    let hidden = unreadable.iter().find(|run| run.may_pass);
    if let Some(Unreadable { path, error, .. }) = hidden
        && engine.map_or(0, |meta| meta.index) < mark.index
    {
        bail!(
            "the log starts after index {}, and the checkpoint up to that index cannot be read: {}: {error:#}; nothing was changed: \
             check the disk and start this member again",
            mark.index,
            path.display()
        );
    }
    match engine {
        Some(meta) => {
            opened.log.adopt_checkpoint(&mut opened.recovered, meta).map_err(repair::mark_if_permanent)?;
            Ok(meta.clone())
        }
        None if mark.index > 0 => {
            let dir = args.data_dir.join(layout::CHECKPOINTS);
            let what = format!(
                "the log starts after index {}, but no checkpoint can be read in {}",
                mark.index,
                dir.display()
            );
            Err(anyhow::Error::new(repair::PermanentLoss).context(what))
        }
        None => Ok(mark),
    }
}
