//! Validates the quota of a user or of a grant.

use std::collections::BTreeMap;

use quorate_api::units;
use quorate_api::user::{DeclaredAccess, DeclaredPermission, UserQuota};

use crate::model::defaults::Defaults;

/// The resources that count the keys under a quota's prefixes, regardless of which user wrote them.
const OF_PREFIXES: [&str; 3] = ["bytes", "history-bytes", "register-bytes"];
/// The smallest default of `historyBytes`. It lets a user with few keys rewrite them regularly.
pub(crate) const HISTORY_BYTES_MIN: u64 = 1 << 20;

/// A quota in the form in which members report it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct QuotaLimits {
    pub users: Vec<Vec<u8>>,
    pub prefixes: Vec<Vec<u8>>,
    /// The limits, keyed by the name that members use for each resource, such as `history-bytes`.
    pub limits: BTreeMap<String, u64>,
    pub report_only: bool,
}

/// Converts the members' name for a quota resource to its field name in the spec and the status.
pub(crate) fn field_name(resource: &str) -> String {
    let capitalized = |word: &str| word.get(..1).map(|first| first.to_ascii_uppercase() + &word[1..]);
    let mut words = resource.split('-');
    let first = words.next().unwrap_or_default().to_owned();
    std::iter::once(first).chain(words.filter_map(capitalized)).collect()
}

/// Whether the permission allows writing a key that starts with `prefix`.
pub(crate) fn writes_under(permission: &DeclaredPermission, prefix: &[u8]) -> bool {
    let is_inside = permission.prefix.iter().chain(&permission.key).any(|own| own.as_bytes().starts_with(prefix));
    let is_around = permission.prefix.as_ref().is_some_and(|own| prefix.starts_with(own.as_bytes()));
    permission.access != DeclaredAccess::Read && (is_inside || is_around)
}

impl QuotaLimits {
    /// Adds the default limit on history. Older clusters get none, because it could refuse puts that succeed today.
    pub(crate) fn with_defaults(mut self, defaults: Defaults) -> QuotaLimits {
        if let Some(&bytes) = self.limits.get("bytes").filter(|_| defaults >= Defaults::V6) {
            self.limits.entry("history-bytes".to_owned()).or_insert(bytes.max(HISTORY_BYTES_MIN));
        }
        self
    }

    /// Returns the enforced limit on `bytes` if the history has no limit.
    pub(crate) fn bytes_without_history(&self) -> Option<u64> {
        self.limits.get("bytes").copied().filter(|_| !self.report_only && !self.limits.contains_key("history-bytes"))
    }

    /// Returns the prefixes under which this quota can refuse the puts of any user.
    pub(crate) fn enforced_prefixes(&self) -> &[Vec<u8>] {
        let has_size = OF_PREFIXES.iter().any(|resource| self.limits.contains_key(*resource));
        if has_size && !self.report_only { &self.prefixes } else { &[] }
    }

    /// Removes prefixes. If none is left, also removes the limits that need one.
    pub(crate) fn remove_prefixes(&mut self, removed: &[Vec<u8>]) {
        self.prefixes.retain(|prefix| !removed.contains(prefix));
        if self.prefixes.is_empty() {
            self.limits.retain(|resource, _| !OF_PREFIXES.contains(&resource.as_str()));
        }
    }

    /// Parses the quota in `field`. The result applies to no user yet.
    pub(crate) fn of(
        field: &str,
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
                    &format!("the permissions have no writable prefix to use as a default; set {field}.prefixes")
                }
                Some(bytes) => {
                    limits.insert(resource.to_owned(), bytes);
                    continue;
                }
            };
            problems.push(format!("{field}.{} is {text:?}; {remedy}", field_name(resource)));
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
                    problems.push(format!("{field}.{} is {limit}; use at least {least}", field_name(resource)));
                }
                limit => limits.extend(limit.map(|limit| (resource.to_owned(), limit.unsigned_abs()))),
            }
        }
        QuotaLimits { users: Vec::new(), prefixes, limits, report_only: quota.report_only }
    }
}
