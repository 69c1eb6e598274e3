//! Reads the state of several clusters for [`consistent_cut`]. Nothing is written to the clusters, so no cleanup is
//! needed if the process is killed.

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt;
use futures::future::try_join_all;
use quorate_archive::{BaseLoader, CutSource, LogSegment, backup_of, consistent_cut};
use quorate_backup::Contents;
use quorate_client::ClientConfig;
use quorate_proto::quorate::v1::ReadLogResponse;
use quorate_repository::FailureReason::{InvalidConfiguration, LogDiverged, LogGap};
use quorate_repository::{HistoryId, RepositoryError, Result, write_backup};
use quorate_state::Machine;

use crate::log_client::{BaseDownload, ClusterLogClient};

const READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct CutCluster {
    pub name: String,
    pub config: ClientConfig,
    /// The backup file to write.
    pub file: PathBuf,
}

struct CutReader<'a> {
    cluster: &'a CutCluster,
    source: Arc<ClusterLogClient>,
    history: HistoryId,
}

impl CutCluster {
    fn add_cluster_name(&self) -> impl Fn(RepositoryError) -> RepositoryError {
        |error| error.about(format_args!("cluster {}", self.name))
    }
}

impl CutReader<'_> {
    async fn open(cluster: &CutCluster) -> Result<CutReader<'_>> {
        let source = ClusterLogClient::new(cluster.config.clone());
        let (history, _) = source.survey().await.map_err(cluster.add_cluster_name())?;
        Ok(CutReader { cluster, source, history })
    }

    /// Appends to `log` every entry that the cluster has acknowledged so far, and returns the last index.
    async fn catch_up(&self, log: &mut LogSegment) -> Result<u64> {
        let after = log.end();
        let receive =
            |message: ReadLogResponse, _| Ok(ControlFlow::Continue(log.extend(message.entries, &message.marks)?));
        let read = self.source.read_log(self.history, after, READ_TIMEOUT, receive).await;
        let read = read.map_err(|error| if error.reason == LogDiverged { LogGap.error(error.message) } else { error });
        read.map(|_| log.end().index).map_err(self.cluster.add_cluster_name())
    }

    async fn load(&self, mut download: BaseDownload) -> Result<Machine> {
        let (mut loader, mark) = (BaseLoader::default(), download.mark);
        while let Some(chunk) = download.chunk().await.map_err(self.cluster.add_cluster_name())? {
            loader.push(&chunk)?;
        }
        quorate_repository::blocking(move || Ok(loader.finish(&mark)?)).await
    }
}

/// Writes one backup file for each cluster. The files contain every write acknowledged before the call. The states of
/// all clusters are held in memory at once.
pub async fn save_cut(clusters: &[CutCluster]) -> Result<Vec<Contents>> {
    let readers = try_join_all(clusters.iter().map(CutReader::open)).await?;
    check_distinct(&readers)?;
    let registers = readers.iter().map(|one| one.source.registers(one.history).map_err(one.cluster.add_cluster_name()));
    let registers = try_join_all(registers).await?;
    let downloads = readers.iter().map(|one| one.source.snapshot(one.history).map_err(one.cluster.add_cluster_name()));
    let downloads = try_join_all(downloads).await?;

    let mut logs: Vec<_> = downloads.iter().map(|download| LogSegment::after(download.mark)).collect();
    let rounds = async {
        let floors = try_join_all(readers.iter().zip(&mut logs).map(|(reader, log)| reader.catch_up(log))).await?;
        try_join_all(readers.iter().zip(&mut logs).map(|(reader, log)| reader.catch_up(log))).await?;
        Ok(floors)
    };
    let loading = try_join_all(readers.iter().zip(downloads).map(|(reader, download)| reader.load(download)));
    let (floors, machines) = tokio::try_join!(rounds, loading)?;

    let outputs: Vec<_> = readers.iter().map(|one| (one.history.cluster_id, one.cluster.file.clone())).collect();
    let parts = machines.into_iter().zip(logs).zip(floors).zip(&outputs);
    let sources = parts
        .map(|(((machine, log), floor), &(cluster_id, _))| CutSource { cluster_id, machine, log, floor })
        .collect();
    quorate_repository::blocking(move || {
        let mut written = Vec::new();
        for ((settled, registers), (cluster_id, file)) in
            consistent_cut(sources)?.into_iter().zip(registers).zip(outputs)
        {
            written.push(write_backup(&backup_of(&settled.view, cluster_id, registers, settled.warnings), &file)?);
        }
        Ok(written)
    })
    .await
}

fn check_distinct(readers: &[CutReader<'_>]) -> Result<()> {
    let identity = |reader: &CutReader<'_>| (reader.history.cluster_id, reader.history.incarnation);
    for (position, reader) in readers.iter().enumerate() {
        if let Some(same) = readers[..position].iter().find(|other| identity(other) == identity(reader)) {
            let (first, second) = (&same.cluster.name, &reader.cluster.name);
            return Err(
                InvalidConfiguration.error(format!("{first} and {second} are the same cluster: check their endpoints"))
            );
        }
    }
    Ok(())
}
