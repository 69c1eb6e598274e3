//! Applies quotas and per-user limits on shared resources to a caller's requests. `quorate_state::request::quota` decides whether a
//! request is within the limits. This module reads the state for that decision and delays requests.

mod registers;

use std::sync::Arc;
use std::time::Duration;

use quorate_state::quota::{QuotaRefusal, Resource};
use quorate_state::request::quota::{Assessment, SizeCheck, SizeVerdict};
use quorate_state::request::rate::QUEUE_US;
use quorate_state::{Applied, Caller, Command, Response, StateError, View};
use tonic::Status;

use crate::api::Api;
use crate::api::request::status;
use crate::features::tenants::TenantSlot;
use crate::system::clock;
use crate::system::memory::budget::ClientAccount;

/// How long a refusal is delayed, so that a caller that retries immediately cannot overload the member.
fn refusal_pause(resource: Resource) -> Duration {
    match resource {
        _ if resource.is_rate() => Duration::from_micros(QUEUE_US),
        // Keep this pause short. After this refusal, the client libraries retry without a request ID and the write succeeds, so the
        // pause only delays a valid write.
        Resource::Leases | Resource::Sessions => Duration::from_millis(20),
        _ => Duration::from_millis(100),
    }
}

/// Returns the quota refusal in the outcome of a log entry, if there is one. If the entry executes a write that was waiting for its
/// replicas, the outcome of that write is examined.
fn refusal_in(outcome: &Result<Response, StateError>) -> Option<QuotaRefusal> {
    match outcome {
        Err(StateError::Quota(refusal)) => Some(*refusal),
        Ok(Response::Decided(decided)) => refusal_in(&decided.outcome),
        _ => None,
    }
}

impl Api {
    /// Returns a memory account that charges both the connection and the calling user. Returns `None` if the caller is exempt from
    /// per-user limits.
    pub(crate) fn user_account(&self, connection: &ClientAccount) -> Option<Arc<ClientAccount>> {
        if matches!(self.caller(), Caller::Anonymous | Caller::System) {
            return None;
        }
        let account = self.tenants().account(&self.handle().overview(), self.caller())?;
        Some(connection.for_user(account.memory))
    }

    /// Counts one watcher or lock waiter against the caller's limits until the returned value is dropped.
    pub(crate) fn take_slot(&self, resource: Resource) -> Result<TenantSlot, QuotaRefusal> {
        self.tenants().take_slot(&self.handle().overview(), self.caller(), resource)
    }

    /// Delays or refuses a command according to the quotas, before it is proposed. The command must already be authorized and include
    /// the caller's identity. Otherwise a caller could use up the quota of keys that it may not write.
    pub(crate) async fn admit_quotas(&self, command: &Command, is_pending: bool) -> Result<(), Status> {
        let assessed = {
            let state = self.handle().overview();
            let has_limits = !state.catalog().quotas().is_empty() || state.catalog().auth().is_enabled();
            // Skip the limits on a replica cluster. The replica refuses the write with an error that redirects the client to the
            // primary, and a quota error must not replace that error.
            if !has_limits || !state.catalog().site().is_primary() {
                return Ok(());
            }
            let store_bytes = self.handle().memory().quota_bytes();
            self.tenants().meter().assess(clock::now().0, &state, command, is_pending, store_bytes)
        };
        match assessed {
            Ok(Assessment { delay_us: 0, check: None }) => Ok(()),
            // Box this future, so that the future of a write within its limits stays small.
            assessed => Box::pin(self.delay_or_refuse(assessed, command)).await,
        }
    }

    /// If the state machine refused the write because of a quota, counts the refusal and delays the response.
    pub(crate) async fn pace_refusal(&self, applied: &Applied) {
        if let Some(refusal) = refusal_in(&applied.outcome) {
            self.record_refusal(refusal);
            Box::pin(self.throttle(refusal_pause(refusal.resource))).await;
        }
    }

    /// Waits for the delay that applies to a quota refusal, and then returns the refusal's error. The caller must already have counted
    /// the refusal in the metrics.
    pub(crate) async fn refuse_slowly(&self, refusal: QuotaRefusal) -> Status {
        self.throttle(refusal_pause(refusal.resource)).await;
        status::of_state(StateError::Quota(refusal))
    }

    pub(crate) async fn throttle(&self, pause: Duration) {
        if !pause.is_zero() {
            self.note(|record| record.throttled += pause);
            tokio::time::sleep(pause).await;
        }
    }

    fn record_refusal(&self, refusal: QuotaRefusal) {
        let tenant = self.handle().overview().tenant(self.caller());
        self.tenants().meter().record_refusal(clock::now().0, tenant, refusal);
    }

    async fn delay_or_refuse(
        &self,
        assessed: Result<Assessment, QuotaRefusal>,
        command: &Command,
    ) -> Result<(), Status> {
        let Assessment { delay_us, check } = match assessed {
            Ok(assessment) => assessment,
            Err(refusal) => return Err(self.refuse_slowly(refusal).await),
        };
        self.throttle(Duration::from_micros(delay_us)).await;
        let Some(check) = check else { return Ok(()) };
        let mut verdict = self.check_sizes(self.handle().view(), &check, command).await?;
        if let Some(refusal) = verdict.refusal {
            self.throttle(refusal_pause(refusal.resource)).await;
            // Check again on the latest state. The caller may have just freed space, or had its limit raised, through another member.
            let latest = self.handle().linearizable_view().await;
            let latest = latest.map_err(|error| super::details::rejected(status::of_call(error)))?;
            verdict = self.check_sizes(latest, &check, command).await?;
        }
        if let Some(refusal) = verdict.refusal {
            self.record_refusal(refusal);
            return Err(status::of_state(StateError::Quota(refusal)));
        }
        self.tenants().meter().record_verdict(clock::now().0, verdict);
        Ok(())
    }

    async fn check_sizes(&self, view: Arc<View>, check: &SizeCheck, command: &Command) -> Result<SizeVerdict, Status> {
        if check.is_brief(command) {
            return Ok(check.run(&view, command));
        }
        let (check, command) = (check.clone(), command.clone());
        self.scan(false, move |_| Ok(check.run(&view, &command))).await
    }
}
