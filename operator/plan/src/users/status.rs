//! The status of a ConsistentUser.

use quorate_api::user::{ConsistentUser, ConsistentUserStatus};
use quorate_api::{Condition, ConditionStatus, units};

use super::quota::ObservedQuota;
use super::rotation::CredentialRecord;
use super::spec::{UserProblem, ValidatedUser};

/// Builds the status of a ConsistentUser. `quota` is the result of applying the user's quota, or `None` if that was not attempted.
/// `is_enforced` is whether the cluster has authentication enabled.
pub fn user_status(
    resource: &ConsistentUser,
    outcome: &Result<(ValidatedUser, CredentialRecord), UserProblem>,
    quota: Option<&Result<Option<ObservedQuota>, UserProblem>>,
    is_enforced: bool,
    now_ms: u64,
) -> ConsistentUserStatus {
    let cluster = &resource.spec.cluster_name;
    let mut status = resource.status.clone().unwrap_or_default();
    if let Ok((user, record)) = outcome {
        let retired_ms = record.retired.iter().map(|old| old.since_ms).max();
        status.secret_name = Some(user.secret_name.clone());
        status.username = Some(record.login.clone());
        status.last_rotation_time = Some(units::rfc3339(record.created_ms));
        status.previous_valid_until = retired_ms.map(|ms| units::rfc3339(ms.saturating_add(user.grace_ms)));
    }
    if let Some(Ok(observed)) = quota {
        status.quota = observed.as_ref().map(|observed| observed.status(status.quota.as_ref(), now_ms));
    }
    let outcome = outcome.as_ref().and_then(|_| quota.map_or(Ok(()), |quota| quota.as_ref().map(drop)));
    let (reason, message) = match outcome {
        Ok(()) if is_enforced => ("Reconciled", "the credentials and permissions are applied".to_owned()),
        Ok(()) => (
            "AuthenticationDisabled",
            format!("every client has full access until spec.authentication.enabled of {cluster} is true"),
        ),
        Err(problem) => problem.describe(cluster),
    };
    let ready = if outcome.is_ok() { ConditionStatus::True } else { ConditionStatus::False };
    let unchanged = status.conditions.iter().find(|before| before.kind == "Ready" && before.status == ready);
    let since = unchanged.map_or_else(|| units::rfc3339(now_ms), |before| before.last_transition_time.clone());
    status.observed_generation = resource.metadata.generation;
    status.conditions = vec![Condition {
        kind: "Ready".to_owned(),
        status: ready,
        observed_generation: resource.metadata.generation,
        last_transition_time: since,
        reason: reason.to_owned(),
        message,
    }];
    status
}
