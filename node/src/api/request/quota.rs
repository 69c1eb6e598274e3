//! Applies quotas and per-user limits on shared resources to a caller's requests. `quorate_state::request::quota`
//! decides whether a request is within the limits. This module reads the state for that decision and delays requests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_state::quota::{QuotaRefusal, Resource};
use quorate_state::request::apply_time::{BulkCost, WriteWeight};
use quorate_state::request::quota::{Assessment, SizeCheck, SizeVerdict};
use quorate_state::request::rate::QUEUE_US;
use quorate_state::{Applied, Command, Response, StateError, View};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

use crate::api::request::record::Requester;
use crate::api::request::status;
use crate::api::request::writes::WritePath;
use crate::system::clock;

/// How long a refusal is delayed, so that a caller that retries immediately cannot overload the member.
fn refusal_pause(resource: Resource) -> Duration {
    match resource {
        _ if resource.is_rate() => Duration::from_micros(QUEUE_US),
        // Keep this pause short. After this refusal, the client libraries retry without a request ID and the write
        // succeeds, so the pause only delays a valid write.
        Resource::Leases | Resource::Sessions => Duration::from_millis(20),
        _ => Duration::from_millis(100),
    }
}

/// Returns the quota refusal in the outcome of a log entry, if there is one. If the entry executes a write that was
/// waiting for replication, the outcome of that write is examined.
fn refusal_in(outcome: &Result<Response, StateError>) -> Option<QuotaRefusal> {
    match outcome {
        Err(StateError::Quota(refusal)) => Some(*refusal),
        Ok(Response::Decided(decided)) => refusal_in(&decided.outcome),
        _ => None,
    }
}

/// Waits for the delay that applies to a quota refusal, and then returns the refusal's error. The caller must already
/// have counted the refusal in the metrics.
pub(crate) async fn refuse_slowly(requester: &Requester, refusal: QuotaRefusal) -> Status {
    requester.throttle(refusal_pause(refusal.resource)).await;
    status::of_state(StateError::Quota(refusal))
}

impl WritePath {
    /// Delays or refuses a command according to the quotas, before it is proposed. The command must already be
    /// authorized and include the caller's identity. Otherwise a caller could use up the quota of keys that it may not
    /// write.
    pub(super) async fn admit_quotas(
        &self,
        requester: &Requester,
        command: &Command,
        is_pending: bool,
    ) -> Result<(), Status> {
        let assessed = {
            let state = self.handle.overview();
            let has_limits = !state.catalog().quotas().is_empty() || state.catalog().auth().is_enabled();
            // Skip the limits on a replica cluster. The replica refuses the write with an error that redirects the
            // client to the primary, and a quota error must not replace that error.
            if !has_limits || !state.catalog().site().is_primary() {
                return Ok(());
            }
            let store_bytes = self.handle.memory().quota_bytes();
            self.tenants.meter().assess(clock::now().0, &state, command, is_pending, store_bytes)
        };
        match assessed {
            Ok(Assessment { delay_us: 0, check: None }) => Ok(()),
            // Box this future, so that the future of a write within its limits stays small.
            assessed => Box::pin(self.delay_or_refuse(requester, assessed, command)).await,
        }
    }

    /// Delays a large write until its user has time left on the apply thread. The caller must hold the returned permit
    /// until the write is applied.
    pub(super) async fn await_apply_time(
        &self,
        requester: &Requester,
        command: &Command,
    ) -> Option<OwnedSemaphorePermit> {
        let (is_brief, bulk) = (command.is_brief(), command.bulk_cost());
        if is_brief && bulk.is_none() {
            return None;
        }
        let account = self.tenants.account(&self.handle.overview(), command.caller())?;
        let paced_bulk = bulk.filter(|_| self.handle.shared.apply_time.paces_bulk(&account.tenant));
        let weight = if is_brief { WriteWeight::default() } else { self.handle.view().write_weight(command) };
        let (permits, began) = (weight.in_progress().max(paced_bulk.map(BulkCost::in_progress))?, Instant::now());
        // Box this future, so that the future of a small write stays small.
        Box::pin(async move {
            let permit = account.writes.clone().acquire_many_owned(permits).await.ok();
            requester.note(|record| record.throttled += began.elapsed());
            if weight.is_paced() || paced_bulk.is_some() {
                requester.throttle(self.handle.shared.apply_time.delay(&account.tenant)).await;
            }
            permit
        })
        .await
    }

    /// If the state machine refused the write because of a quota, counts the refusal and delays the response.
    pub(super) async fn pace_refusal(&self, requester: &Requester, applied: &Applied) {
        if let Some(refusal) = refusal_in(&applied.outcome) {
            self.record_refusal(requester, refusal);
            Box::pin(requester.throttle(refusal_pause(refusal.resource))).await;
        }
    }

    fn record_refusal(&self, requester: &Requester, refusal: QuotaRefusal) {
        let tenant = self.handle.overview().tenant(&requester.caller);
        self.tenants.meter().record_refusal(clock::now().0, tenant, refusal);
    }

    async fn delay_or_refuse(
        &self,
        requester: &Requester,
        assessed: Result<Assessment, QuotaRefusal>,
        command: &Command,
    ) -> Result<(), Status> {
        let Assessment { delay_us, check } = match assessed {
            Ok(assessment) => assessment,
            Err(refusal) => return Err(refuse_slowly(requester, refusal).await),
        };
        requester.throttle(Duration::from_micros(delay_us)).await;
        let Some(check) = check else { return Ok(()) };
        let mut verdict = self.check_sizes(self.handle.view(), &check, command).await?;
        if let Some(refusal) = verdict.refusal {
            requester.throttle(refusal_pause(refusal.resource)).await;
            // Check again on the latest state. The caller may have just freed space, or had its limit raised, through
            // another member.
            let latest = self.handle.linearizable_view().await;
            let latest = latest.map_err(|error| super::details::rejected(status::of_call(error)))?;
            verdict = self.check_sizes(latest, &check, command).await?;
        }
        if let Some(refusal) = verdict.refusal {
            self.record_refusal(requester, refusal);
            return Err(status::of_state(StateError::Quota(refusal)));
        }
        self.tenants.meter().record_verdict(clock::now().0, verdict);
        Ok(())
    }

    async fn check_sizes(&self, view: Arc<View>, check: &SizeCheck, command: &Command) -> Result<SizeVerdict, Status> {
        if check.is_brief(command) {
            return Ok(check.run(&view, command));
        }
        let (check, caller, command) = (check.clone(), command.caller().clone(), command.clone());
        self.scans.run_long(&caller, move || Ok(check.run(&view, &command))).await
    }
}
