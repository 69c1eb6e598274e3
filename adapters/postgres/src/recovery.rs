//! Finishes prepared transactions whose decision does not arrive.
//!
//! A coordinator keeps its record of a transaction until the adapter acknowledges the decision. If a transaction is
//! prepared here and the coordinator has no record of it, then the coordinator or the database was restored from a
//! backup. The transaction may have committed, so recovery never presumes an abort.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::join_all;
use quorate_client::{Connection, Reason};
use quorate_commit::TransactionId;
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::fate_response::Fate;
use quorate_proto::quorate::v1::participant_client::ParticipantClient;
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::config::{AdapterConfig, ClusterAccess};
use crate::ledger::{Ledger, outcome_name};

const INTERVAL: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The adapter logs a warning if a transaction stays prepared for this long. The value exceeds the coordinator's vote
/// timeout.
const WARN_AFTER: Duration = Duration::from_secs(15);

type ClusterConnection = Result<Connection, quorate_client::Error>;

/// The responses of the configured clusters about the outcome of one transaction.
#[derive(Default, Debug)]
struct OutcomeReports {
    decisions: Vec<bool>,
    /// The coordinator's response.
    fate: Option<Fate>,
    /// The error from a cluster that may be running but did not report the outcome.
    failure: Option<String>,
}

impl OutcomeReports {
    fn decision(&self) -> Option<bool> {
        self.decisions.first().copied().filter(|first| !self.decisions.contains(&!first))
    }

    fn permit(&self, commit: bool, coordinator_is_gone: bool) -> Result<()> {
        match (self.decision(), self.fate, &self.failure) {
            (Some(decided), ..) => {
                ensure!(decided == commit, "a cluster recorded the transaction as {}", outcome_name(decided))
            }
            (None, Some(Fate::Undecided), _) => {
                bail!("the coordinator has not decided yet: wait, or abort the transaction on the coordinator")
            }
            (None, _, Some(failure)) => bail!("a cluster could not be asked for the outcome: {failure}"),
            (None, Some(_), None) => {}
            (None, None, None) => ensure!(
                coordinator_is_gone,
                "the coordinator did not respond: add it to `clusters` in the configuration, or pass --coordinator-is-gone if it was destroyed"
            ),
        }
        Ok(())
    }

    async fn collect(
        clusters: &[ClusterConnection],
        id: TransactionId,
        identity: pb::ClusterHistory,
    ) -> OutcomeReports {
        let mut reports = OutcomeReports::default();
        for cluster in clusters {
            let asked = match cluster {
                Ok(connection) => reports.ask(connection, id, identity).await,
                Err(error) if error.reason() == Reason::Unavailable => continue,
                // Report the error as a failure. A cluster that rejects the adapter's credentials may still be running.
                Err(error) => Err(anyhow!("{error}")),
            };
            if let Err(error) = asked {
                reports.failure = Some(error.to_string());
            }
        }
        reports
    }

    async fn ask(&mut self, cluster: &Connection, id: TransactionId, identity: pb::ClusterHistory) -> Result<()> {
        let mut client = ParticipantClient::new(cluster.clone());
        // Call the Fate RPC before Inspect, so that Inspect sees any decision that Fate saw.
        let request = pb::FateRequest { id: id.to_string(), participant: Some(identity) };
        match timeout(CALL_TIMEOUT, client.fate(request)).await? {
            Ok(response) => self.fate = Some(response.get_ref().fate()),
            Err(status) => ensure!(status.code() == Code::NotFound, "{}", status.message()),
        }
        let inspected = timeout(CALL_TIMEOUT, client.inspect(pb::InspectRequest { id: id.to_string() })).await??;
        self.decisions.extend(inspected.get_ref().commit);
        // A cluster that was restored from the coordinator's backup has a new ID. Its response counts as the
        // coordinator's response.
        let coordinator =
            pb::ClusterHistory { cluster_id: id.coordinator.cluster, incarnation: id.coordinator.incarnation };
        if inspected.get_ref().predecessors.contains(&coordinator) {
            self.fate.get_or_insert(Fate::Unknowable);
        }
        Ok(())
    }
}

/// Checks the connections to the configured clusters. The recovery task connects only when a decision is overdue, which
/// is too late to discover a wrong endpoint or certificate.
pub async fn check_clusters(config: &AdapterConfig) -> Result<()> {
    for (index, cluster) in config.clusters.iter().enumerate() {
        Connection::open(cluster.client_config()).await.with_context(|| format!("clusters[{index}]"))?;
    }
    Ok(())
}

async fn connect_clusters(config: &AdapterConfig) -> Vec<ClusterConnection> {
    let open = async |cluster: &ClusterAccess| {
        let mut client = cluster.client_config();
        // Shuffle the endpoints, so that recovery does not query the same partitioned member in every round.
        fastrand::shuffle(&mut client.endpoints);
        let opened = Connection::open(client).await;
        opened.inspect_err(|error| tracing::warn!("cannot connect to a cluster to query transaction outcomes: {error}"))
    };
    join_all(config.clusters.iter().map(open)).await
}

pub async fn run(config: &AdapterConfig, ledger: &Ledger) {
    loop {
        if let Err(error) = finish_overdue(config, ledger).await {
            tracing::warn!("cannot list prepared transactions: {error:#}");
        } else if let Err(error) = ledger.prune().await {
            tracing::warn!("cannot prune old outcomes: {error}");
        }
        sleep(INTERVAL).await;
    }
}

async fn finish_overdue(config: &AdapterConfig, ledger: &Ledger) -> Result<()> {
    let mut overdue = ledger.prepared().await?;
    overdue.retain(|(_, age)| *age >= INTERVAL);
    if overdue.is_empty() {
        return Ok(());
    }
    let (identity, clusters) = (ledger.identity().await?, connect_clusters(config).await);
    for (id, age) in overdue {
        let reports = OutcomeReports::collect(&clusters, id, identity).await;
        if let Some(commit) = reports.decision() {
            match ledger.decide(id, identity, commit).await {
                Ok(()) => tracing::info!(%id, outcome = outcome_name(commit), "recovered a prepared transaction"),
                Err(error) => tracing::warn!(%id, "cannot finish a prepared transaction: {error}"),
            }
        } else if age >= WARN_AFTER {
            let cause = reports.failure.as_deref().unwrap_or("no reachable cluster knows the outcome");
            tracing::warn!(%id, ?age, cause, "a transaction is in doubt; see `quorate-postgres resolve --help`");
        }
    }
    Ok(())
}

/// Applies an administrator's commit or abort decision, unless a cluster has made the opposite decision or may still
/// make it.
pub async fn resolve(
    config: &AdapterConfig,
    ledger: &Ledger,
    id: TransactionId,
    commit: bool,
    coordinator_is_gone: bool,
) -> Result<()> {
    let is_prepared = ledger.prepared().await?.iter().any(|(prepared, _)| *prepared == id);
    ensure!(is_prepared, "transaction {id} is not prepared in this database: see `quorate-postgres list`");
    let identity = ledger.identity().await?;
    let reports = OutcomeReports::collect(&connect_clusters(config).await, id, identity).await;
    reports.permit(commit, coordinator_is_gone).map_err(|error| error.context(format!("cannot resolve {id}")))?;
    Ok(ledger.decide(id, identity, commit).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_applies_a_decision_only_if_it_is_recorded_and_all_clusters_agree() {
        assert_eq!(OutcomeReports { fate: Some(Fate::Abort), ..Default::default() }.decision(), None);
        assert_eq!(OutcomeReports { decisions: vec![true, false], ..Default::default() }.decision(), None);
        assert_eq!(OutcomeReports { decisions: vec![true, true], ..Default::default() }.decision(), Some(true));
    }

    #[test]
    fn a_responding_coordinator_cannot_be_declared_gone() {
        assert!(OutcomeReports { fate: Some(Fate::Undecided), ..Default::default() }.permit(false, true).is_err());
        assert!(
            OutcomeReports { failure: Some("no leader".into()), ..Default::default() }.permit(false, true).is_err()
        );
        assert!(OutcomeReports::default().permit(false, true).is_ok());
    }
}
