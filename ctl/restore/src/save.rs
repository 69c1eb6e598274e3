//! Downloads a backup from a running cluster into a file.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_backup::partial::{PIECE_WITHIN, PartialFile, WrittenBackup, publish};
use quorate_backup::{Contents, KeyHash};
use quorate_client::Connection;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{SnapshotRequest, StatusRequest};
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

/// The lowest assumed rate at which a member prepares a snapshot. A member hashes and sorts its keys before it
/// responds.
const PREPARED_BYTES_PER_SECOND: u64 = 16 << 20;
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Saves all keys to a temporary file, verifies it, and renames it to `path`. An existing file is replaced only after
/// verification.
///
/// `consistency` is a read level: `linearizable`, or `eventual` for the member's local state.
///
/// # Errors
/// Fails if the member rejects or aborts the request, or if the file cannot be written.
pub async fn save(channel: impl Into<Connection>, path: &Path, consistency: &str) -> Result<Contents> {
    save_with_progress(channel.into(), path, consistency, |_, _| {}).await
}

/// Like [`save`]. `progress` receives the bytes received and the total.
///
/// # Errors
/// See [`save`].
pub async fn save_with_progress(
    channel: Connection,
    path: &Path,
    consistency: &str,
    progress: impl FnMut(u64, u64),
) -> Result<Contents> {
    let (fetched, path) = (fetch(channel, path, consistency, progress).await, path.to_owned());
    tokio::task::spawn_blocking(move || publish(&path, fetched)).await?
}

async fn fetch(
    channel: Connection,
    path: &Path,
    consistency: &str,
    mut progress: impl FnMut(u64, u64),
) -> Result<WrittenBackup> {
    let mut file = PartialFile::create(path).context("cannot create the file")?;
    let mut client = MaintenanceClient::new(channel);
    let mut request = Request::new(SnapshotRequest::default());
    let level = consistency.parse().context("--consistency: write linearizable or eventual")?;
    request.metadata_mut().insert("quorate-consistency", level);
    request.metadata_mut().insert(KeyHash::HEADER, MetadataValue::from_static("true"));
    let status = timeout(STATUS_TIMEOUT, client.status(StatusRequest::default())).await.ok().and_then(Result::ok);
    let store_bytes = status.map_or(0, |status| status.get_ref().db_size.unsigned_abs());
    let preparation = Duration::from_secs(store_bytes / PREPARED_BYTES_PER_SECOND);
    let asked = timeout(PIECE_WITHIN + preparation, client.snapshot(request)).await;
    let (headers, mut pieces, _) = asked.context("the member does not answer")?.map_err(SnapshotRefused)?.into_parts();
    let mut next = async || timeout(PIECE_WITHIN, pieces.message()).await.context("the member stopped sending data");
    let mut received = 0;
    while let Some(piece) = next().await?.map_err(SnapshotRefused)? {
        file.append(&piece.blob)?;
        received += piece.blob.len() as u64;
        progress(received, received.saturating_add(piece.remaining_bytes));
    }
    let source_hash = headers.get(KeyHash::HEADER).map(|hash| String::from_utf8_lossy(hash.as_bytes()).into_owned());
    Ok(file.finish(source_hash)?)
}

/// The member rejected or aborted a snapshot request.
#[derive(thiserror::Error, Debug)]
#[error("{}", .0.message())]
pub struct SnapshotRefused(pub Status);
