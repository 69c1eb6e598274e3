//! The `replica follow` command.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use clap::{Args, ValueEnum};
use quorate_cutover::FollowPolicy;
use quorate_follower::{FollowedSource, Follower, FollowerProgress, LogSource, SourceCluster, display_name};
use quorate_migration::EtcdSource;
use quorate_repository::{HistoryId, RepositoryOptions};
use tokio::signal::unix::{SignalKind, signal};

use super::args::{ReplicaSourceArgs, replica_config};
use crate::ConnectionArgs;
use crate::status_listener::serve_status;
use crate::usage::UsageError;

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum SourceKind {
    Quorate,
    Etcd,
}

#[derive(Args, Debug)]
pub struct FollowArgs {
    /// Apply each write this long after the source has committed it
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = quorate_units::duration::parse)]
    delay: Duration,
    /// Wait while the target cluster is a primary, even an empty one, instead of making it a replica. Use this on the
    /// primary's site, to be ready for a switchover
    #[arg(long)]
    standby: bool,
    /// Take a new copy of the source's data if the source has discarded changes that the replica still needs
    #[arg(long)]
    reseed: bool,
    /// Replace the data of a former primary or a halted replica, provided that it is at this revision
    #[arg(long, env = "QUORATE_DISCARD_REVISION", value_name = "REVISION")]
    discard_revision: Option<i64>,
    /// Serve /status, /metrics and /livez over HTTP at this address, and report every error there instead of exiting
    #[arg(long, value_name = "IP:PORT")]
    listen_status: Option<SocketAddr>,
    /// The kind of server at --source-endpoints
    #[arg(long, value_name = "KIND", default_value = "quorate", ignore_case = true)]
    source_kind: SourceKind,
    /// Follow this backup history in the repository [default: the history that the replica already follows, or else the
    /// newest]
    #[arg(long)]
    history: Option<HistoryId>,
    #[command(flatten)]
    source: ReplicaSourceArgs,
    #[command(flatten)]
    repository: RepositoryOptions,
}

impl FollowArgs {
    pub(super) async fn run(&self, connection: &ConnectionArgs) -> Result<()> {
        quorate_process::prepare();
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let follower = self.follower(connection)?;
        if let Some(address) = self.listen_status {
            let routes = Router::new()
                .route("/livez", get(async || "ok\n"))
                .route("/status", get(async |progress: State<Arc<FollowerProgress>>| Json(progress.status())))
                .route("/metrics", get(async |progress: State<Arc<FollowerProgress>>| progress.status().metrics()));
            serve_status(address, routes.with_state(follower.progress.clone())).await.map_err(UsageError::new)?;
        }
        tokio::select! {
            error = Box::pin(follower.run(self.listen_status.is_some())) => Err(error.into()),
            _ = terminate.recv() => Ok(()),
            _ = interrupt.recv() => Ok(()),
        }
    }

    fn follower(&self, connection: &ConnectionArgs) -> Result<Follower> {
        let cluster = self.source.is_given().then(|| self.source.config()).transpose()?;
        let location = self.repository.repository.as_ref().filter(|url| !url.is_empty());
        let repository = location.map(|_| self.repository.open().map_err(UsageError::new)).transpose()?;
        let source_name = cluster.as_ref().map(display_name).or_else(|| location.cloned()).unwrap_or_default();
        let config = replica_config(connection, cluster.as_ref())?;
        ensure!(
            self.history.is_none() || cluster.is_none(),
            UsageError::new("--history applies only if a repository is the only source: remove it")
        );
        let source = match (self.source_kind, cluster, repository) {
            (SourceKind::Etcd, Some(cluster), _) => {
                ensure!(self.delay.is_zero(), UsageError::new("--delay needs a Quorate source: remove it"));
                FollowedSource::External(Box::new(EtcdSource(cluster)))
            }
            (SourceKind::Quorate, Some(cluster), archive) => {
                FollowedSource::Quorate(LogSource::Cluster(SourceCluster::new(cluster), archive))
            }
            (SourceKind::Quorate, None, Some(archive)) => {
                FollowedSource::Quorate(LogSource::Archive(archive, self.history))
            }
            _ => {
                let remedy = "set --source-endpoints or --source-secret-dir, or for a Quorate source --repository";
                return Err(UsageError::new(format!("the source is missing: {remedy}")).into());
            }
        };
        let policy =
            FollowPolicy { standby: self.standby, reseed: self.reseed, discard_revision: self.discard_revision };
        Ok(Follower::new(source, source_name, config, policy, self.delay))
    }
}
