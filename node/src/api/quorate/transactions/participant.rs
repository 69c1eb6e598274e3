//! `quorate.v1.Participant`, the service for other clusters.

use std::sync::Arc;
use std::time::Duration;

use quorate_commit::drive::PREPARE_TIMEOUT_MS;
use quorate_commit::participant::still_waits;
use quorate_commit::{AbortKind, AbortReason, Addressed, Ballot, ClusterHistory, NoVote, Victim};
use quorate_member::SessionToken;
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::participant_server::Participant;
use quorate_state::replica::ReplicaRefusal;
use quorate_state::transaction::PARTICIPANTS_MAX;
use quorate_state::{Overview, TransactionAnswer, TransactionCommand};
use tonic::{Request, Response, Status};

use super::TransactionsApi;
use super::messages::{history, id, participants, share};
use super::why_refused;
use crate::api::ForLearner;
use crate::api::request::{Call, convert, status};
use crate::config::synchronous;
use crate::features::transactions::wire::{
    answer_to_wire, ballot_of, evidence_to_wire, fate_to_wire, history_of, to_wire,
};
use crate::features::transactions::{aborts, unix_ms};

/// The maximum time for which a participant waits for synchronous replication. It is shorter than the coordinator's
/// timeout for the vote, so that the participant can still report the missing members.
const REPLICATION_TIMEOUT_MAX: Duration = Duration::from_millis(PREPARE_TIMEOUT_MS * 8 / 10);

impl Call<TransactionsApi> {
    async fn addressed(&self, text: &str, to: Option<pb::ClusterHistory>) -> Result<Addressed, Status> {
        let (id, to, cluster) = (id(text)?, history(to, "to")?, self.transactions.cluster());
        let mut own = self.transactions.own();
        if own != to {
            // The message is addressed to a different cluster ID or incarnation. Check the latest state, because this
            // member may not have applied a restore yet.
            own = self.latest_overview().await?.catalog().own_history(cluster);
        }
        Ok(Addressed { id, to, own })
    }

    /// Returns the latest state. Fails on a replica cluster, because the replica's transaction records may lack a
    /// decision that the source cluster has made.
    async fn transaction_records(&self) -> Result<Arc<Overview>, Status> {
        let overview = self.latest_overview().await?;
        match overview.catalog().site().followed() {
            Some(_) => Err(status::of_role(ReplicaRefusal::IsReplica)),
            None => Ok(overview),
        }
    }

    /// Waits until all entries that this member has applied meet the cluster's synchronous replication policy. Returns
    /// the reason if they do not.
    async fn unmet_policy(&self) -> Result<Option<String>, Status> {
        let overview = self.handle().overview();
        let demand = synchronous::demand(overview.catalog());
        if demand.is_plain() {
            return Ok(None);
        }
        let timeout = synchronous::set_timeout(overview.catalog()).min(REPLICATION_TIMEOUT_MAX);
        self.requester.note_policy_wait();
        match self.handle().await_replication(overview.applied_index(), demand, timeout).await {
            Ok(Some(report)) => {
                self.requester.note_policy_report(&report);
                Ok((!report.is_met()).then(|| format!("replication: {report}")))
            }
            Ok(None) | Err(_) => {
                Err(Status::unavailable("replication: no leader confirmed in time which replicas have the write"))
            }
        }
    }

    /// Returns a session token. A read with this token either sees the commit, or finds the prepared transaction and
    /// waits for it.
    fn token_after_prepare(&self, own: ClusterHistory) -> String {
        let overview = self.handle().overview();
        let token =
            SessionToken { cluster_id: own.cluster, incarnation: own.incarnation, index: overview.applied_index() };
        token.to_string()
    }

    /// Returns the reason if this cluster refuses to take part in a new transaction.
    async fn why_no_part(&self, overview: &Overview, acceptors: &[ClusterHistory]) -> Option<AbortReason> {
        if let Some(why) = why_refused(overview) {
            return Some(AbortReason::new(AbortKind::Unavailable, why));
        }
        // Refuse the transaction if this cluster cannot reach another participant. If the coordinator fails, the
        // participants must decide together, and a participant that cannot reach the others would keep its locks
        // indefinitely.
        let own = self.transactions.own().cluster;
        for ClusterHistory { cluster, .. } in acceptors {
            if *cluster != own && self.transactions.links.name_of(*cluster).await.is_none() {
                let why = format!(
                    "this cluster cannot reach cluster {cluster:x}, which it needs for the decision: make all participants of \
                     THREE_PHASE name each other, in spec.transactions.participants or by settings participant/<name>"
                );
                return Some(AbortReason::new(AbortKind::InvalidShare, why));
            }
        }
        None
    }
}

fn waiting_for(vote: &NoVote) -> Option<pb::Waiting> {
    match vote {
        NoVote::Waiting { holder, .. } => Some(pb::Waiting { id: holder.id.to_string(), began_ms: holder.began_ms }),
        NoVote::Locked { .. } | NoVote::OtherHistory { .. } | NoVote::Ended | NoVote::Refused(_) => None,
    }
}

#[tonic::async_trait]
impl Participant for Call<TransactionsApi> {
    async fn identify(&self, request: Request<pb::IdentifyRequest>) -> Result<Response<pb::ClusterHistory>, Status> {
        self.admit(request.metadata(), ForLearner::Allowed)?;
        if self.handle().overview().catalog().site().followed().is_some() {
            self.transaction_records().await?;
        }
        Ok(Response::new(to_wire(self.transactions.own())))
    }

    async fn prepare(&self, request: Request<pb::PrepareRequest>) -> Result<Response<pb::PrepareResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let delegate = self.acting_as(self.share_caller(&request).await?);
        let pb::PrepareRequest { id: text, to, share: asked, acceptors, began_ms, waits, participants: listed, .. } =
            request.into_inner();
        let message = self.addressed(&text, to).await?;
        let (share, participants) = (share(asked.unwrap_or_default())?, participants(listed)?);
        if acceptors.len() > PARTICIPANTS_MAX {
            return Err(Status::invalid_argument(format!(
                "acceptors: {} are given, at most {PARTICIPANTS_MAX} can be",
                acceptors.len()
            )));
        }
        let acceptors: Vec<_> = acceptors.into_iter().map(history_of).collect();
        // If this member has no recent state, the call fails and the coordinator tries another member.
        let overview = self.current_overview().await?;
        if overview.catalog().participation(message.id).is_none()
            && let Some(why) = self.why_no_part(&overview, &acceptors).await
        {
            return Ok(Response::new(aborts::no_vote(why)));
        }
        let writes = !share.is_read_only();
        let may_wait = waits && message.to == message.own;
        let no_vote_yet = if may_wait { still_waits(overview.catalog(), message.id) } else { None };
        let vote = match no_vote_yet {
            Some(no_vote_yet) => Err(no_vote_yet),
            None => {
                self.transactions.holds.await_earlier_reads(message.id, &share).await;
                let now_ms = unix_ms();
                let command = if participants.is_empty() {
                    TransactionCommand::Prepare { message, now_ms, began_ms, waits, share, acceptors }
                } else {
                    TransactionCommand::PrepareWithList {
                        message,
                        now_ms,
                        began_ms,
                        waits,
                        share,
                        acceptors,
                        participants,
                    }
                };
                let TransactionAnswer::Voted(vote) = delegate.transact(command).await? else {
                    return Err(status::mismatch());
                };
                vote
            }
        };
        self.note(|record| {
            record.succeeded = Some(vote.is_ok());
            // A permission denial is returned as a no vote and not as an error, so set the code of the audit record
            // here.
            if let Err(NoVote::Refused(why)) = &vote
                && why.cause.as_ref().is_some_and(|cause| cause.kind == AbortKind::PermissionDenied)
            {
                record.code = tonic::Code::PermissionDenied;
            }
        });
        // Vote no if the prepare has not met the synchronous replication policy. The operations then stay prepared
        // until the coordinator aborts the transaction.
        if writes
            && vote.is_ok()
            && let Some(reason) = self.unmet_policy().await?
        {
            return Ok(Response::new(aborts::no_vote(AbortReason::new(AbortKind::Unavailable, reason))));
        }
        Ok(Response::new(match vote {
            Ok(kvs) => {
                let kvs = kvs.iter().map(convert::kv).collect();
                let reads = pb::Reads { kvs, session: self.token_after_prepare(message.own) };
                pb::PrepareResponse { yes: true, reads: Some(reads), ..Default::default() }
            }
            Err(why) => pb::PrepareResponse { waiting_for: waiting_for(&why), ..aborts::no_vote(why.into()) },
        }))
    }

    async fn give_way(&self, request: Request<pb::GiveWayRequest>) -> Result<Response<pb::GiveWayResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let pb::GiveWayRequest { id: text, reason } = request.into_inner();
        let id = id(&text)?;
        if id.coordinator == self.transactions.own() {
            let step = Victim { id, why: aborts::shortened(&reason) }.abort_step();
            self.transact(TransactionCommand::step(id.coordinator.incarnation, id.number, step)).await?;
        }
        Ok(Response::new(pb::GiveWayResponse {}))
    }

    async fn agree(&self, request: Request<pb::AgreeRequest>) -> Result<Response<pb::AgreeResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let pb::AgreeRequest { id: text, to, ballot, commit } = request.into_inner();
        let message = self.addressed(&text, to).await?;
        let ballot = ballot.map_or(Ballot::default(), ballot_of);
        let command = match commit {
            None => TransactionCommand::Promise { message, ballot },
            Some(commits) => TransactionCommand::Accept { message, ballot, commits },
        };
        let TransactionAnswer::Acceptor(answer) = self.transact(command).await? else { return Err(status::mismatch()) };
        let answer = answer.map_err(|why| Status::failed_precondition(why.to_string()))?;
        Ok(Response::new(answer_to_wire(answer)))
    }

    async fn decide(&self, request: Request<pb::DecideRequest>) -> Result<Response<pb::DecideResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        if let Some(revision) = self.authorize_decision(&request).await? {
            let unmet = if request.get_ref().commit { self.unmet_policy().await? } else { None };
            return match unmet {
                Some(reason) => Err(Status::unavailable(reason)),
                None => Ok(Response::new(pb::DecideResponse { revision })),
            };
        }
        let pb::DecideRequest { id: text, to, commit } = request.into_inner();
        let message = self.addressed(&text, to).await?;
        let before = self.handle().overview();
        let only_reads =
            before.catalog().prepared(message.id).is_some() && before.catalog().prepared_writes(message.id).is_empty();
        let command = TransactionCommand::decide(message, commit);
        let TransactionAnswer::Ended(ended) = self.transact(command).await? else { return Err(status::mismatch()) };
        let revision = ended.map_err(|why| {
            tracing::error!("a transaction requires manual intervention: {why}");
            Status::failed_precondition(why.to_string())
        })?;
        // The coordinator keeps its transaction record and repeats the call until the commit entry also meets the
        // synchronous replication policy.
        if commit
            && !only_reads
            && let Some(reason) = self.unmet_policy().await?
        {
            return Err(Status::unavailable(reason));
        }
        self.note(|record| record.revision = revision);
        Ok(Response::new(pb::DecideResponse { revision }))
    }

    async fn inspect(&self, request: Request<pb::InspectRequest>) -> Result<Response<pb::InspectResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let id = id(&request.get_ref().id)?;
        let overview = self.transaction_records().await?;
        Ok(Response::new(evidence_to_wire(overview.catalog().evidence(self.transactions.cluster(), id))))
    }

    /// Reports a transaction's outcome to a participant. The read must be linearizable, because a lagging member that
    /// has not seen the transaction yet would report it as aborted.
    async fn fate(&self, request: Request<pb::FateRequest>) -> Result<Response<pb::FateResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let pb::FateRequest { id: text, participant } = request.into_inner();
        let (id, asker) = (id(&text)?, history(participant, "participant")?);
        self.transactions.heard_from_another_cluster();
        let own = self.transactions.own();
        if id.coordinator.cluster != own.cluster {
            // Return an error instead of `Unknowable`: the caller has a wrong address, and the real coordinator may
            // know the outcome.
            return Err(Status::not_found(format!(
                "this is cluster {:x}, and cluster {:x} coordinates transaction {id}",
                own.cluster, id.coordinator.cluster
            )));
        }
        let fate = fate_to_wire(self.transaction_records().await?.fate(own.cluster, id, asker));
        Ok(Response::new(pb::FateResponse { fate: fate.into() }))
    }
}
