//! Installs, at startup, a received snapshot that the previous process did not finish loading.
//!
//! A snapshot may not fit in memory together with the state that it replaces. The process then exits or is killed, and would fail in
//! the same way after every restart if it loaded its old state first. A snapshot holds only committed entries, so it can be installed
//! without the Raft core. Startup reconciles the log with it, as after a crash that follows any other installation.

use std::path::Path;

use anyhow::{Context, Result};
use quorate_state::Machine;

use super::load::Claimed;
use super::{CHUNK_BYTES, Chain, INCOMING, Opened, Snapshots, newest_named_index, sync_dir};
use crate::{layout, versions};

/// The name of a marker file that exists in `incoming` while a complete snapshot is being loaded.
pub(super) const LOADING: &str = "loading";

impl Snapshots {
    /// Like [`Snapshots::open`] for the checkpoints in `data_dir`, but first completes the installation of a received snapshot.
    pub fn open_for_member(data_dir: &Path) -> Result<Opened> {
        let root = data_dir.join(layout::CHECKPOINTS);
        let received = load_received(&root).unwrap_or_else(|error| {
            tracing::warn!("cannot load the snapshot that was received before the restart: {error:#}");
            None
        });
        let Some((Chain { dir, meta, runs, .. }, machine)) = received else { return Snapshots::open(root) };
        if versions::kept(data_dir)?.is_none_or(|kept| kept < machine.cluster_version()) {
            versions::keep(data_dir, machine.cluster_version()).context("cannot write the cluster version file")?;
        }
        let snapshots = Snapshots::new(root, CHUNK_BYTES, None, false);
        snapshots.put_in_place(&dir, meta.clone(), runs, machine.size_bytes())?;
        tracing::info!(index = meta.index, "installed the snapshot that was received before the restart");
        Ok(Opened { snapshots, loaded: Some((meta, machine)), unreadable: Vec::new() })
    }
}

/// Loads the received snapshot if it is complete, newer than every checkpoint, and of a supported cluster version.
fn load_received(root: &Path) -> Result<Option<(Chain, Machine)>> {
    let dir = root.join(INCOMING);
    if !dir.join(LOADING).exists() {
        return Ok(None);
    }
    // Remove the marker first, so that loading is attempted only once. Otherwise a snapshot that does not fit in memory even alone
    // would make every start fail.
    std::fs::remove_file(dir.join(LOADING))?;
    sync_dir(&dir)?;
    let newest = newest_named_index(root)?;
    let Some(received) = Claimed::list(&dir)?.filter(|chain| chain.end() > Some(newest)) else { return Ok(None) };
    let (chain, machine) = received.load()?;
    Ok(versions::why_too_old(machine.cluster_version()).is_none().then_some((chain, machine)))
}
