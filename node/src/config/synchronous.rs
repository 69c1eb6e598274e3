//! Synchronous replication options for a write: the cluster's settings, combined with the request's overrides.

use std::time::Duration;

use quorate_member::{ReplicationDemand, ReplicationPolicy};
use quorate_state::Catalog;

use crate::config::args::units::duration;

/// The names of the settings. A setting follows PostgreSQL's name if PostgreSQL has an equivalent setting.
pub(crate) const POLICY: &str = "synchronous";
pub(crate) const COMMIT: &str = "synchronous-commit";
pub(crate) const TIMEOUT: &str = "synchronous-timeout";
pub(crate) const ON_TIMEOUT: &str = "on-timeout";
pub(crate) const ON_UNAVAILABLE: &str = "on-unavailable";
pub(crate) const OVERRIDES: &str = "replication-overrides";

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The minimum and maximum replication timeout. No disk responds faster than the minimum. With a timeout above the
/// maximum, writes that wait for replication would stay in memory for too long.
const TIMEOUTS: (Duration, Duration) = (Duration::from_millis(1), Duration::from_secs(600));

/// What happens to a write whose replication policy is not met before the timeout.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum UnmetPolicy {
    /// The write stays committed, and the response lists the members that lack it.
    #[default]
    Report,
    /// The write takes effect only if the policy is met, and is discarded otherwise.
    Rollback,
}

/// The replication options that a request sets in its headers. Fields that are `None` fall back to the cluster's
/// settings.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct ReplicationHeaders {
    pub policy: Option<ReplicationPolicy>,
    pub timeout: Option<Duration>,
    pub on_timeout: Option<UnmetPolicy>,
    /// The client's timeout for the whole call. It limits the replication timeout; see
    /// [`ReplicationHeaders::answered_within`].
    pub client_waits: Option<Duration>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct WriteTerms {
    pub demand: ReplicationDemand,
    timeout: Duration,
    /// The client's own timeout, unless the request sets a replication timeout.
    client_waits: Option<Duration>,
    pub on_timeout: UnmetPolicy,
}

/// # Errors
/// Fails if the policy has a syntax error. The message gives the column and the remedy.
pub(crate) fn policy(text: &str) -> Result<ReplicationPolicy, String> {
    text.parse().map_err(|wrong: quorate_member::replication::PolicyError| wrong.to_string())
}

/// # Errors
/// Fails if the text is not a duration or is out of range.
pub(crate) fn timeout(text: &str) -> Result<Duration, String> {
    let (least, most) = TIMEOUTS;
    let timeout = duration(text)?;
    if (least..=most).contains(&timeout) { Ok(timeout) } else { Err(format!("use from {least:?} to {most:?}")) }
}

/// # Errors
/// Fails if the text is neither `report` nor `rollback`.
pub(crate) fn on_timeout(text: &str) -> Result<UnmetPolicy, String> {
    match text.to_ascii_lowercase().as_str() {
        "report" => Ok(UnmetPolicy::Report),
        "rollback" => Ok(UnmetPolicy::Rollback),
        _ => Err("use report or rollback".to_owned()),
    }
}

/// Parses `synchronous-commit`. Returns true if a member counts only after it has applied the write.
///
/// # Errors
/// Fails if the text is neither `on` nor `remote_apply`.
pub(crate) fn needs_applied(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "on" => Ok(false),
        "remote_apply" => Ok(true),
        _ => Err("use on or remote_apply".to_owned()),
    }
}

/// Parses `on-unavailable`. Returns true if writes do not wait for unavailable members.
///
/// # Errors
/// Fails if the text is neither `block` nor `degrade`.
pub(crate) fn may_degrade(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "block" => Ok(false),
        "degrade" => Ok(true),
        _ => Err("use block or degrade".to_owned()),
    }
}

/// Parses the setting that restricts overrides. Returns true if requests may only strengthen the cluster's replication
/// policy.
pub(crate) fn only_stricter(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "any" => Ok(false),
        "stricter" => Ok(true),
        _ => Err("use any or stricter".to_owned()),
    }
}

/// Whether the settings forbid clients to weaken the cluster's policy.
pub(crate) fn is_enforced(catalog: &Catalog) -> bool {
    read(catalog, OVERRIDES, only_stricter) == Some(true)
}

/// Returns the replication policy that the settings require. An invalid value is treated as unset, since a newer
/// release may have written it.
pub(crate) fn demand(catalog: &Catalog) -> ReplicationDemand {
    ReplicationDemand {
        policy: read(catalog, POLICY, policy).unwrap_or_default(),
        needs_applied: read(catalog, COMMIT, needs_applied).unwrap_or_default(),
        may_degrade: read(catalog, ON_UNAVAILABLE, may_degrade).unwrap_or_default(),
    }
}

fn read<T>(catalog: &Catalog, name: &str, value: fn(&str) -> Result<T, String>) -> Option<T> {
    value(catalog.setting(name)?).ok()
}

/// Returns how long a write waits for replication if its request sets no timeout.
pub(crate) fn set_timeout(catalog: &Catalog) -> Duration {
    read(catalog, TIMEOUT, timeout).unwrap_or(TIMEOUT_DEFAULT)
}

impl ReplicationHeaders {
    /// If the request weakens the cluster's replication policy and the settings forbid that, returns a description of
    /// the violation.
    pub(crate) fn forbidden_override(&self, catalog: &Catalog) -> Option<String> {
        if (self.policy.is_none() && self.on_timeout.is_none()) || !is_enforced(catalog) {
            return None;
        }
        let required = demand(catalog).policy;
        if let Some(policy) = self.policy.as_ref().filter(|policy| !policy.is_at_least(&required)) {
            return Some(format!("quorate-ack: {policy} is weaker than the cluster's policy {required}"));
        }
        let rolls_back = required != ReplicationPolicy::Majority
            && read(catalog, ON_TIMEOUT, on_timeout) == Some(UnmetPolicy::Rollback);
        (rolls_back && self.on_timeout == Some(UnmetPolicy::Report))
            .then(|| "quorate-on-timeout: report is weaker than the cluster's setting, which is rollback".to_owned())
    }

    /// Returns a request option that would have no effect under this replication policy, if there is one. Such an
    /// option is rejected instead of ignored, because the client relies on its effect.
    fn refusal(&self, demand: &ReplicationDemand) -> Option<MeaninglessTerm> {
        if demand.policy == ReplicationPolicy::Majority && self.on_timeout == Some(UnmetPolicy::Rollback) {
            return Some(MeaninglessTerm::Rollback);
        }
        (demand.is_plain() && self.timeout.is_some()).then_some(MeaninglessTerm::Timeout)
    }
}

/// A request option that has no effect under the write's replication policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MeaninglessTerm {
    Timeout,
    Rollback,
}

impl WriteTerms {
    /// Combines the settings with a request's overrides. Returns `None` if the write only needs to commit and waits for
    /// no further members.
    ///
    /// # Errors
    /// Fails if the request has an option that would have no effect.
    pub(crate) fn of(catalog: &Catalog, requested: ReplicationHeaders) -> Result<Option<WriteTerms>, MeaninglessTerm> {
        let mut demand = demand(catalog);
        demand.policy = requested.policy.clone().unwrap_or(demand.policy);
        if let Some(meaningless) = requested.refusal(&demand) {
            return Err(meaningless);
        }
        Ok((!demand.is_plain()).then(|| WriteTerms {
            demand,
            timeout: requested.timeout.unwrap_or_else(|| set_timeout(catalog)),
            client_waits: requested.client_waits.filter(|_| requested.timeout.is_none()),
            on_timeout: requested.on_timeout.or_else(|| read(catalog, ON_TIMEOUT, on_timeout)).unwrap_or_default(),
        }))
    }

    /// Returns how long to wait for replication when the write has already taken `elapsed`.
    ///
    /// The wait ends at 90% of the client's own timeout, so that the client still learns which members lack its write
    /// and whether the write was rolled back. Without this limit, `etcdctl` would time out before the response arrives,
    /// because both timeouts default to five seconds.
    pub(crate) fn timeout_after(&self, elapsed: Duration) -> Duration {
        let left = |client_waits: Duration| (client_waits * 9 / 10).saturating_sub(elapsed).max(TIMEOUTS.0);
        self.client_waits.map_or(self.timeout, |client_waits| self.timeout.min(left(client_waits)))
    }
}

#[cfg(test)]
mod tests {
    use quorate_state::{ClusterVersion, Command, Machine, SettingChange};

    use super::*;

    fn catalog(settings: &[(&str, &str)]) -> Catalog {
        let mut machine = Machine::new();
        machine.apply(1, 1, Some(&Command::ClusterVersion(ClusterVersion::SUPPORTED)));
        let changes = settings.iter().map(|(name, value)| SettingChange::new(name, Some(value))).collect();
        machine.apply(2, 1, Some(&Command::Configure(changes))).outcome.expect("settings");
        machine.view().catalog().clone()
    }

    #[test]
    fn replication_options_of_a_request_override_the_cluster_settings() {
        assert_eq!(WriteTerms::of(&catalog(&[]), ReplicationHeaders::default()), Ok(None));
        let set =
            catalog(&[(POLICY, "all"), (ON_TIMEOUT, "rollback"), (TIMEOUT, "nonsense"), (ON_UNAVAILABLE, "degrade")]);
        let of = |catalog, requested| WriteTerms::of(catalog, requested).expect("the options are valid");
        let terms = of(&set, ReplicationHeaders::default()).expect("the write waits for replication");
        assert_eq!((terms.timeout, terms.on_timeout), (TIMEOUT_DEFAULT, UnmetPolicy::Rollback));
        assert!(
            terms.demand.policy == ReplicationPolicy::All && terms.demand.may_degrade && !terms.demand.needs_applied
        );
        let requested =
            ReplicationHeaders { policy: Some(ReplicationPolicy::Majority), ..ReplicationHeaders::default() };
        assert_eq!(of(&set, requested.clone()), None, "a majority write only needs to commit");
        let applied = catalog(&[(COMMIT, "remote_apply")]);
        assert!(of(&applied, requested).is_some_and(|terms| terms.demand.needs_applied));
        let requested = ReplicationHeaders {
            timeout: Some(Duration::from_secs(1)),
            on_timeout: Some(UnmetPolicy::Report),
            ..ReplicationHeaders::default()
        };
        let terms = of(&set, requested).expect("the write waits for replication");
        assert_eq!((terms.timeout, terms.on_timeout), (Duration::from_secs(1), UnmetPolicy::Report));
    }

    #[test]
    fn the_default_replication_timeout_ends_before_the_client_deadline() {
        let set = catalog(&[(POLICY, "ALL")]);
        let seconds = Duration::from_secs;
        for (client_waits, timeout, elapsed, expected) in [
            (5, None, 0, Duration::from_millis(4_500)),
            (5, None, 2, Duration::from_millis(2_500)),
            (5, None, 7, TIMEOUTS.0),
            (60, None, 2, TIMEOUT_DEFAULT),
            (5, Some(seconds(9)), 2, seconds(9)),
        ] {
            let requested = ReplicationHeaders {
                client_waits: Some(seconds(client_waits)),
                timeout,
                ..ReplicationHeaders::default()
            };
            let terms = WriteTerms::of(&set, requested)
                .expect("the options are valid")
                .expect("the write waits for replication");
            assert_eq!(terms.timeout_after(seconds(elapsed)), expected, "{terms:?} after {elapsed} s");
        }
    }

    #[test]
    fn options_that_have_no_effect_under_a_majority_policy_are_rejected() {
        let with = |timeout, on_timeout| ReplicationHeaders { timeout, on_timeout, ..ReplicationHeaders::default() };
        let (second, rollback) = (Some(Duration::from_secs(1)), Some(UnmetPolicy::Rollback));
        let (plain, all) = (catalog(&[]), catalog(&[(POLICY, "ALL")]));
        let applied = catalog(&[(COMMIT, "remote_apply")]);
        for (catalog, requested, refused) in [
            (&plain, with(second, None), Some(MeaninglessTerm::Timeout)),
            (&plain, with(None, rollback), Some(MeaninglessTerm::Rollback)),
            (&applied, with(None, rollback), Some(MeaninglessTerm::Rollback)),
            (&applied, with(second, None), None),
            (&plain, with(None, Some(UnmetPolicy::Report)), None),
            (&all, with(second, rollback), None),
        ] {
            assert_eq!(WriteTerms::of(catalog, requested.clone()).err(), refused, "{requested:?}");
        }
    }
}
