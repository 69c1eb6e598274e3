//! The quota of a ConsistentUser. It is named after the user's role, and members count all logins of the user against
//! it.

use std::collections::BTreeMap;

use quorate_api::user::UserQuotaStatus;
use quorate_api::{ConditionStatus, units};

use super::names::role_name;
use crate::parse::quota::{QuotaLimits, field_name};

/// The minimum interval between two writes of the quota usage to the status. Each write triggers another pass, so
/// without this limit the passes would keep finding new usage and writing it.
const USAGE_INTERVAL_MS: u64 = 10_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedQuota {
    pub limits: QuotaLimits,
    pub used: BTreeMap<String, u64>,
}

pub fn quota_name(user: &str) -> String {
    role_name(user)
}

impl ObservedQuota {
    /// Describes an enforced limit that the user has reached. A size counts as reached at 95%, because a write is
    /// refused before the usage equals the limit.
    pub fn reached(&self) -> Option<String> {
        let mut limits = self.limits.limits.iter().filter(|_| !self.limits.report_only);
        limits.find_map(|(resource, limit)| {
            let used = *self.used.get(resource).filter(|used| **used > 0)?;
            let margin = if resource.ends_with("bytes") { limit / 20 } else { 0 };
            let remedy =
                if resource == "history-bytes" { "wait for the next compaction" } else { "release what is not needed" };
            let field = field_name(resource);
            (used >= limit - margin)
                .then(|| format!("the limit {field} is {limit}, and {used} are used; {remedy}, or raise the quota"))
        })
    }

    /// Returns the status, reason and message of the condition `WithinQuota`.
    pub(super) fn condition(&self) -> (ConditionStatus, (&'static str, String)) {
        if let Some(reached) = self.reached() {
            return (ConditionStatus::False, ("Reached", reached));
        }
        let history = self.used.get("history-bytes").copied().unwrap_or_default();
        if self.limits.bytes_without_history().is_some_and(|bytes| history > bytes) {
            let message = "the history is larger than the limit bytes and has no limit of its own, so puts are refused \
                           whenever it nearly fills the store; set historyBytes in the quota";
            return (ConditionStatus::Unknown, ("HistoryUnlimited", message.to_owned()));
        }
        (ConditionStatus::True, ("Available", "no enforced limit is reached".to_owned()))
    }

    /// Builds the quota status. The usage omits watchers and lock waiters, because they are known for only one member.
    pub fn status(&self, before: Option<&UserQuotaStatus>, now_ms: u64) -> UserQuotaStatus {
        let field =
            |(resource, amount): (&String, &u64)| (field_name(resource), i64::try_from(*amount).unwrap_or(i64::MAX));
        let is_cluster_wide = |resource: &str| !["watchers", "lock-waiters"].contains(&resource);
        let status = UserQuotaStatus {
            limits: self.limits.limits.iter().map(field).collect(),
            used: self.used.iter().filter(|(resource, _)| is_cluster_wide(resource)).map(field).collect(),
            report_only: self.limits.report_only,
            last_update_time: units::rfc3339(now_ms),
        };
        let is_recent = |time: &str| units::unix_ms(time).is_some_and(|ms| now_ms.abs_diff(ms) < USAGE_INTERVAL_MS);
        let is_current = |before: &&UserQuotaStatus| {
            (&before.limits, before.report_only) == (&status.limits, status.report_only)
                && (before.used == status.used || is_recent(&before.last_update_time))
        };
        before.filter(is_current).cloned().unwrap_or(status)
    }
}
