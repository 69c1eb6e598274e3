//! Collects what other clusters have recorded about a transaction whose coordinator cannot report its outcome.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use quorate_patterns::resolution::{TransactionEvidence, recorded_decision};
use quorate_patterns::{TransactionId, TransactionRecord};
use quorate_proto::quorate::v1 as pb;
use tokio::time::timeout;

use super::Transactions;
use super::links::Client;
use super::wire::evidence_of;

const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);

impl Transactions {
    /// Asks the members of the named cluster what it has recorded about the transaction, and returns the first response. Every response
    /// is linearizable.
    async fn inspect(&self, name: &str, id: TransactionId) -> Option<TransactionEvidence> {
        let calls = self.links.members(name).into_iter().map(|mut client| async move {
            timeout(INSPECT_TIMEOUT, client.inspect(pb::InspectRequest { id: id.to_string() })).await
        });
        let mut calls: FuturesUnordered<_> = calls.collect();
        while let Some(answer) = calls.next().await {
            if let Ok(Ok(response)) = answer {
                return Some(evidence_of(response.into_inner()));
            }
        }
        None
    }

    /// Asks another cluster what it has recorded about the transaction. It queries one member at a time, because reads call this
    /// function often and retry if there is no response.
    pub(super) async fn inspect_cluster(&self, cluster: u64, id: TransactionId) -> Option<TransactionEvidence> {
        let name = self.links.name_of(cluster).await?;
        let ask = |mut client: Client| async move { client.inspect(pb::InspectRequest { id: id.to_string() }).await };
        self.links.call(&name, ask).await.ok().map(evidence_of)
    }

    /// Collects what this cluster and every reachable cluster in its settings have recorded about a transaction.
    pub(crate) async fn evidence(&self, id: TransactionId) -> Vec<TransactionEvidence> {
        let names = self.links.names();
        let others = join_all(names.iter().map(|name| self.inspect(name, id))).await;
        let own = self.handle.overview().catalog().evidence(self.cluster(), id);
        others.into_iter().flatten().chain([own]).collect()
    }

    pub(super) async fn recorded_decision(&self, id: TransactionId) -> Option<bool> {
        recorded_decision(&self.evidence(id).await)
    }

    /// Collects what each participant has recorded about the transaction, in the order of `record.participants`. An entry is `None`
    /// only if no member of that participant responds.
    pub(crate) async fn evidence_of_participants(
        &self,
        id: TransactionId,
        record: &TransactionRecord,
    ) -> Vec<Option<TransactionEvidence>> {
        let asked = record.participants.iter().map(|one| async move {
            if let Some(evidence) = self.inspect(&one.name, id).await {
                return Some(evidence);
            }
            let history = self.links.identify_all(&one.name).await?;
            Some(TransactionEvidence { history, ..TransactionEvidence::default() })
        });
        join_all(asked).await
    }
}
