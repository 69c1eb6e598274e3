//! Recovers from a migration that stopped in the middle of a step.
//!
//! Each direction has one commit point in Quorate's log. A migration to Quorate commits when Quorate is promoted, and a migration back
//! commits when Quorate becomes a replica of etcd. Recovery undoes a migration that has not committed, and completes a migration that
//! has committed. Every action is idempotent, even while the migration process is still running.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use quorate_follower::ReplicaCall;
use quorate_proto::etcdserverpb::LeaseRevokeRequest;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::quorate::v1::{ReplicaResumeRequest, ReplicaStatus};
use serde::{Deserialize, Serialize};

use crate::check::{Relation, relation};
use crate::fence::{self, CorruptAlarms, EtcdFence};
use crate::store::{ClusterConnection, ClusterKind, Clusters, call};
use crate::switch::switch_clients;

/// The ID of the replay lease, an etcd lease that has no keys and acts as a lock. Only the process that holds it replays Quorate's
/// revisions to etcd. The ID is "QUORATE" in ASCII.
pub(crate) const REPLAY_LEASE: i64 = 0x51_55_4F_52_41_54_45;

/// How long a request may still take effect after the process that sent it has stopped.
const IN_FLIGHT: Duration = Duration::from_secs(2);

/// The step that the migration process has announced to the guard process. The step may or may not have taken effect.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) enum MigrationStep {
    #[default]
    Idle,
    /// etcd is being fenced for the cutover attempt with this number. No promotion has been requested yet.
    Fencing(u64),
    Promoting(u64),
    /// Demoting Quorate and moving back to etcd.
    Demoting,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Unfinished {
    pub step: MigrationStep,
    /// The process is replaying Quorate's writes to etcd, so etcd is not fenced.
    pub is_replaying: bool,
}

/// The cluster that accepts writes after a recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Recovered {
    /// The migration was undone, and the cluster that the clients were using continues to serve them.
    Undone,
    /// The migration had already been committed, and the clients have been switched to the given cluster.
    Completed(ClusterKind),
}

impl Unfinished {
    /// Undoes or completes the unfinished step. Call this only if the process that announced the step can no longer continue it.
    pub async fn recover(self, clusters: &Clusters, switch_command: Option<&str>) -> Result<Recovered> {
        let Clusters { etcd, quorate } = clusters;
        let primary = match self.step {
            MigrationStep::Idle => None,
            // Lift the fence without contacting Quorate, so that an outage of Quorate cannot keep etcd fenced.
            MigrationStep::Fencing(cutover) => {
                EtcdFence::new(quorate.cluster_id, cutover).lift(etcd).await.map(|()| None)?
            }
            MigrationStep::Promoting(cutover) => settle_promotion(clusters, cutover).await?,
            MigrationStep::Demoting => settle_demotion(clusters).await?,
        };
        if self.is_replaying && primary != Some(ClusterKind::Etcd) {
            stop_replaying(clusters).await?;
        }
        let Some(side) = primary else { return Ok(Recovered::Undone) };
        switch_clients(switch_command, side).await?;
        Ok(Recovered::Completed(side))
    }

    /// Waits and then undoes the migration step a second time. The request that fences etcd or demotes Quorate may still have been in
    /// flight during the first recovery.
    pub async fn undo_late_request(self, clusters: &Clusters) -> Result<()> {
        let fence = match self.step {
            MigrationStep::Idle | MigrationStep::Promoting(_) => return Ok(()),
            MigrationStep::Fencing(cutover) => Some(EtcdFence::new(clusters.quorate.cluster_id, cutover)),
            MigrationStep::Demoting => None,
        };
        tokio::time::sleep(IN_FLIGHT).await;
        match fence {
            Some(fence) => Ok(fence.lift(&clusters.etcd).await?),
            None => settle_demotion(clusters).await.map(drop),
        }
    }

    pub fn describe(self, recovered: Recovered) -> &'static str {
        match (recovered, self.step) {
            (Recovered::Completed(ClusterKind::Etcd), _) => "etcd is the primary.",
            (Recovered::Completed(ClusterKind::Quorate), _) => {
                "Quorate is the primary, and etcd is fenced. Run the command again to check for clients that still use etcd."
            }
            (Recovered::Undone, MigrationStep::Fencing(_) | MigrationStep::Promoting(_)) => {
                "The fence is lifted, and etcd serves as before."
            }
            (Recovered::Undone, _) if self.is_replaying => {
                "Quorate is the primary. etcd is fenced and no longer synchronized."
            }
            (Recovered::Undone, _) => "Quorate is the primary.",
        }
    }
}

/// Returns the new primary if Quorate's promotion took effect. Otherwise prevents the promotion from ever taking effect, and lifts
/// etcd's write fence.
pub(crate) async fn settle_promotion(clusters: &Clusters, cutover: u64) -> Result<Option<ClusterKind>> {
    let Clusters { etcd, quorate } = clusters;
    let mut status = quorate.status().await?;
    if relation(&status, etcd.cluster_id) == Relation::Following && status.cutover == cutover {
        // Cancel the promotion by starting a new cutover attempt. This fails if the promotion was committed first, so read the status
        // to learn whether the promotion or the cancellation took effect.
        let cancelled = fence::new_cutover(quorate).await;
        status = quorate.status().await?;
        if relation(&status, etcd.cluster_id) == Relation::Following {
            cancelled?;
        }
    }
    match relation(&status, etcd.cluster_id) {
        Relation::Promoted => Ok(Some(ClusterKind::Quorate)),
        Relation::Following => Ok(EtcdFence::new(quorate.cluster_id, cutover).lift(etcd).await.map(|()| None)?),
        _ => bail!("another command has changed the role of the Quorate cluster to {:?}", status.role()),
    }
}

/// Returns etcd as the new primary if Quorate has become its replica. Otherwise makes Quorate the primary again.
pub(crate) async fn settle_demotion(clusters: &Clusters) -> Result<Option<ClusterKind>> {
    let Clusters { etcd, quorate } = clusters;
    let related = |status: &ReplicaStatus| relation(status, etcd.cluster_id);
    let mut status = quorate.status().await?;
    if related(&status) == Relation::MovingBack {
        let resume = ReplicaResumeRequest { token: status.token.clone(), ..ReplicaResumeRequest::default() };
        let resumed = quorate.send(ReplicaCall::Resume(resume)).await;
        status = quorate.status().await?;
        if related(&status) == Relation::MovingBack {
            resumed?;
        }
    }
    if related(&status) != Relation::Following {
        return Ok(None);
    }
    open_etcd(clusters).await?;
    Ok(Some(ClusterKind::Etcd))
}

pub(crate) async fn release_replay_lease(etcd: &ClusterConnection) -> super::store::Result<()> {
    match call!(etcd, LeaseClient::lease_revoke, LeaseRevokeRequest { id: REPLAY_LEASE }) {
        Err(error) if error.reason() == quorate_client::Reason::LeaseNotFound => Ok(()),
        result => etcd.check(result).map(drop),
    }
}

/// Prepares etcd for clients after a migration back, by revoking the replay lease. Without that lease, [`stop_replaying`] does not
/// leave etcd fenced.
pub(crate) async fn open_etcd(clusters: &Clusters) -> Result<()> {
    if release_replay_lease(&clusters.etcd).await.is_err() {
        fence::cancel_cutovers(clusters).await?;
        release_replay_lease(&clusters.etcd).await?;
    }
    Ok(())
}

/// Fences etcd, so that no lease expires and no client writes there until the replay of Quorate's writes resumes.
async fn stop_replaying(clusters: &Clusters) -> Result<()> {
    let etcd = &clusters.etcd;
    let fence = EtcdFence::new(clusters.quorate.cluster_id, 0);
    let fenced = async {
        // Fence etcd only if the replay lease exists. Without the lease, a move back may already have made etcd the primary.
        if etcd.lease(REPLAY_LEASE, false).await?.is_some() {
            fence.raise(etcd).await?;
            if etcd.lease(REPLAY_LEASE, false).await?.is_none() {
                fence.lift(etcd).await?;
            }
        }
        Ok::<_, anyhow::Error>(())
    };
    fenced.await.context("cannot fence etcd again")
}

/// Implements `migrate abort`, and returns a description of the result.
pub(crate) async fn abort(clusters: &Clusters) -> Result<&'static str> {
    let status = clusters.quorate.status().await?;
    match relation(&status, clusters.etcd.cluster_id) {
        Relation::Following => {
            let was_fenced = fence::cancel_cutovers(clusters).await?;
            if status.position.is_none() {
                clusters.quorate.send(ReplicaCall::Resume(ReplicaResumeRequest::default())).await?;
                return Ok("etcd is the primary. The Quorate cluster is empty and accepts writes again.");
            }
            Ok(if was_fenced {
                "Lifted the fence: etcd is the primary. The Quorate cluster keeps its copy as a read-only replica."
            } else {
                "etcd is the primary and is not fenced. The Quorate cluster keeps its copy as a read-only replica."
            })
        }
        Relation::MovingBack => match settle_demotion(clusters).await? {
            None => Ok("Cancelled the move back: Quorate is the primary again."),
            Some(_) => bail!("the move back has been committed: run `migrate back` again to switch the clients"),
        },
        Relation::Promoted => bail!("Quorate has been promoted, so the move cannot be aborted: use `migrate back`"),
        Relation::Empty | Relation::Unrelated | Relation::Occupied => {
            bail!("no migration from this etcd to this Quorate cluster is in progress")
        }
    }
}

/// Implements `migrate abort --force`, which lifts etcd's write fence when the Quorate cluster is permanently unavailable.
pub(crate) async fn force_open(etcd: &ClusterConnection) -> Result<String> {
    let fences = CorruptAlarms::read(etcd).await?.fences();
    fence::lift_all(etcd, &fences).await?;
    let (revision, done) =
        (etcd.revision().await?, if fences.is_empty() { "No migration had fenced etcd" } else { "Lifted the fence" });
    Ok(format!(
        "{done}. etcd is at revision {revision} and lacks any later write to Quorate. Keep all clients away from Quorate."
    ))
}
