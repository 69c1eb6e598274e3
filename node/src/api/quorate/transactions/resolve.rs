//! `Transactions.Resolve`: collects what each cluster knows about a transaction, lets [`quorate_commit::resolution`]
//! check the request, and proposes the resulting commands.

use quorate_commit::resolution::{
    CoordinatorCase, ParticipantCase, ResolutionRefused, ResolutionRequest, TransactionEvidence,
};
use quorate_commit::unasked::{ListedCluster, UnaskedClusters};
use quorate_commit::{
    Addressed, ClusterHistory, Fate, NamedParticipant, Participation, TransactionId, TransactionRecord,
};
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::resolve_request::Decision;
use quorate_state::{TransactionAnswer, TransactionCommand};
use tonic::Status;

use super::TransactionsApi;
use super::messages::{details, id};
use crate::api::request::{Call, status};

fn refused(id: TransactionId, why: &ResolutionRefused) -> Status {
    Status::failed_precondition(format!("transaction {id} {why}"))
}

fn resolution_request(request: pb::ResolveRequest) -> Result<ResolutionRequest, Status> {
    let pb::ResolveRequest { id: _, decision, coordinator_is_gone, gone } = request;
    let commits = match Decision::try_from(decision) {
        Ok(Decision::AsDecided) => None,
        Ok(Decision::Commit) => Some(true),
        Ok(Decision::Abort) => Some(false),
        Err(_) => {
            return Err(Status::invalid_argument(format!(
                "decision: {decision} is unknown: use AS_DECIDED, COMMIT or ABORT"
            )));
        }
    };
    Ok(ResolutionRequest { commits, coordinator_is_gone, gone })
}

/// Adds the clusters that could not be asked to the message of the response or of the refusal.
fn naming(unasked: &UnaskedClusters, result: Result<pb::Transaction, Status>) -> Result<pb::Transaction, Status> {
    let extend = |message: &str| if message.is_empty() { unasked.to_string() } else { format!("{message}; {unasked}") };
    match result {
        _ if unasked.is_empty() => result,
        Ok(transaction) => Ok(pb::Transaction { message: extend(&transaction.message), ..transaction }),
        Err(status) => Err(Status::with_metadata(status.code(), extend(status.message()), status.metadata().clone())),
    }
}

impl Call<TransactionsApi> {
    pub(super) async fn resolve_transaction(&self, request: pb::ResolveRequest) -> Result<pb::Transaction, Status> {
        let (id, request) = (id(&request.id)?, resolution_request(request)?);
        let overview = self.latest_overview().await?;
        let own = overview.catalog().own_history(self.transactions.cluster());
        let record = self.record(&overview, id);
        self.check_gone_names(&request, record.as_ref().ok())?;
        match (record, overview.catalog().prepared(id)) {
            (Ok(record), _) => {
                let case = CoordinatorCase { id, record: &record, own, evidence: &[], missing_reports: &[] };
                self.resolve_as_coordinator(case, &request).await
            }
            (Err(_), _) if id.coordinator == own && request.commits == Some(true) => {
                Err(refused(id, &ResolutionRefused::CommitsByItself))
            }
            (Err(_), Some(prepared)) => self.resolve_as_participant(id, &prepared, own, &request).await,
            (Err(unknown), None) if id.coordinator == own => Err(unknown),
            (Err(_), None) => Err(Status::not_found(format!(
                "transaction {id} is not in doubt here, and cluster {} coordinates it",
                id.coordinator
            ))),
        }
    }

    /// Checks that each name in `gone`, the list of destroyed participants, is a known participant. A name that appears
    /// only in the transaction's record is also valid, because the participant's setting may have been removed.
    fn check_gone_names(&self, request: &ResolutionRequest, record: Option<&TransactionRecord>) -> Result<(), Status> {
        let known = self.transactions.links.names();
        let is_enlisted =
            |name: &str| record.is_some_and(|record| record.participants.iter().any(|one| one.name == name));
        match request.gone.iter().find(|name| !known.contains(name) && !is_enlisted(name)) {
            Some(unknown) => Err(Status::invalid_argument(format!(
                "gone: there is no setting participant/{unknown}: the known participants are {}",
                known.join(", ")
            ))),
            None => Ok(()),
        }
    }

    /// Compares the participants with the reports of the named clusters.
    fn unasked(
        &self,
        participants: &[NamedParticipant],
        own: ClusterHistory,
        names: &[String],
        reports: &[Option<TransactionEvidence>],
    ) -> UnaskedClusters {
        let (links, settings) = (&self.transactions.links, self.transactions.links.names());
        let listed = names.iter().zip(reports).filter(|(name, _)| settings.contains(name));
        let listed = listed.map(|(name, report)| ListedCluster {
            name,
            last_seen: links.last_seen(name),
            evidence: report.as_ref(),
        });
        UnaskedClusters::find(participants, own.cluster, &listed.collect::<Vec<_>>())
    }

    async fn resolve_as_coordinator(
        &self,
        case: CoordinatorCase<'_>,
        request: &ResolutionRequest,
    ) -> Result<pb::Transaction, Status> {
        if !case.needs_evidence(request) {
            return self.resolve_record(case, request).await;
        }
        let enlisted = case.record.participants.iter();
        let participants: Vec<_> =
            enlisted.map(|one| NamedParticipant { name: one.name.clone(), history: one.history }).collect();
        let names: Vec<_> = participants.iter().map(|one| one.name.clone()).collect();
        let reports = self.transactions.collect_reports(case.id, names.clone()).await;
        let unasked = self.unasked(&participants, case.own, &names, &reports.evidence);
        let case = CoordinatorCase { evidence: &reports.evidence, missing_reports: &reports.missing, ..case };
        naming(&unasked, self.resolve_record(case, request).await)
    }

    async fn resolve_record(
        &self,
        case: CoordinatorCase<'_>,
        request: &ResolutionRequest,
    ) -> Result<pb::Transaction, Status> {
        let CoordinatorCase { id, record, own, .. } = case;
        let (commits, steps) = case.resolve(request).map_err(|why| refused(id, &why))?;
        let steps: Vec<_> =
            steps.into_iter().map(|step| TransactionCommand::step(own.incarnation, id.number, step)).collect();
        let overview = self.handle().overview();
        tracing::warn!(%id, commits, gone = ?request.gone, "resolving a transaction manually");
        let mut record = record.clone();
        for step in steps {
            self.transact(step).await?;
            record = self.record(&self.handle().overview(), id)?;
            match record.decision() {
                Some(decided) if decided == commits => {}
                Some(false) => return Err(refused(id, &ResolutionRefused::DecidedOtherwise)),
                Some(true) | None => return Err(refused(id, &ResolutionRefused::InProgress(record.state.name()))),
            }
        }
        Ok(details(overview.catalog(), id, &record))
    }

    async fn resolve_as_participant(
        &self,
        id: TransactionId,
        prepared: &Participation,
        own: ClusterHistory,
        request: &ResolutionRequest,
    ) -> Result<pb::Transaction, Status> {
        let (transactions, names) = (&self.transactions, self.transactions.links.names());
        let mut participants = self.handle().overview().catalog().participants(id);
        if participants.is_empty() {
            let acceptors = prepared.acceptor.iter().flat_map(|acceptor| &acceptor.acceptors);
            participants.extend(acceptors.map(|history| NamedParticipant { name: String::new(), history: *history }));
        }
        let (fate, named, reports) = tokio::join!(
            transactions.fate_from_any_cluster(id, prepared.history),
            transactions.links.ask_all(&request.gone),
            transactions.collect_reports(id, names.clone()),
        );
        let unasked = self.unasked(&participants, prepared.history, &names, &reports.evidence);
        let fate = match fate {
            Err(status) if !request.coordinator_is_gone => return naming(&unasked, Err(status)),
            fate => fate.unwrap_or(Fate::Unknowable),
        };
        let evidence: Vec<_> = reports.evidence.into_iter().flatten().chain([transactions.own_evidence(id)]).collect();
        let case = ParticipantCase {
            id,
            prepared,
            own,
            fate,
            named: &named,
            evidence: &evidence,
            missing_reports: &reports.missing,
        };
        naming(&unasked, self.resolve_share(case, request).await)
    }

    async fn resolve_share(
        &self,
        case: ParticipantCase<'_>,
        request: &ResolutionRequest,
    ) -> Result<pb::Transaction, Status> {
        let ParticipantCase { id, prepared, own, .. } = case;
        let commits = case.resolve(request).map_err(|why| refused(id, &why))?;
        tracing::warn!(%id, commits, "manually resolving an in-doubt transaction");
        let command = TransactionCommand::decide(Addressed { id, to: prepared.history, own }, commits);
        let TransactionAnswer::Ended(ended) = self.transact(command).await? else { return Err(status::mismatch()) };
        ended.map_err(|why| Status::failed_precondition(why.to_string()))?;
        let state = if commits { pb::TransactionState::Committed } else { pb::TransactionState::Aborted };
        Ok(pb::Transaction { id: id.to_string(), state: state.into(), commit_decided: commits, ..Default::default() })
    }
}
