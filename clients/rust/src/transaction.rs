//! Transactions across clusters.

use std::time::Duration;

use quorate_proto::quorate::v1 as pb;

use crate::retry::CallKind;
use crate::{Client, Error, Outcome, Reason, Result, Txn};

/// An atomic change in several clusters, by two-phase commit unless [`Transaction::three_phase`] is set.
#[derive(Clone, Default, Debug)]
#[must_use]
pub struct Transaction(pb::ExecuteRequest);

impl Transaction {
    pub fn new() -> Transaction {
        Transaction::default()
    }

    /// Adds a participant. A false condition aborts the whole transaction.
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

    /// Waits for keys that other transactions have locked, for less than ten seconds, instead of aborting.
    pub fn lock_wait(mut self, limit: Duration) -> Transaction {
        self.0.lock_wait_ms = limit.as_millis().try_into().unwrap_or(u64::MAX);
        self
    }

    /// Replaces the automatic ID with a version 7 UUID, so that the transaction can be retried across processes.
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
        // This state is the decision of two-phase commit, but not of three-phase commit.
        State::Prepared if transaction.message == "decided, applying" => Outcome::Applied,
        State::Aborting | State::Aborted => Outcome::NotApplied,
        State::Unknown | State::Initiated | State::Preparing | State::Prepared | State::PreCommitting => {
            Outcome::Unknown
        }
    }
}

impl Client {
    /// Commits a transaction with this cluster as the coordinator. An abort is an error with [`Reason::Aborted`].
    pub async fn execute(&self, transaction: impl Into<pb::ExecuteRequest>) -> Result<pb::Transaction> {
        let mut request = transaction.into();
        let is_new = request.client_id.is_empty();
        if is_new {
            request.client_id = uuid::Uuid::now_v7().to_string();
        }
        let (path, headers) = ("/quorate.v1.Transactions/Execute", self.write_headers()?);
        let response = self.call(CallKind::Idempotent, path, &request, &headers, self.deadline()).await;
        let response = response.map_err(|error| if is_new { error } else { error.under_caller_id() });
        let response = response.map_err(|error| error.with_client_id(&request.client_id))?;
        let result: pb::Transaction = response.into_inner();
        let outcome = transaction_outcome(&result);
        let (reason, state) = match outcome {
            Outcome::Applied => return Ok(result),
            Outcome::NotApplied => (Reason::Aborted, "aborted"),
            Outcome::Unknown => (Reason::Unavailable, "is undecided"),
        };
        Err(Error::new(reason, format!("transaction {} {state}: {}", result.id, result.message)).with_outcome(outcome))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_decision_to_commit_counts_as_applied() {
        use pb::TransactionState::{Aborting, Committing, PreCommitting, Prepared, Preparing};
        for (state, message, outcome) in [
            (Preparing, "", Outcome::Unknown),
            (Prepared, "", Outcome::Unknown),
            (PreCommitting, "", Outcome::Unknown),
            (Prepared, "decided, applying", Outcome::Applied),
            (Committing, "", Outcome::Applied),
            (Aborting, "", Outcome::NotApplied),
        ] {
            let transaction = pb::Transaction { state: state.into(), message: message.into(), ..Default::default() };
            assert_eq!(transaction_outcome(&transaction), outcome, "{state:?}");
        }
    }
}
