//! `Replica.Demote`: first makes the registers refuse client calls, and then commits the demotion. The demotion takes
//! effect only if the registers have not been reopened in the meantime.
//!
//! Register calls bypass the log, so a member that has not applied the demotion could keep serving
//! them. The `Demote` call therefore takes three steps:
//!
//! 1. It commits a *closed* register epoch. A client's call that ends in a closed epoch is not
//!    acknowledged.
//! 2. It lists the keys in that epoch on a set of members that intersects every majority. No call
//!    can complete in an earlier epoch afterwards, and the list has every acknowledged write. If it
//!    is not empty and the caller has not agreed to leave the registers, the call reopens them and
//!    fails.
//! 3. It proposes the demotion, which takes effect only if the closed epoch is still the latest,
//!    and which renumbers that epoch.
//!
//! A duplicate of the log entry and a late proposal to reopen both name the old number, so they
//! have no effect. A duplicate of the call names the index at which the cluster became the primary,
//! and is refused after a `Resume` or a promotion.
//!
//! The registers reopen when the cluster becomes the primary again, or after 5 s on a primary whose
//! demotion was never committed.

use quorate_register::{Epoch, Unreached};
use quorate_state::StateError;
use quorate_state::replica::{ReplicaCommand, ReplicaRefusal};
use tonic::Status;

use super::ReplicaApi;
use super::{nonce, refused, rehearse};
use crate::api::request::Call;
use crate::api::request::details::ErrorDetails;
use crate::api::request::status::{of_call, of_role, of_state};
use crate::features::registers::RegisterCallError;

/// The maximum number of attempts at a demotion. An attempt is repeated if the register epoch changes while it runs,
/// for example because of a membership change.
const ATTEMPTS: usize = 4;

#[derive(Clone, Copy, Debug)]
pub(super) struct Demotion {
    pub successor: u64,
    /// Identifies the period in which the caller observed this cluster as the primary. The demotion is refused if the
    /// cluster has become the primary again since the caller read this value.
    pub primary_since: u64,
    pub leave_registers: bool,
}

fn has_registers() -> Status {
    refused(
        "replica: the cluster has registers, which are not replicated: set `leave_registers` to confirm that they may be left behind".to_owned(),
    )
}

impl Call<ReplicaApi> {
    pub(super) async fn demote_cluster(&self, demotion: Demotion) -> Result<(), Status> {
        for _ in 0..ATTEMPTS {
            let overview = self.latest_overview().await?;
            let site = overview.catalog().site();
            if site.primary_since != demotion.primary_since {
                break;
            }
            // Check the usual reasons for a refusal before the registers stop serving clients. Callers retry a refused
            // demotion, and each attempt would otherwise interrupt register clients.
            self.check_demotion(demotion)?;
            if !site.is_primary() {
                return Ok(());
            }
            if !demotion.leave_registers && self.registers.worker().count() > 0 {
                return Err(has_registers());
            }
            let Some(closed) = self.registers.close(&overview).await else { continue };
            match self.commit_demotion(demotion, &closed).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => {
                    self.registers.reopen(&closed).await;
                    return Err(error);
                }
            }
        }
        Err(of_role(ReplicaRefusal::DemotionOutdated))
    }

    fn demote_command(&self, demotion: Demotion, register_epoch: u64) -> Result<ReplicaCommand, Status> {
        let cluster_id = self.handle().identity().cluster_id;
        Ok(ReplicaCommand::Demote { nonce: nonce()?, successor: demotion.successor, cluster_id, register_epoch })
    }

    fn check_demotion(&self, demotion: Demotion) -> Result<(), Status> {
        let view = self.handle().view();
        let register_epoch = view.catalog().register_epoch().map_or(0, |(number, _)| number);
        rehearse(&view, self.demote_command(demotion, register_epoch)?).map(drop)
    }

    /// Commits the demotion after the registers were closed to clients in the epoch `closed`. Returns false if another
    /// register epoch has replaced `closed`.
    async fn commit_demotion(&self, demotion: Demotion, closed: &Epoch) -> Result<bool, Status> {
        match self.registers.announce_closure(closed).await {
            Err(RegisterCallError::Unreached(Unreached::Moved(_))) => return Ok(false),
            // If the caller has agreed that the registers are not carried over to the new primary, a missing register
            // quorum must not block the demotion.
            _ if demotion.leave_registers => {}
            Ok(false) => {}
            Ok(true) => return Err(has_registers()),
            Err(error) => {
                let why = format!("replica: cannot check whether the cluster has registers: {error}");
                return Err(Status::unavailable(why).not_applied("NO_QUORUM"));
            }
        }
        let command = self.demote_command(demotion, closed.number)?;
        match self.handle().propose(&command.into()).await.map_err(of_call)?.outcome {
            Err(StateError::Replica(ReplicaRefusal::DemotionOutdated)) => Ok(false),
            outcome => outcome.map(|_| true).map_err(of_state),
        }
    }
}
