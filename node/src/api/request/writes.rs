//! Validates a command, adds its caller, checks the quotas and proposes it to the log.

use std::sync::Arc;

use quorate_member::replication::WriteEffect;
use quorate_state::request::access::{self, WriteAdmission};
use quorate_state::{Applied, Command, Limits, Response, StateError, TxnResult};
use tonic::Status;

use crate::api::request::denial::{self, Permission};
use crate::api::request::record::Requester;
use crate::api::request::scans::{self, Scans};
use crate::api::request::status;
use crate::engine::handle::Handle;
use crate::features::tenants::Tenants;
use crate::system::clock;

/// Commits commands for a caller. [`WritePath::write`] also applies the caller's fence, request ID and replication
/// policy.
#[derive(Clone, Debug)]
pub(crate) struct WritePath {
    pub handle: Handle,
    pub limits: Limits,
    pub tenants: Arc<Tenants>,
    pub scans: Scans,
}

impl WritePath {
    /// Commits a command and returns the state machine's response. Use [`WritePath::write`] for a transaction that
    /// reads ranges, because this function does not evaluate deferred reads.
    pub(crate) async fn propose(&self, requester: &Requester, command: &Command) -> Result<Response, Status> {
        self.propose_applied(requester, command).await?.outcome.map_err(|error| self.refusal(requester, command, error))
    }

    /// Returns the error for a command that was refused. A denial says which permission is missing.
    pub(super) fn refusal(&self, requester: &Requester, command: &Command, error: StateError) -> Status {
        let needed = || Permission::for_command(command);
        denial::explain(status::of_state(error), &self.handle.overview(), &requester.caller, needed)
    }

    /// Like [`WritePath::propose`], but returns the whole result of the log entry, even if the state machine rejected
    /// the command.
    pub(crate) async fn propose_applied(&self, requester: &Requester, command: &Command) -> Result<Applied, Status> {
        command.validate(self.limits).map_err(status::of_state)?;
        loop {
            let with_caller = self.with_caller(requester, command).await?;
            let proposed = with_caller.as_ref().unwrap_or(command);
            self.admit_quotas(requester, proposed, false).await?;
            let permit = self.await_apply_time(requester, proposed).await;
            let began = clock::now();
            let applied = self.handle.propose(proposed).await.map_err(status::of_call)?;
            requester.note_entry(applied.index, began);
            drop(permit);
            self.pace_refusal(requester, &applied).await;
            if !self.lacked_caller(requester, proposed, &applied) {
                return Ok(applied);
            }
        }
    }

    /// Returns the command wrapped with the caller's identity, or `None` if the command can be proposed as it is. Fails
    /// if the command would be denied, so that it never reaches the log.
    pub(super) async fn with_caller(
        &self,
        requester: &Requester,
        command: &Command,
    ) -> Result<Option<Command>, Status> {
        let (mut state, mut is_latest) = (self.handle.overview(), false);
        loop {
            let named = requester.actor().and_then(|name| access::named_administrator(name.as_bytes(), command));
            match access::admit_write(command, named.as_ref().unwrap_or(&requester.caller), &state, is_latest) {
                WriteAdmission::Propose => return Ok(None),
                WriteAdmission::ProposeAs(command) => return Ok(Some(*command)),
                WriteAdmission::Refresh => {
                    state = Box::pin(self.handle.linearizable_overview()).await.map_err(status::of_call)?;
                    is_latest = true;
                }
                WriteAdmission::Deny(denied) => return Err(self.refusal(requester, command, denied.into())),
            }
        }
    }

    /// Whether a command was rejected only because this member proposed it before learning that authentication is
    /// enabled. See [`access::lacked_caller`].
    pub(super) fn lacked_caller(&self, requester: &Requester, proposed: &Command, applied: &Applied) -> bool {
        applied.outcome.is_err()
            && access::lacked_caller(proposed, &applied.outcome, &requester.caller, &self.handle.overview())
    }

    /// Evaluates the reads that the state machine has deferred.
    pub(super) async fn complete(&self, requester: &Requester, mut response: Response) -> Result<Response, Status> {
        let is_complete = response.is_complete();
        let complete = move |(): &()| {
            response.complete();
            Ok(response)
        };
        self.scans.run(&requester.caller, is_complete, &(), complete).await
    }

    /// Rebuilds the response of a retried `Txn` whose executed branch contains only reads, by repeating those reads at
    /// the original revision. Returns `None` if that revision is compacted.
    ///
    /// This function needs no permission check or memory reservation. The retry was authorized when it was applied, and
    /// the KV service has reserved the memory.
    pub(super) async fn read_again(
        &self,
        requester: &Requester,
        command: &Command,
        effect: WriteEffect,
    ) -> Option<Response> {
        let (reads, revision, succeeded) = (effect.repeatable_reads(command)?, effect.revision, effect.succeeded?);
        let view = self.handle.view();
        let reading = self.scans.run(&requester.caller, scans::is_brief(&view, &reads), &(), move |()| {
            view.txn(&reads).map_err(status::of_state)
        });
        let mut responses = reading.await.ok()?.responses;
        for response in &mut responses {
            if let Response::Range(range) = response {
                range.revision = revision;
            }
        }
        Some(Response::Txn(TxnResult { revision, succeeded, responses }))
    }
}
