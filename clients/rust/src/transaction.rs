//! Transactions across clusters.

use std::time::Duration;

use quorate_proto::quorate::v1 as pb;
use tokio::time::{Instant, timeout_at};
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::retry::{CallKind, RetryDelay};
use crate::{Client, Error, Outcome, Reason, Result, Txn};

/// An atomic change in several clusters, by two-phase commit unless [`Transaction::three_phase`] is set.
#[derive(Clone, Default, Debug)]
#[must_use]
pub struct Transaction(pb::ExecuteRequest);

impl Transaction {
    pub fn new() -> Transaction {
        Transaction::default()
    }

    /// Adds a participant and the `Txn` that it runs. If a condition of that `Txn` is false, the whole transaction
    /// aborts.
    pub fn on(mut self, participant: impl Into<String>, txn: Txn) -> Transaction {
        self.0.shares.push(pb::Share {
            participant: participant.into(),
            compare: txn.conditions,
            operations: txn.operations,
        });
        self
    }

    pub fn three_phase(mut self) -> Transaction {
        self.0.set_protocol(pb::Protocol::ThreePhase);
        self
    }

    /// Makes the transaction wait for keys that other transactions have locked, instead of aborting. The wait is
    /// limited to less than ten seconds.
    pub fn lock_wait(mut self, limit: Duration) -> Transaction {
        self.0.lock_wait_ms = limit.as_millis().try_into().unwrap_or(u64::MAX);
        self
    }

    /// Uses `id` instead of an automatic ID, so that another process can retry the transaction. `id` must be a version
    /// 7 UUID.
    pub fn client_id(mut self, id: impl Into<String>) -> Transaction {
        self.0.client_id = id.into();
        self
    }
}

impl From<Transaction> for pb::ExecuteRequest {
    fn from(transaction: Transaction) -> pb::ExecuteRequest {
        transaction.0
    }
}

/// Whether a transaction is committed, aborted or undecided.
pub fn transaction_outcome(transaction: &pb::Transaction) -> Outcome {
    use pb::TransactionState as State;
    match transaction.state() {
        State::PreCommitted | State::Committing | State::Committed => Outcome::Applied,
        // With two-phase commit, `Prepared` can mean that the commit is decided. With three-phase commit, it does not.
        State::Prepared if transaction.commit_decided => Outcome::Applied,
        State::Aborting | State::Aborted => Outcome::NotApplied,
        State::Unknown | State::Initiated | State::Preparing | State::Prepared | State::PreCommitting => {
            Outcome::Unknown
        }
    }
}

/// Whether every participant has applied the commit. Only then is it guaranteed that a later write in a participant
/// gets a higher revision than the transaction got there.
pub fn all_applied(transaction: &pb::Transaction) -> bool {
    transaction.state() == pb::TransactionState::Committed && !transaction.participants.iter().any(|one| one.abandoned)
}

fn aborted(transaction: &pb::Transaction) -> Error {
    Error::new(Reason::Aborted, format!("transaction {} aborted: {}", transaction.id, transaction.message))
        .with_abort_cause(transaction.abort_cause.clone())
}

impl Client {
    /// Commits a transaction with this cluster as the coordinator. An abort is an error with [`Reason::Aborted`].
    ///
    /// The call returns when all participants have applied the commit. If a participant is slow, the call returns
    /// earlier: after about 15 seconds, or shortly before the client's timeout. See [`all_applied`] and
    /// [`Client::wait_applied`].
    pub async fn execute(&self, transaction: impl Into<pb::ExecuteRequest>) -> Result<pb::Transaction> {
        match &self.idempotency_key {
            Some(key) => Box::pin(self.execute_once(key, transaction.into())).await,
            None => self.send_execute(transaction.into()).await,
        }
    }

    pub(crate) async fn send_execute(&self, request: pb::ExecuteRequest) -> Result<pb::Transaction> {
        let fences = self.fencing.of_write();
        match self.execute_with_client_id(request, self.write_headers(&fences)?).await {
            Err(error) => Err(self.explain_refusal(&fences, error).await),
            committed => committed,
        }
    }

    async fn execute_with_client_id(
        &self,
        mut request: pb::ExecuteRequest,
        mut headers: MetadataMap,
    ) -> Result<pb::Transaction> {
        let is_new = request.client_id.is_empty();
        if is_new {
            request.client_id = uuid::Uuid::now_v7().to_string();
        }
        let path = "/quorate.v1.Transactions/Execute";
        headers.insert("allow-committing", MetadataValue::from_static("true"));
        let response = self.call(CallKind::Idempotent, path, &request, &headers, self.deadline()).await;
        let response = response.map_err(|error| if is_new { error } else { error.for_repeated_transaction() });
        let response = response.map_err(|error| error.with_client_id(&request.client_id))?;
        let result: pb::Transaction = response.into_inner();
        match transaction_outcome(&result) {
            Outcome::Applied => Ok(result),
            Outcome::NotApplied => Err(aborted(&result)),
            Outcome::Unknown => {
                let message = format!("transaction {} is undecided: {}", result.id, result.message);
                Err(Error::new(Reason::Unavailable, message).with_outcome(Outcome::Unknown))
            }
        }
    }

    /// Waits until [all participants have applied](all_applied) a transaction that this cluster coordinates. Returns
    /// the transaction with each participant's revision. If the client's timeout expires first and the transaction is
    /// committed, the call fails with [`Reason::Committing`].
    pub async fn wait_applied(&self, transaction: &pb::Transaction) -> Result<pb::Transaction> {
        let (path, request) =
            ("/quorate.v1.Transactions/Get", pb::GetTransactionRequest { id: transaction.id.clone() });
        let (deadline, mut delay) = (self.deadline(), RetryDelay::default());
        let (mut latest, mut outcome) = (transaction.clone(), transaction_outcome(transaction));
        while outcome != Outcome::NotApplied && latest.state() != pb::TransactionState::Committed {
            if timeout_at(deadline, delay.wait()).await.is_err() || Instant::now() >= deadline {
                let (reason, state) = match outcome {
                    Outcome::Applied => (Reason::Committing, "is committed, but a participant has not applied it yet"),
                    _ => (Reason::Unavailable, "is undecided"),
                };
                return Err(Error::new(reason, format!("transaction {} {state}", request.id)).with_outcome(outcome));
            }
            match self.call(CallKind::Read, path, &request, &MetadataMap::new(), deadline).await {
                Ok(response) => latest = response.into_inner(),
                // The coordinator deletes a transaction's record only after every participant has finished it, so this
                // commit is fully applied.
                Err(error) if outcome == Outcome::Applied && error.reason() == Reason::TransactionFinished => {
                    latest.set_state(pb::TransactionState::Committed);
                    latest.message.clear();
                }
                Err(error) if error.is_transient() => {}
                Err(error) => return Err(error.with_outcome(outcome)),
            }
            if outcome == Outcome::Unknown {
                outcome = transaction_outcome(&latest);
            }
        }
        if outcome == Outcome::NotApplied {
            return Err(aborted(&latest));
        }
        if let Some(one) = latest.participants.iter().find(|one| one.abandoned) {
            let message = format!("transaction {} is committed, but {} was abandoned", latest.id, one.participant);
            return Err(Error::new(Reason::Other, message).with_outcome(outcome));
        }
        // `Get` returns read results only to the user `root`, so keep the results from the earlier response.
        for (now, before) in latest.participants.iter_mut().zip(&transaction.participants) {
            if now.kvs.is_empty() {
                now.kvs.clone_from(&before.kvs);
            }
        }
        Ok(latest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_reported_as_applied_only_after_a_commit_decision() {
        use pb::TransactionState::{Aborting, Committing, PreCommitting, Prepared, Preparing};
        for (state, outcome) in [
            (Preparing, Outcome::Unknown),
            (Prepared, Outcome::Unknown),
            (PreCommitting, Outcome::Unknown),
            (Committing, Outcome::Applied),
            (Aborting, Outcome::NotApplied),
        ] {
            let transaction = pb::Transaction { state: state.into(), ..Default::default() };
            assert_eq!(transaction_outcome(&transaction), outcome, "{state:?}");
        }
        let decided = pb::Transaction { state: Prepared.into(), commit_decided: true, ..Default::default() };
        assert_eq!(transaction_outcome(&decided), Outcome::Applied);
    }
}
