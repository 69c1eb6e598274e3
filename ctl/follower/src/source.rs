//! The places from which a follower reads the state and the log of a Quorate cluster.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use quorate_archiver::{ArchivedCluster, ClusterLogClient};
use quorate_client::{Client, ClientConfig};
use quorate_proto::quorate::v1::replica_source::Kind;
use quorate_proto::quorate::v1::replica_status::Role;
use quorate_proto::quorate::v1::{LogMark, ReplicaSource, ReplicaStatus};
use quorate_repository::{ArchivedBase, HistoryId, HistorySuccession, Repository};
use tokio::sync::OnceCell;

use crate::failure::{FollowError, FollowReason, FollowReasonExt};
use crate::service::{connect, identity, replica_status};
use crate::site::InspectedSource;

#[derive(Debug)]
pub enum LogSource {
    /// A running cluster, with an optional backup repository that supplies the log entries that the cluster has
    /// discarded.
    Cluster(Box<SourceCluster>, Option<Repository>),
    /// A log archive as the only source, with the history that `--history` selects.
    Archive(Repository, Option<HistoryId>),
}

#[derive(Debug)]
pub struct SourceCluster {
    pub(crate) log: Arc<ClusterLogClient>,
    config: ClientConfig,
    client: OnceCell<Client>,
}

/// The complete state of the source at `mark`, as the chunks of a checkpoint.
pub(crate) struct SourceCopy {
    pub mark: LogMark,
    pub chunks: BoxStream<'static, Result<Bytes, FollowError>>,
}

pub(crate) fn history_of(ReplicaSource { cluster_id, incarnation, dataset_id, .. }: ReplicaSource) -> HistoryId {
    HistoryId { dataset_id, incarnation, cluster_id }
}

fn source_of(HistoryId { dataset_id, incarnation, cluster_id }: HistoryId) -> ReplicaSource {
    ReplicaSource { kind: Kind::Quorate.into(), cluster_id, incarnation, dataset_id }
}

/// Whether the backup history `found` has replaced the history `followed` through a restore, a failover or the loss of
/// all data. Returns false for the history of an unrelated cluster. Such a cluster may be the source's successor, or
/// the address may be misconfigured, and neither case should halt the replica.
pub(crate) fn is_restored(followed: HistoryId, found: HistoryId) -> bool {
    found != followed
        && (found.cluster_id == followed.cluster_id
            || (found.dataset_id == followed.dataset_id && found.incarnation > followed.incarnation))
}

impl SourceCluster {
    pub fn new(config: ClientConfig) -> Box<SourceCluster> {
        Box::new(SourceCluster { log: ClusterLogClient::new(config.clone()), config, client: OnceCell::new() })
    }

    pub(crate) async fn client(&self) -> Result<&Client, FollowError> {
        self.client.get_or_try_init(|| connect(&self.config)).await.map_err(|error| FollowError::of_source(&error))
    }

    pub(crate) async fn status(&self) -> Result<ReplicaStatus, FollowError> {
        replica_status(self.client().await?).await.map_err(|error| FollowError::of_source(&error))
    }
}

/// Returns the name under which a replica displays its source. Endpoint URLs are safe to display, because they cannot
/// contain credentials.
pub fn display_name(config: &ClientConfig) -> String {
    config.urls().unwrap_or_default().join(",")
}

impl LogSource {
    /// Reads the source's identity and role without changing anything. If the source is a log archive, the initial copy
    /// uses a base snapshot that was taken no later than `seed_before_us`.
    pub(crate) async fn inspect(
        &self,
        replica: &ReplicaStatus,
        seed_before_us: u64,
    ) -> Result<InspectedSource, FollowError> {
        match self {
            LogSource::Cluster(cluster, _) => {
                let status = cluster.status().await?;
                Ok(InspectedSource { id: identity(&status), status: Some(status) })
            }
            LogSource::Archive(repository, chosen) => {
                let followed = replica.source.filter(|_| replica.role() == Role::Replica && replica.position.is_some());
                let history = match followed.map(history_of) {
                    Some(followed) if chosen.is_none_or(|chosen| chosen == followed) => {
                        let later = repository.later_histories(followed).await?;
                        let candidates = if chosen.is_some() { &[][..] } else { &later };
                        match repository.succession(followed, candidates).await? {
                            HistorySuccession::ReplacedBy(successor) => successor,
                            HistorySuccession::Current | HistorySuccession::OutlivedBy(_) => followed,
                        }
                    }
                    _ => supported(repository.archived_base(*chosen, seed_before_us).await?)?.history,
                };
                Ok(InspectedSource { id: source_of(history), status: None })
            }
        }
    }

    /// Returns the source identity for the replica to record. It can differ from `inspected`, because a cluster
    /// receives its dataset ID only when its log is first read.
    pub(crate) async fn final_identity(&self, inspected: ReplicaSource) -> Result<ReplicaSource, FollowError> {
        match self {
            LogSource::Cluster(cluster, _) => Ok(source_of(cluster.log.survey().await?.0)),
            LogSource::Archive(..) => Ok(inspected),
        }
    }

    pub(crate) async fn copy(&self, id: ReplicaSource, before_us: u64) -> Result<SourceCopy, FollowError> {
        match self {
            LogSource::Cluster(cluster, _) => {
                cluster.log.survey().await?;
                let (mark, chunks) = cluster.log.base(history_of(id)).await?;
                Ok(SourceCopy { mark, chunks: chunks.err_into().boxed() })
            }
            LogSource::Archive(repository, _) => {
                let base = repository.archived_base(Some(history_of(id)), before_us).await?;
                let base = supported(base.or_fallback().await?)?;
                let mark = base.mark;
                let chunks = stream::try_unfold(base, |mut base| async move {
                    Ok::<_, FollowError>(base.next_part().await?.map(|part| (part, base)))
                });
                Ok(SourceCopy { mark, chunks: chunks.boxed() })
            }
        }
    }
}

fn supported(base: ArchivedBase) -> Result<ArchivedBase, FollowError> {
    if base.mark.data_hash == 0 {
        return Err(FollowReason::Unsupported.error(format!(
            "source: the base backup at revision {} was archived before release 0.4: wait until the source's archiver has stored a new base backup",
            base.mark.revision
        )));
    }
    Ok(base)
}
