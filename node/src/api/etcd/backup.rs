//! `Maintenance.Snapshot`: a backup, made while it is sent. And `quorate.v1.Restore`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_backup::{Backup, STORAGE_VERSION};
use quorate_proto::etcdserverpb::SnapshotResponse;
use quorate_proto::quorate::v1::restore_server::Restore;
use quorate_proto::quorate::v1::{BumpRevisionRequest, BumpRevisionResponse};
use quorate_state::{Command, Feature, View};
use tokio::runtime::Handle as Runtime;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use crate::api::request::headers::CONSISTENCY;
use crate::api::request::status;
use crate::api::{Api, ForLearner};

/// As etcd sends them.
const PIECE_BYTES: usize = 32 << 10;
/// Pieces that wait for the client.
const PIECES_AHEAD: usize = 16;
/// The state of the beginning is kept in memory until the end, so nobody may take for ever: a pause, and so much in each second.
const PAUSE_MAX: Duration = Duration::from_secs(60);
const PACE_BYTES: u64 = 256 << 10;

pub type Pieces = ReceiverStream<Result<SnapshotResponse, Status>>;

impl Api {
    /// One that has everything acknowledged before the call, unless `quorate-consistency` asks for less. A client of etcd that says nothing
    /// gets what this member has where nobody leads, as from etcd: whoever lost the others needs it most.
    pub(crate) async fn view_to_save(&self, metadata: &MetadataMap) -> Result<Arc<View>, Status> {
        self.admit(metadata, ForLearner::Allowed)?;
        let refused = match self.view_for(metadata, false).await {
            Ok(view) => return Ok(view),
            Err(refused) => refused,
        };
        if metadata.contains_key(CONSISTENCY) || self.handle().status().raft.leader.is_some() {
            return Err(refused);
        }
        let view = self.handle().view();
        let revision = view.revision();
        tracing::warn!(
            revision,
            "nobody leads, so a backup is made of this member alone: the newest writes may be missing"
        );
        Ok(view)
    }
}

pub fn stream(view: Arc<View>) -> Pieces {
    let (sender, receiver) = mpsc::channel(PIECES_AHEAD);
    let runtime = Runtime::current();
    tokio::task::spawn_blocking(move || {
        let backup = Backup::of(&view);
        // The versions are all that is needed of it.
        drop(view);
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

#[tonic::async_trait]
impl Restore for Api {
    async fn bump_revision(
        &self,
        request: Request<BumpRevisionRequest>,
    ) -> Result<Response<BumpRevisionResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let overview = self.handle().linearizable_overview().await.map_err(status::of_call)?;
        let feature = Feature::RevisionBumps;
        overview
            .require(feature)
            .map_err(|_| status::not_all_members_can("raising the revision", feature, overview.cluster_version()))?;
        let command = Command::BumpRevision { revision: request.get_ref().revision };
        let applied = self.handle().propose(&command).await.map_err(status::of_call)?;
        let response = applied.outcome.map_err(status::of_state)?;
        Ok(Response::new(BumpRevisionResponse { revision: response.revision() }))
    }
}
