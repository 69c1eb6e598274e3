//! Permission checks of the transaction services. The rules are in [`quorate_state::request::delegation`].

use prost::Message;
use quorate_commit::Addressed;
use quorate_proto::quorate::v1 as pb;
use quorate_state::request::delegation::{self, DecisionAdmission};
use quorate_state::{AuthError, Caller, Overview};
use tonic::{Request, Status};

use super::TransactionsApi;
use super::messages::{id, share};
use crate::api::middleware::authentication::{calling_cluster, unknown_cluster};
use crate::api::request::denial::Permission;
use crate::api::request::{Call, status};
use crate::features::transactions::wire::{ShareCaller, history_of};

impl Call<TransactionsApi> {
    /// Checks the caller's permissions for all operations of a transaction, including the operations for other
    /// clusters. Otherwise any user of this cluster could access a participant that has no authentication.
    pub(super) async fn authorize_shares(&self, shares: &[pb::Share]) -> Result<ShareCaller, Status> {
        if !self.handle().overview().catalog().auth().is_in_use() {
            return Ok(ShareCaller::default());
        }
        let overview = self.latest_overview().await?;
        let rights = overview.rights(self.caller()).map_err(status::of_auth)?;
        for one in shares {
            let txn = share(one.clone())?;
            rights
                .txn(&txn)
                .map_err(|denied| self.explain_denial(status::of_auth(denied), Permission::for_txn(&txn)))?;
        }
        Ok(ShareCaller { roles: delegation::exported_roles(self.caller(), &overview) })
    }

    /// Returns the caller on whose behalf this participant's operations are prepared.
    pub(super) async fn share_caller(&self, request: &Request<pb::PrepareRequest>) -> Result<Caller, Status> {
        if *self.caller() == Caller::System {
            return Ok(Caller::System);
        }
        let overview = self.handle().overview();
        let Some(cluster) = calling_cluster(&overview, request.metadata().as_ref(), request.extensions()) else {
            return Ok(Caller::Anonymous);
        };
        let (request, own) = (request.get_ref(), self.transactions.cluster());
        let id = id(&request.id)?;
        if id.coordinator.cluster != own || !overview.catalog().auth().is_in_use() {
            return Ok(delegation::delegated_caller(&cluster, &request.caller_roles));
        }
        // The request names this cluster as the coordinator, but any participant could claim that. Take the caller's
        // roles from this cluster's own record of the transaction instead of from the request.
        let record = self.latest_overview().await?.catalog().transaction_by_id(own, id);
        let recorded = record
            .into_iter()
            .flat_map(|record| record.participants)
            .find(|one| one.history.cluster == own && pb::Share::decode(one.operations.clone()).ok() == request.share);
        let roles = recorded.into_iter().flat_map(|one| ShareCaller::of(&one).roles).collect();
        Ok(Caller::Delegated { roles })
    }

    /// Authorizes a Decide call, and returns `None` if the decision must be proposed to the log. Otherwise the decision
    /// is already applied, and the result is the revision to report.
    pub(super) async fn authorize_decision(&self, request: &Request<pb::DecideRequest>) -> Result<Option<i64>, Status> {
        let is_recognized = |overview: &Overview| {
            calling_cluster(overview, request.metadata().as_ref(), request.extensions()).is_some()
        };
        let overview = self.current_overview().await?;
        if !overview.catalog().auth().is_in_use() || *self.caller() == Caller::System || is_recognized(&overview) {
            return Ok(None);
        }
        let (overview, request) = (self.latest_overview().await?, request.get_ref());
        let own = overview.catalog().own_history(self.transactions.cluster());
        let message = Addressed { id: id(&request.id)?, to: history_of(request.to.unwrap_or_default()), own };
        match delegation::admit_unrecognized_decision(&overview, message, request.commit) {
            DecisionAdmission::Propose => Ok(None),
            DecisionAdmission::Acknowledge(revision) => Ok(Some(revision)),
            DecisionAdmission::Deny => Err(unknown_cluster()),
        }
    }

    /// Removes keys, values and abort details unless the caller is root. Transaction IDs are sequential, so any caller
    /// could guess the ID of another user's transaction. Abort details are removed because they can name keys and
    /// statements.
    pub(super) fn redact(&self, mut transaction: pb::Transaction) -> Result<pb::Transaction, AuthError> {
        if self.handle().overview().rights(self.caller())?.root().is_err() {
            transaction.message.clear();
            if let Some(cause) = &mut transaction.abort_cause {
                (cause.key, cause.statement) = Default::default();
            }
            for participant in &mut transaction.participants {
                (participant.kvs, participant.share) = (Vec::new(), None);
            }
        }
        Ok(transaction)
    }
}
