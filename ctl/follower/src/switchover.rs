//! Moves the primary role to a replica without losing a write.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use quorate_client::{Client, ClientConfig, Outcome};
use quorate_cutover::{SwitchoverStep, switchover_step};
use quorate_proto::quorate::v1::replica_status::Role;
use quorate_proto::quorate::v1::{ReplicaDeclineRequest, ReplicaFollowRequest, ReplicaResumeRequest, ReplicaStatus};
use tokio::time::sleep;

use crate::failure::FollowError;
use crate::pending::PendingLog;
use crate::progress::{FollowerPhase, FollowerProgress};
use crate::roles::{RETRY_INTERVAL, demote, promote};
use crate::service::{Refusal, ReplicaCall, connect, identity, replica_status};
use crate::site::site_state;
use crate::source::{LogSource, SourceCluster, display_name};
use crate::stream::{LogStream, StreamTiming};

/// The source is demoted only when the replica's lag is below this, which keeps the pause of writes short.
const LAG_MAX_SECONDS: f64 = 1.0;
const NOT_REJOINED: &str =
    "the new primary is serving, but the former primary does not follow the new primary yet: run this command again";

#[derive(Clone, Copy, Debug)]
pub struct SwitchoverOptions {
    pub leave_registers: bool,
    /// The time limit for catching up, and for the pause of writes.
    pub timeout: Duration,
    /// Whether to cancel an interrupted switchover instead of completing it.
    pub cancel: bool,
}

/// The roles after a switchover, by cluster ID.
#[derive(Clone, Copy, Debug)]
pub enum SwitchoverEnd {
    Cancelled {
        primary: u64,
    },
    /// `pause` is `None` if an earlier run paused the writes.
    Completed {
        primary: u64,
        replica: u64,
        pause: Option<Duration>,
    },
}

struct Switchover {
    options: SwitchoverOptions,
    log: LogSource,
    source: Client,
    successor: Client,
    /// Whether a demotion request is still unanswered, so that the source may yet execute it.
    is_demotion_in_doubt: AtomicBool,
}

/// Makes the replica cluster of `config` the primary, and its source a replica. It continues an interrupted switchover.
pub async fn switch_over(
    source_config: ClientConfig,
    config: ClientConfig,
    options: SwitchoverOptions,
) -> Result<SwitchoverEnd> {
    let cluster = SourceCluster::new(source_config.clone());
    let source = cluster.client().await?.clone();
    let successor = connect(&config).await.map_err(|error| FollowError::of_replica(&error))?;
    let log = LogSource::Cluster(cluster, None);
    let switchover = Switchover { options, log, source, successor, is_demotion_in_doubt: false.into() };
    let mut pause = None;
    loop {
        let old = replica_status(&switchover.source).await.map_err(|error| FollowError::of_source(&error))?;
        let new = replica_status(&switchover.successor).await.map_err(|error| FollowError::of_replica(&error))?;
        match switchover_step(&site_state(&old), &site_state(&new), options.cancel)? {
            SwitchoverStep::Cancel => {
                switchover.cancel(&new).await?;
                return Ok(SwitchoverEnd::Cancelled { primary: old.cluster_id });
            }
            SwitchoverStep::Attach => attach(&switchover.successor, &old, display_name(&source_config)).await?,
            SwitchoverStep::HandOver => pause = Box::pin(switchover.hand_over(&old, &new)).await?,
            SwitchoverStep::Rejoin => {
                attach(&switchover.source, &new, display_name(&config)).await.context(NOT_REJOINED)?
            }
            SwitchoverStep::Done => {
                return Ok(SwitchoverEnd::Completed { primary: new.cluster_id, replica: old.cluster_id, pause });
            }
        }
    }
}

/// Makes `cluster` a replica of the promoted `primary`, without a new copy.
async fn attach(cluster: &Client, primary: &ReplicaStatus, source_name: String) -> Result<()> {
    let (source, rejoin_ticket) = (Some(identity(primary)), primary.rejoin_ticket.clone());
    let request = ReplicaFollowRequest { source, source_name, rejoin_ticket, ..ReplicaFollowRequest::default() };
    ReplicaCall::Follow(request).send(cluster).await?;
    Ok(())
}

impl Switchover {
    /// Demotes the source and promotes the successor. Returns how long writes were paused, or `None` if an earlier run
    /// demoted the source. After a failure, the source remains the primary if both clusters are reachable.
    async fn hand_over(&self, old: &ReplicaStatus, new: &ReplicaStatus) -> Result<Option<Duration>> {
        // This command copies the log itself, so it does not need a running follower and is not affected by a
        // follower's `--delay`.
        let progress = FollowerProgress::new(Duration::ZERO);
        let timing = StreamTiming { delay: Duration::ZERO, poll_interval: RETRY_INTERVAL };
        let stream = LogStream::new(
            &self.successor,
            identity(old),
            PendingLog::after(new.position.unwrap_or_default(), new.data_hash),
            timing,
            &progress,
        );
        let copying = async {
            stream.read_during(&self.log, stream.apply()).await?;
            // The stream ends when the successor is promoted, possibly before the response to the promotion arrives.
            std::future::pending::<Result<Option<Duration>>>().await
        };
        let result = tokio::select! {
            result = Box::pin(self.exchange_roles(old, new, &progress)) => result,
            result = Box::pin(copying) => result,
        };
        let mut error = match result {
            Ok(pause) => return Ok(pause),
            Err(error) => error,
        };
        if let Some(cause) = progress.status().error {
            error = error.context(cause);
        }
        match self.cancel(new).await {
            Ok(()) if self.is_demotion_in_doubt.load(Ordering::Relaxed) => Err(error.context(
                "the switchover failed, and the source may still be demoted; run this command again to finish the switchover, or add --cancel to cancel it",
            )),
            Ok(()) => Err(error.context("the switchover was cancelled, and the source is still the primary")),
            Err(_) if replica_status(&self.successor).await.is_ok_and(|status| status.role() == Role::Primary) => Ok(None),
            Err(cause) => Err(cause.context(format!(
                "the switchover failed ({error:#}) and could not be cancelled, so possibly no cluster accepts writes; run this command \
                 again, with or without --cancel, or if the replica is lost run `quoratectl replica resume --force` on the source"
            ))),
        }
    }

    async fn exchange_roles(
        &self,
        old: &ReplicaStatus,
        new: &ReplicaStatus,
        progress: &FollowerProgress,
    ) -> Result<Option<Duration>> {
        let limit = self.options.timeout;
        if old.role() == Role::Fenced {
            return promote(&self.successor, Some(&old.token), limit).await.map(|_| None);
        }
        let started = Instant::now();
        let (demoted, paused) = loop {
            let status = progress.status();
            let is_overdue = started.elapsed() >= limit;
            if status.phase == FollowerPhase::Following && status.lag_seconds.is_some_and(|lag| lag < LAG_MAX_SECONDS) {
                let paused = Instant::now();
                self.is_demotion_in_doubt.store(true, Ordering::Relaxed);
                let result = demote(&self.source, old, new.replica_id, self.options.leave_registers).await;
                let is_in_doubt = result.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown);
                self.is_demotion_in_doubt.store(is_in_doubt, Ordering::Relaxed);
                match result {
                    Err(error) if Refusal::of(&error) == Some(Refusal::TransactionsOpen) && !is_overdue => {}
                    result => break (result?, paused),
                }
            } else if is_overdue {
                let remedy = if status.error.is_some() { "" } else { ": run the command again, or raise --timeout" };
                bail!("the replica did not catch up within {limit:?}{remedy}");
            }
            sleep(RETRY_INTERVAL).await;
        };
        promote(&self.successor, Some(&demoted.token), limit).await?;
        Ok(Some(paused.elapsed()))
    }

    /// Makes the source the primary again if it was demoted in favor of the successor. The successor first declines the
    /// switchover token, so that the two clusters never both accept writes.
    async fn cancel(&self, successor: &ReplicaStatus) -> Result<()> {
        let old = replica_status(&self.source).await?;
        match old.role() {
            Role::Primary => Ok(()),
            Role::Fenced if old.successor == successor.replica_id => {
                let decline = ReplicaCall::Decline(ReplicaDeclineRequest { token: old.token.clone() });
                let receipt = decline.send(&self.successor).await?.receipt;
                ReplicaCall::Resume(ReplicaResumeRequest { token: old.token, receipt, force: false })
                    .send(&self.source)
                    .await?;
                Ok(())
            }
            Role::Fenced | Role::Replica => bail!("another command has changed the role of the source"),
        }
    }
}
