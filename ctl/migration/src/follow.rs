//! `quoratectl replica follow` with an etcd source.

use std::time::{Duration, Instant};

use futures::future::LocalBoxFuture;
use quorate_client::{Client, ClientConfig};
use quorate_cutover::{
    Advice, EtcdMark, FollowPolicy, MoveAction, MoveAttempt, MoveCommand, MoveObservation, MoveStep, move_step,
};
use quorate_follower::{ExternalSource, FollowError, FollowReason, FollowReasonExt, FollowerProgress};
use quorate_proto::quorate::v1::replica_status::Role;

use crate::check::{check_etcd, ensure_can_replace};
use crate::compare::Comparison;
use crate::follower::EtcdFollower;
use crate::store::{ClusterConnection, Clusters, Result};

const COMPARISON_INTERVAL: Duration = Duration::from_secs(3_600);
/// The interval at which etcd's marks are observed. If a mark is seen twice while the cluster is still a replica, the
/// machine that ran the migration is assumed to have failed.
const MARK_AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct EtcdSource(pub ClientConfig);

impl ExternalSource for EtcdSource {
    fn follow<'a>(
        &'a self,
        replica: &'a Client,
        policy: FollowPolicy,
        progress: &'a FollowerProgress,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(follow_etcd(&self.0, replica, policy, progress))
    }
}

/// Copies etcd's changes to the replica cluster until an error occurs or the cluster has taken over from this etcd.
async fn follow_etcd(
    source: &ClientConfig,
    replica: &Client,
    policy: FollowPolicy,
    progress: &FollowerProgress,
) -> Result<()> {
    let clusters = Clusters {
        etcd: ClusterConnection::etcd(source).await?,
        quorate: ClusterConnection::quorate(replica.clone()).await?,
    };
    check_etcd(&clusters.etcd).await?;
    let result = Box::pin(follow(&clusters, policy, progress)).await;
    // A promotion ends the follower with an error, which is not a failure.
    match clusters.quorate.status().await {
        Ok(status) if status.role() != Role::Replica && status.predecessor_cluster_id == clusters.etcd.cluster_id => {
            Ok(())
        }
        _ => result.map_err(|error| match error.reason {
            FollowReason::LogGap | FollowReason::Diverged if !policy.reseed => {
                error.reason.error(format!("{}. {}", error.message, Advice::Reseed))
            }
            _ => error,
        }),
    }
}

async fn follow(clusters: &Clusters, policy: FollowPolicy, progress: &FollowerProgress) -> Result<()> {
    // The marks that etcd had before the last interval of copying.
    let (mut copying, mut old_marks) = (None, Vec::<EtcdMark>::new());
    loop {
        let seen = clusters.observe().await?;
        let marks = seen.etcd.as_ref().map(|etcd| etcd.marks.clone()).unwrap_or_default();
        let command =
            MoveCommand::Follow { policy, has_stale_marks: marks.iter().any(|mark| old_marks.contains(mark)) };
        let MoveStep::Act(actions) = move_step(command, &seen, &MoveAttempt::default())? else { return Ok(()) };
        for action in actions {
            if let MoveAction::Copy { reseed } = action {
                let current = match &mut copying {
                    Some(current) => current,
                    None => copying.insert(EtcdCopy::new(EtcdFollower::start(clusters, reseed, progress).await?)),
                };
                current.run_for(MARK_AGE_MAX).await?;
                old_marks.clone_from(&marks);
            } else {
                change(clusters, action, &seen).await?;
            }
        }
    }
}

async fn change(clusters: &Clusters, action: MoveAction, seen: &MoveObservation) -> Result<()> {
    if matches!(action, MoveAction::Attach { .. }) {
        ensure_can_replace(clusters).await?;
    }
    let failed = |error: anyhow::Error| {
        error.downcast::<FollowError>().unwrap_or_else(|other| FollowReason::Failed.error(other.to_string()))
    };
    clusters.change(action, seen).await.map_err(failed)?;
    if matches!(action, MoveAction::Remove(_)) {
        quorate_process::note("removed a mark that an unfinished migration had left on etcd");
    }
    Ok(())
}

/// Copies etcd's changes, and compares all keys at the start and once an hour. The first comparison detects an etcd
/// that was restored from a backup while no follower was running.
struct EtcdCopy<'a> {
    follower: EtcdFollower<'a>,
    comparison: Comparison,
    compared_at: Instant,
}

impl<'a> EtcdCopy<'a> {
    fn new(follower: EtcdFollower<'a>) -> EtcdCopy<'a> {
        EtcdCopy { follower, comparison: Comparison::new(), compared_at: Instant::now() }
    }

    async fn run_for(&mut self, duration: Duration) -> Result<()> {
        let started = Instant::now();
        while started.elapsed() < duration {
            self.follower.step().await?;
            if !self.comparison.is_done() {
                self.follower.compare_page(&mut self.comparison).await?;
                self.compared_at = Instant::now();
            } else if self.compared_at.elapsed() >= COMPARISON_INTERVAL {
                self.comparison = Comparison::new();
            } else {
                self.follower.wait_for_changes().await;
            }
        }
        Ok(())
    }
}
