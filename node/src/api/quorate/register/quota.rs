//! Applies quotas and per-user limits to register writes. Registers are not stored in the Raft log, so the member that
//! receives a write measures the usage in its own copy of the registers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_register::{Done, Task, register_bytes};
use quorate_state::quota::{Quota, QuotaRefusal, Resource, is_within_share};
use quorate_state::request::quota::is_crowded;
use quorate_state::request::rate::BreachAction;
use quorate_state::{Caller, KeyRange};
use tonic::Status;

use super::RegisterApi;
use crate::api::request::quota::refuse_slowly;
use crate::api::request::record::Requester;
use crate::features::registers::AdmittedWrite;
use crate::system::clock;

impl RegisterApi {
    /// Delays or refuses an authorized register write. The write counts towards the limits until the returned value is
    /// dropped.
    pub(super) async fn admit_write(
        &self,
        requester: &Requester,
        key: &Bytes,
        value: &Bytes,
    ) -> Result<Arc<AdmittedWrite>, Status> {
        let (state, caller) = (self.handle.overview(), &requester.caller);
        let assessed = self.tenants.meter().assess_register(clock::now().0, &state, caller, (key, value));
        let quotas = state.catalog().quotas().of_key(key);
        let quotas: Vec<_> = quotas.filter(|quota| quota.limit(Resource::RegisterBytes).is_some()).cloned().collect();
        drop(state);
        match assessed {
            Ok(delay_us) => requester.throttle(Duration::from_micros(delay_us)).await,
            Err(refusal) => return Err(refuse_slowly(requester, refusal).await),
        }
        let bytes = register_bytes(key, value);
        let (admitted, others) = self.registers.begin_write((key.clone(), bytes));
        let mut breaches = self.breaches(caller, key, &quotas, &others, bytes).await;
        if !breaches.is_empty() {
            // Read the current value, because only the growth of the register counts against the limits. A client frees
            // space by replacing a value, so that must remain possible.
            let (read, _) = self.run(caller, Task::Read { key: key.clone() }).await?;
            let replaced = match read {
                Done::Read { stamped, .. } if stamped.has_capacity_for(value) => return Ok(admitted),
                Done::Read { stamped, .. } if stamped.has_capacity_for(b"") => register_bytes(key, &stamped.value),
                _ => 0,
            };
            breaches = self.breaches(caller, key, &quotas, &others, bytes - replaced).await;
        }
        for (breach, action) in breaches {
            self.tenants.meter().count(breach, action);
            if action == BreachAction::Refused {
                drop(admitted);
                return Err(refuse_slowly(requester, breach).await);
            }
        }
        Ok(admitted)
    }

    /// Returns the limits that would be exceeded if the register `key` grew by `growth` bytes. Writes in progress are
    /// counted as if they were already stored.
    async fn breaches(
        &self,
        caller: &Caller,
        key: &[u8],
        quotas: &[Arc<Quota>],
        in_progress: &[AdmittedWrite],
        growth: u64,
    ) -> Vec<(QuotaRefusal, BreachAction)> {
        let (worker, resource, mut breaches) = (self.registers.worker(), Resource::RegisterBytes, Vec::new());
        for quota in quotas {
            let used = self.bytes_in(quota.ranges().collect(), in_progress).await;
            let action = if quota.is_report_only { BreachAction::Reported } else { BreachAction::Refused };
            breaches.extend(quota.breach(resource, used, growth).map(|breach| (breach, action)));
        }
        let limit = worker.client_bytes_max();
        let total = worker.size_bytes() + in_progress.iter().map(|(_, bytes)| bytes).sum::<u64>() + growth;
        // Skip the per-user check in two cases. If the write exceeds the limit for all registers, it fails later with
        // the error for full register storage. If even `total` is within the per-user limit, no single user can exceed
        // that limit.
        if worker.size_bytes() + growth > limit || is_within_share(total, limit.saturating_sub(total)) {
            return breaches;
        }
        let state = self.handle.overview();
        if let Some(ranges) = state.share_ranges(caller).filter(|_| state.has_other_writers(caller)) {
            let mut used = self.bytes_in(ranges, in_progress).await;
            let fits = |used: u64| is_within_share(used + growth, limit.saturating_sub(total));
            let mut common = if fits(used) { Vec::new() } else { state.ranges_in_common(caller) };
            common.retain(|range| !range.contains(key));
            for range in common {
                let bytes = self.bytes_in(vec![range], in_progress).await;
                if is_crowded(bytes, limit) {
                    used = used.saturating_sub(bytes);
                }
            }
            if !fits(used) {
                breaches.push((QuotaRefusal { quota: None, resource, limit, used }, BreachAction::Refused));
            }
        }
        breaches
    }

    async fn bytes_in(&self, ranges: Vec<KeyRange>, in_progress: &[AdmittedWrite]) -> u64 {
        let pending = in_progress.iter().filter(|(key, _)| ranges.iter().any(|range| range.contains(key)));
        let pending: u64 = pending.map(|(_, bytes)| bytes).sum();
        pending + self.registers.worker().measure(ranges).await.unwrap_or_default()
    }
}
