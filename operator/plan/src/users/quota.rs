//! The quota of a ConsistentUser. It is named after the user's role, and members count all logins of the user against it.

use std::collections::BTreeMap;

use quorate_api::units;
use quorate_api::user::{DeclaredAccess, DeclaredPermission, UserQuota, UserQuotaStatus};

use super::names::role_name;

/// The minimum interval between two writes of the quota usage to the status. Each write triggers another pass, so without this limit
/// the passes would keep finding new usage and writing it.
const USAGE_INTERVAL_MS: u64 = 10_000;

/// A quota in the form in which members report it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct QuotaLimits {
    pub users: Vec<Vec<u8>>,
    pub prefixes: Vec<Vec<u8>>,
    /// The limits, keyed by the name that members use for each resource, such as `history-bytes`.
    pub limits: BTreeMap<String, u64>,
    pub report_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedQuota {
    pub limits: QuotaLimits,
    pub used: BTreeMap<String, u64>,
}

pub fn quota_name(user: &str) -> String {
    role_name(user)
}

/// Converts the members' name for a quota resource to its field name in the spec and the status.
fn field_name(resource: &str) -> String {
    let capitalized = |word: &str| word.get(..1).map(|first| first.to_ascii_uppercase() + &word[1..]);
    let mut words = resource.split('-');
    let first = words.next().unwrap_or_default().to_owned();
    std::iter::once(first).chain(words.filter_map(capitalized)).collect()
}

impl QuotaLimits {
    pub(super) fn of(
        user: &str,
        quota: &UserQuota,
        permissions: &[DeclaredPermission],
        problems: &mut Vec<String>,
    ) -> QuotaLimits {
        let writable = permissions.iter().filter(|permission| permission.access != DeclaredAccess::Read);
        let prefixes =
            quota.prefixes.clone().unwrap_or_else(|| writable.filter_map(|one| one.prefix.clone()).collect());
        let mut prefixes: Vec<_> = prefixes.into_iter().map(String::into_bytes).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        let mut limits = BTreeMap::new();
        for (resource, text, needs_prefix) in [
            ("bytes", &quota.bytes, true),
            ("history-bytes", &quota.history_bytes, true),
            ("register-bytes", &quota.register_bytes, true),
            ("write-bytes-per-second", &quota.write_bytes_per_second, false),
        ] {
            let Some(text) = text else { continue };
            let remedy = match units::size_bytes(text) {
                None => "use a size such as 100Mi",
                Some(0) if !needs_prefix => "use at least 1",
                Some(_) if needs_prefix && prefixes.is_empty() => {
                    "the user has no writable prefix to use as a default; set spec.quota.prefixes"
                }
                Some(bytes) => {
                    limits.insert(resource.to_owned(), bytes);
                    continue;
                }
            };
            problems.push(format!("spec.quota.{} is {text:?}; {remedy}", field_name(resource)));
        }
        for (resource, limit, least) in [
            ("writes-per-second", quota.writes_per_second, 1),
            ("leases", quota.leases, 0),
            ("sessions", quota.sessions, 0),
            ("pending-writes", quota.pending_writes, 0),
            ("transactions", quota.transactions, 0),
            ("watchers", quota.watchers, 0),
            ("lock-waiters", quota.lock_waiters, 0),
        ] {
            match limit {
                Some(limit) if limit < least => {
                    problems.push(format!("spec.quota.{} is {limit}; use at least {least}", field_name(resource)));
                }
                limit => limits.extend(limit.map(|limit| (resource.to_owned(), limit.unsigned_abs()))),
            }
        }
        QuotaLimits { users: vec![quota_name(user).into_bytes()], prefixes, limits, report_only: quota.report_only }
    }
}

impl ObservedQuota {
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
