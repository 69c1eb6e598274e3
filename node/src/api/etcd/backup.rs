//! `Maintenance.Snapshot`: a backup, made while it is sent.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_backup::{Backup, BackupExtension, STORAGE_VERSION};
use quorate_member::salvage::Salvaged;
use quorate_proto::etcdserverpb::SnapshotResponse;
use quorate_state::{Command, Feature, RestoreCommand, View};
use tokio::runtime::Handle as Runtime;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::api::request::headers::CONSISTENCY;
use crate::api::{Api, ForLearner};
use crate::recovery::survivor;

/// As etcd sends them.
const PIECE_BYTES: usize = 32 << 10;
/// Pieces that wait for the client.
const PIECES_AHEAD: usize = 16;
/// The state of the beginning is kept in memory until the end, so nobody may take for ever: a pause, and so much in each second.
const PAUSE_MAX: Duration = Duration::from_secs(60);
const PACE_BYTES: u64 = 256 << 10;

pub type Pieces = ReceiverStream<Result<SnapshotResponse, Status>>;

impl Api {
    /// A backup with everything that was acknowledged before the call. Without a quorum it has what this member's log
    /// holds, unless `quorate-consistency` rules that out: etcd's clients cannot send the header.
    pub(crate) async fn backup(&self, metadata: &MetadataMap) -> Result<Backup, Status> {
        self.admit(metadata, ForLearner::Allowed)?;
        self.seen_by(metadata)?;
        let has_leader = || self.handle().status().raft.leader.is_some();
        let requested = self.view_for(metadata, false).await.map(drop);
        if metadata.contains_key(CONSISTENCY) || has_leader() {
            requested?;
        }
        let confirmed = if has_leader() { self.confirmed_view().await } else { None };
        let (view, registers, mut warnings) = match confirmed {
            Some(view) => match self.registers().export().await {
                Ok(registers) => (view, Ok(registers), Vec::new()),
                Err(why) => {
                    let warning = format!("the registers are one member's copy and may be stale: {why}");
                    (view, self.registers().export_local().await, vec![warning])
                }
            },
            None => {
                let salvaged = self.salvage().await?;
                let warnings = survivor::warnings(&salvaged);
                (Arc::new(salvaged.view), self.registers().export_local().await, warnings)
            }
        };
        let registers = registers.inspect_err(|why| warnings.push(format!("registers are not included: {why}")));
        warnings.iter().for_each(|warning| tracing::warn!("backup: {warning}"));
        let cluster_id = self.handle().identity().cluster_id;
        blocking(move || {
            Backup::of(&view, BackupExtension::new(&view, cluster_id, registers.unwrap_or_default(), warnings))
        })
        .await
    }

    /// A linearizable view. The first backup gives the cluster its dataset ID, by which retention recognizes its files.
    async fn confirmed_view(&self) -> Option<Arc<View>> {
        let overview = self.handle().linearizable_overview().await.ok()?;
        if overview.catalog().dataset_id().is_none()
            && overview.require(Feature::Restore).is_ok()
            && let Ok(dataset_id) = crate::random()
            && let Err(error) = self.propose(&Command::Restore(RestoreCommand::Identify { dataset_id })).await
        {
            tracing::warn!("backup: retention may not recognize this file: {}", error.message());
        }
        Some(self.handle().view())
    }

    /// The applied state alone is not enough: after a restart without a quorum it is only the last checkpoint.
    async fn salvage(&self) -> Result<Salvaged, Status> {
        let (data_dir, applied) = (self.options().data_dir.clone(), self.handle().view());
        blocking(move || survivor::salvage_running(&data_dir, &applied)).await?.map_err(|why| {
            Status::unavailable(format!("there is no quorum, and this member's log cannot be backed up: {why:#}"))
        })
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Status::internal(error.to_string()))
}

pub fn stream(backup: Backup) -> Pieces {
    let (sender, receiver) = mpsc::channel(PIECES_AHEAD);
    let runtime = Runtime::current();
    tokio::task::spawn_blocking(move || {
        let (began, whole_bytes) = (Instant::now(), backup.size_bytes());
        let mut remaining_bytes = whole_bytes;
        tracing::info!(bytes = remaining_bytes, "sending a backup");
        for blob in backup.pieces(PIECE_BYTES) {
            remaining_bytes = remaining_bytes.saturating_sub(blob.len() as u64);
            let piece = SnapshotResponse { header: None, remaining_bytes, blob, version: STORAGE_VERSION.to_owned() };
            let sent_bytes = whole_bytes - remaining_bytes;
            let end = began + PAUSE_MAX + Duration::from_secs(sent_bytes / PACE_BYTES);
            let sent = runtime.block_on(sender.send_timeout(Ok(piece), end.saturating_duration_since(Instant::now())));
            if sent.is_err() {
                tracing::info!(remaining_bytes, "the client takes the backup no further, or too slowly");
                return;
            }
        }
    });
    ReceiverStream::new(receiver)
}
