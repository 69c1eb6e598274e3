//! Finishes a three-phase transaction without its coordinator by running Paxos among the participants.

use std::time::Duration;

use futures::future::join_all;
use quorate_commit::{AcceptorAnswer, Addressed, Ballot, ClusterHistory, Takeover, TakeoverMove, TransactionId};
use quorate_proto::quorate::v1 as pb;
use quorate_state::{Command, Response, TransactionAnswer, TransactionCommand};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::wire::{answer_of, ballot_to_wire, to_wire};
use super::{Transactions, links};

/// Timeout for one round of requests. Participants that do not respond are asked again in the next round.
const ROUND: Duration = Duration::from_secs(5);
/// Pause after a round without progress.
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// An attempt to decide a transaction without its coordinator stops after this many rounds. Another attempt is made
/// later.
const ROUNDS_MAX: usize = 10;

impl Transactions {
    pub(super) async fn take_over(&self, id: TransactionId, own: ClusterHistory, acceptors: &[ClusterHistory]) {
        let message = Addressed { id, to: own, own: self.own() };
        let Some(TransactionAnswer::TakenOver(Some(ballot))) =
            self.transact(TransactionCommand::TakeOver(message)).await
        else {
            return;
        };
        tracing::warn!(%id, ?ballot, "the coordinator does not respond, so the participants decide the outcome");
        let mut takeover = Takeover::new(ballot, acceptors.len());
        for _ in 0..ROUNDS_MAX {
            let (whom, value) = match takeover.next() {
                TakeoverMove::AskForPromises(whom) => (whom, None),
                TakeoverMove::AskToAccept { commits, whom } => (whom, Some(commits)),
                TakeoverMove::Announce { commits } => return self.broadcast_decision(id, acceptors, commits).await,
                TakeoverMove::GiveWay => return,
            };
            let answers = whom.into_iter().map(|at| async move {
                let answer = timeout(ROUND, self.ask_for_ballot(id, acceptors[at], ballot, value)).await;
                Some((at, answer.ok()??))
            });
            let before = takeover.clone();
            for (at, answer) in join_all(answers).await.into_iter().flatten() {
                takeover.hear(at, answer);
            }
            if takeover == before {
                sleep(ROUND_PAUSE).await;
            }
        }
    }

    pub(super) async fn transact(&self, command: TransactionCommand) -> Option<TransactionAnswer> {
        match self.handle.propose(&Command::Transaction(command)).await.ok()?.outcome.ok()? {
            Response::Transaction { answer, .. } => Some(answer),
            _ => None,
        }
    }

    async fn ask_for_ballot(
        &self,
        id: TransactionId,
        to: ClusterHistory,
        ballot: Ballot,
        value: Option<bool>,
    ) -> Option<AcceptorAnswer> {
        if to.cluster != self.own().cluster {
            let name = self.links.name_of(to.cluster).await?;
            return self.ask_acceptor(&name, id, to, ballot, value).await.ok();
        }
        let message = Addressed { id, to, own: self.own() };
        let command = match value {
            None => TransactionCommand::Promise { message, ballot },
            Some(commits) => TransactionCommand::Accept { message, ballot, commits },
        };
        match self.transact(command).await? {
            TransactionAnswer::Acceptor(answer) => answer.ok(),
            _ => None,
        }
    }

    /// Sends a Paxos request. If `value` is `None`, it is a phase 1 (promise) request. Otherwise it is a phase 2
    /// (accept) request for that value.
    pub(super) async fn ask_acceptor(
        &self,
        name: &str,
        id: TransactionId,
        to: ClusterHistory,
        ballot: Ballot,
        value: Option<bool>,
    ) -> Result<AcceptorAnswer, Status> {
        let ballot = Some(ballot_to_wire(ballot));
        let request = pb::AgreeRequest { id: id.to_string(), to: Some(to_wire(to)), ballot, commit: value };
        let ask = |mut client: links::Client| {
            let request = request.clone();
            async move { client.agree(request).await }
        };
        let answer = self.links.call(name, ask).await?;
        answer_of(&answer)
            .ok_or_else(|| Status::internal("the participant sent a response that this release does not support"))
    }

    /// Sends the decision to each participant once. A participant that does not receive the decision asks for the
    /// outcome later.
    async fn broadcast_decision(&self, id: TransactionId, acceptors: &[ClusterHistory], commits: bool) {
        let sends = acceptors.iter().map(|to| async move {
            if to.cluster == self.own().cluster {
                let message = Addressed { id, to: *to, own: self.own() };
                let command = TransactionCommand::decide(message, commits);
                return drop(self.transact(command).await);
            }
            let Some(name) = self.links.name_of(to.cluster).await else { return };
            if let Err(status) = self.send_decision(&name, id, *to, commits).await {
                tracing::warn!(%id, participant = name, "cannot send the decision to a participant: {}", status.message());
            }
        });
        join_all(sends).await;
    }
}
