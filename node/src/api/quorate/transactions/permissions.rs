//! Permissions in cross-cluster transactions.
//!
//! The coordinator checks its caller against every share and sends the caller's role names with each `Prepare`. A participant
//! gives these names no meaning of its own: it applies its roles `ROLE@CLUSTER`. Nothing after the vote depends on permissions.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use quorate_patterns::participant::ParticipantState;
use quorate_proto::quorate::v1 as pb;
use quorate_state::auth::ROOT;
use quorate_state::{AuthError, Caller, Overview};
use tonic::{Request, Status};

use super::messages::{id, share};
use crate::api::Api;
use crate::api::middleware::authentication::{calling_cluster, unknown_cluster};
use crate::api::request::status;
use crate::features::transactions::wire::ShareCaller;

/// The local roles of a caller that has `roles` in `cluster`. Remote names with an `@` could pass for those of another cluster.
fn local_roles(cluster: &str, roles: &[Bytes]) -> BTreeSet<Bytes> {
    let names = roles.iter().map(|role| &role[..]).filter(|role| !role.contains(&b'@')).chain([&b"*"[..]]);
    names.map(|role| [role, b"@", cluster.as_bytes()].concat().into()).collect()
}

impl Api {
    /// Shares for other clusters are checked too. Otherwise every user could reach a participant that has no authentication.
    pub(super) async fn authorize_shares(&self, shares: &[pb::Share]) -> Result<ShareCaller, Status> {
        if !self.handle().overview().catalog().auth().is_in_use() {
            return Ok(ShareCaller::default());
        }
        let overview = self.latest_overview().await?;
        let rights = overview.rights(self.caller()).map_err(status::of_auth)?;
        for one in shares {
            rights.txn(&share(one.clone())?).map_err(status::of_auth)?;
        }
        let store = overview.catalog().auth();
        let roles = match self.caller() {
            _ if !store.is_enabled() => Vec::new(),
            Caller::Token { user, .. } | Caller::Certificate { user } => {
                store.user(user).into_iter().flat_map(|user| user.roles.iter().cloned()).collect()
            }
            Caller::System => vec![Bytes::from_static(ROOT)],
            Caller::Anonymous | Caller::InvalidToken | Caller::Delegated { .. } => Vec::new(),
        };
        Ok(ShareCaller { roles })
    }

    /// On whose behalf a share is prepared.
    pub(super) async fn share_caller(&self, request: &Request<pb::PrepareRequest>) -> Result<Caller, Status> {
        if *self.caller() == Caller::System {
            return Ok(Caller::System);
        }
        let overview = self.handle().overview();
        let Some(cluster) = calling_cluster(&overview, request.metadata().as_ref(), request.extensions()) else {
            return Ok(Caller::Anonymous);
        };
        let (request, own) = (request.get_ref(), self.transactions().cluster());
        let id = id(&request.id)?;
        if id.coordinator.cluster != own || !overview.catalog().auth().is_in_use() {
            return Ok(Caller::Delegated { roles: local_roles(&cluster, &request.caller_roles) });
        }
        // Any participant could name this cluster as the coordinator, so the roles come from the record of the same share.
        let record = self.latest_overview().await?.catalog().transaction_by_id(own, id);
        let recorded = record
            .into_iter()
            .flat_map(|record| record.participants)
            .find(|one| one.history.cluster == own && pb::Share::decode(one.operations.clone()).ok() == request.share);
        let roles = recorded.into_iter().flat_map(|one| ShareCaller::of(&one).roles).collect();
        Ok(Caller::Delegated { roles })
    }

    /// Returns whether the decision is to be applied. An unrecognized coordinator is answered once its decision changes nothing,
    /// so that it can finish after this cluster has fetched the outcome itself.
    pub(super) async fn authorize_decision(&self, request: &Request<pb::DecideRequest>) -> Result<bool, Status> {
        let is_recognized = |overview: &Overview| {
            calling_cluster(overview, request.metadata().as_ref(), request.extensions()).is_some()
        };
        let overview = self.current_overview().await?;
        if !overview.catalog().auth().is_in_use() || *self.caller() == Caller::System || is_recognized(&overview) {
            return Ok(true);
        }
        let (overview, id) = (self.latest_overview().await?, id(&request.get_ref().id)?);
        match (overview.catalog().participation(id).map(|share| share.state), request.get_ref().commit) {
            _ if !overview.catalog().auth().is_enabled() => Ok(true),
            (Some(ParticipantState::Committed), true) => Ok(true),
            (Some(ParticipantState::Aborted) | None, false) => Ok(false),
            _ => Err(unknown_cluster()),
        }
    }

    /// Transaction IDs are sequential, so only root sees keys and values by ID. The message can name keys.
    pub(super) fn redact(&self, mut transaction: pb::Transaction) -> Result<pb::Transaction, AuthError> {
        if self.handle().overview().rights(self.caller())?.root().is_err() {
            transaction.message.clear();
            for participant in &mut transaction.participants {
                (participant.kvs, participant.share) = (Vec::new(), None);
            }
        }
        Ok(transaction)
    }
}
