//! `quoratectl replica follow` with an etcd source.

use std::time::{Duration, Instant};

use futures::future::LocalBoxFuture;
use quorate_client::{Client, ClientConfig};
use quorate_follower::{ExternalSource, FollowReason, FollowerProgress};
use quorate_proto::quorate::v1::replica_status::Role;

use crate::check::{Relation, check, ensure_can_replace, not_empty};
use crate::compare::Comparison;
use crate::fence::{self, EtcdFence};
use crate::follower::EtcdFollower;
use crate::store::{ClusterConnection, Clusters, Result};

const COMPARISON_INTERVAL: Duration = Duration::from_secs(3_600);
/// If etcd stays fenced for this long while the cluster is still a replica, the machine that ran the migration is assumed to have
/// failed.
const FENCE_AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct EtcdSource(pub ClientConfig);

impl ExternalSource for EtcdSource {
    fn follow<'a>(
        &'a self,
        replica: &'a Client,
        reseed: bool,
        progress: &'a FollowerProgress,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(follow_etcd(&self.0, replica, reseed, progress))
    }
}

/// Copies etcd's changes to the replica cluster until an error occurs. Returns immediately if the cluster has already been promoted
/// from this etcd.
async fn follow_etcd(source: &ClientConfig, replica: &Client, reseed: bool, progress: &FollowerProgress) -> Result<()> {
    let clusters = Clusters {
        etcd: ClusterConnection::etcd(source).await?,
        quorate: ClusterConnection::quorate(replica.clone()).await?,
    };
    let checked = check(&clusters).await?;
    match checked.relation {
        Relation::Promoted | Relation::MovingBack => return Ok(()),
        Relation::Unrelated => return Err(not_empty()),
        Relation::Occupied if !reseed => {
            return Err(FollowReason::SourceChanged
                .error("the cluster follows another source: pass --reseed to replace its data"));
        }
        Relation::Empty => ensure_can_replace(&clusters, &checked.status).await?,
        Relation::Following | Relation::Occupied => {}
    }
    let result = Box::pin(follow(&clusters, reseed, progress)).await;
    // If the cluster was promoted, the follower has finished successfully, even if the promotion caused an error.
    match clusters.quorate.status().await {
        Ok(status) if status.role() != Role::Replica && !status.is_empty => Ok(()),
        _ => result,
    }
}

async fn follow(clusters: &Clusters, reseed: bool, progress: &FollowerProgress) -> Result<()> {
    let mut follower = EtcdFollower::start(clusters, reseed, progress).await?;
    // Compare all keys at startup. This detects an etcd that was restored from a backup while no follower was running.
    let (mut comparison, mut compared_at) = (Comparison::new(), Instant::now());
    let (mut seen, mut seen_at) = (Vec::<EtcdFence>::new(), Instant::now());
    loop {
        follower.step().await?;
        if !comparison.is_done() {
            follower.compare_page(&mut comparison).await?;
            compared_at = Instant::now();
            continue;
        }
        if compared_at.elapsed() >= COMPARISON_INTERVAL {
            comparison = Comparison::new();
        }
        if seen_at.elapsed() >= FENCE_AGE_MAX {
            let fences = fence::fences(clusters).await?;
            if fences.iter().any(|fence| seen.contains(fence)) && fence::cancel_cutovers(clusters).await? {
                quorate_process::note("lifted the write fence that an unfinished migration had left on etcd");
            }
            (seen, seen_at) = (fences, Instant::now());
        }
        follower.wait_for_changes().await;
    }
}
