//! Collects what other clusters have recorded about a transaction whose coordinator cannot report its outcome.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use quorate_commit::resolution::{TransactionEvidence, recorded_decision};
use quorate_commit::{ClusterHistory, TransactionId};
use quorate_proto::quorate::v1 as pb;
use tokio::time::timeout;
use tonic::Code;

use super::Transactions;
use super::links::{Client, LAST_CALL_TIMEOUT, identify_member};
use super::wire::evidence_of;

const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);

impl Transactions {
    /// Asks the members of the named cluster what it has recorded about the transaction, and returns the first
    /// response. Every response is linearizable.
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

    /// Asks another cluster what it has recorded about the transaction. It queries one member at a time, because reads
    /// call this function often and retry if there is no response.
    pub(super) async fn inspect_cluster(&self, cluster: u64, id: TransactionId) -> Option<TransactionEvidence> {
        let name = self.links.name_of(cluster).await?;
        let ask = |mut client: Client| async move { client.inspect(pb::InspectRequest { id: id.to_string() }).await };
        self.links.call(&name, ask).await.ok().map(evidence_of)
    }

    /// Collects what this cluster and every reachable cluster in its settings have recorded about a transaction.
    pub(super) async fn evidence(&self, id: TransactionId) -> Vec<TransactionEvidence> {
        let names = self.links.names();
        let others = join_all(names.iter().map(|name| self.inspect(name, id))).await;
        others.into_iter().flatten().chain([self.own_evidence(id)]).collect()
    }

    pub(crate) fn own_evidence(&self, id: TransactionId) -> TransactionEvidence {
        self.handle.overview().catalog().evidence(self.cluster(), id)
    }

    pub(super) async fn recorded_decision(&self, id: TransactionId) -> Option<bool> {
        recorded_decision(&self.evidence(id).await)
    }

    /// Collects the evidence for a manual decision from the named clusters. Unlike `evidence`, it waits for every
    /// member, and distinguishes a cluster that fails to report from one that is unreachable.
    pub(crate) async fn collect_reports(&self, id: TransactionId, names: Vec<String>) -> ClusterReports {
        let ask_members = |name| join_all(self.links.members(name).into_iter().map(|client| ask_member(client, id)));
        let answers = join_all(names.iter().map(String::as_str).map(ask_members)).await;
        let mut reports = ClusterReports::default();
        for (name, members) in names.into_iter().zip(answers) {
            reports.add(name, &members);
        }
        reports
    }
}

/// One member's answers to `Inspect` and `Identify`.
#[derive(Debug)]
struct MemberAnswers {
    evidence: Result<TransactionEvidence, Code>,
    history: Option<ClusterHistory>,
}

async fn ask_member(mut client: Client, id: TransactionId) -> MemberAnswers {
    let history = identify_member(client.clone());
    let inspect = timeout(LAST_CALL_TIMEOUT, client.inspect(pb::InspectRequest { id: id.to_string() }));
    let (answer, history) = tokio::join!(inspect, history);
    let answer = answer.map_or(Err(Code::DeadlineExceeded), |answer| answer.map_err(|status| status.code()));
    MemberAnswers { evidence: answer.map(|response| evidence_of(response.into_inner())), history }
}

/// What a list of clusters has recorded about a transaction.
#[derive(Default, Debug)]
pub(crate) struct ClusterReports {
    /// One entry for each cluster, which is `None` if no member identified itself.
    pub(crate) evidence: Vec<Option<TransactionEvidence>>,
    /// The names of the reachable clusters that did not report.
    pub(crate) missing: Vec<String>,
}

impl ClusterReports {
    fn add(&mut self, name: String, members: &[MemberAnswers]) {
        if let Some(evidence) = members.iter().find_map(|member| member.evidence.as_ref().ok()) {
            return self.evidence.push(Some(evidence.clone()));
        }
        let could_report = |member: &MemberAnswers| match member.evidence {
            Err(Code::Unauthenticated | Code::PermissionDenied) => true,
            _ => member.history.is_some(),
        };
        if members.iter().any(could_report) {
            self.missing.push(name);
        }
        let history = members.iter().filter_map(|member| member.history).max_by_key(|history| history.incarnation);
        self.evidence.push(history.map(|history| TransactionEvidence { history, ..TransactionEvidence::default() }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_missing_only_if_a_reachable_member_could_have_given_it() {
        let history = Some(ClusterHistory { cluster: 1, incarnation: 1 });
        let reporting = || MemberAnswers { evidence: Ok(TransactionEvidence::default()), history };
        let failing = |code, history| MemberAnswers { evidence: Err(code), history };
        let (dead, slow) = (|| failing(Code::Unavailable, None), || failing(Code::DeadlineExceeded, history));
        for (members, has_evidence, is_missing) in [
            (vec![slow(), reporting()], true, false),
            (vec![dead(), dead()], false, false),
            (vec![dead(), slow()], true, true),
            (vec![dead(), failing(Code::Unimplemented, history)], true, true),
            (vec![failing(Code::PermissionDenied, None)], false, true),
            (vec![failing(Code::Unauthenticated, None)], false, true),
        ] {
            let mut reports = ClusterReports::default();
            reports.add("a".to_owned(), &members);
            assert_eq!(
                (reports.evidence[0].is_some(), !reports.missing.is_empty()),
                (has_evidence, is_missing),
                "{members:?}"
            );
        }
    }
}
