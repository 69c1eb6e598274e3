//! Uploads a complete copy of the source to a replica.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::BoxStream;
use quorate_client::Client;
use quorate_proto::quorate::v1::{ReplicaSeedRequest, ReplicaSource, ReplicaStatus};

use crate::failure::FollowError;
use crate::service::ReplicaCall;

const PART_BYTES: usize = 1 << 20;
/// The timeout for installing the copy. It is long because the installation builds the whole state in one step.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Uploads the chunks of a checkpoint to the replica and installs them. `reseed` permits the checkpoint to replace the
/// replica's existing data. If the upload fails, the replica keeps its existing data.
pub async fn upload_seed(
    replica: &Client,
    source: ReplicaSource,
    reseed: bool,
    mut chunks: BoxStream<'_, Result<Bytes, FollowError>>,
) -> Result<ReplicaStatus, FollowError> {
    let upload = RandomState::new().hash_one(()).max(1);
    let request = ReplicaSeedRequest { source: Some(source), upload, reseed, ..ReplicaSeedRequest::default() };
    let (mut buffer, mut number, mut has_ended) = (BytesMut::new(), 0, false);
    loop {
        while !has_ended && buffer.len() < PART_BYTES {
            match chunks.next().await {
                Some(chunk) => buffer.extend_from_slice(&chunk?),
                None => has_ended = true,
            }
        }
        if buffer.is_empty() {
            break;
        }
        let data = buffer.split_to(buffer.len().min(PART_BYTES)).freeze();
        let part = ReplicaCall::Seed(ReplicaSeedRequest { number, data, ..request.clone() });
        part.send(replica).await.map_err(|error| FollowError::of_replica(&error))?;
        number += 1;
    }
    let install = ReplicaCall::Seed(ReplicaSeedRequest { number, install: true, ..request });
    install.status_after(&replica.with_timeout(INSTALL_TIMEOUT)).await.map_err(|error| FollowError::of_replica(&error))
}
