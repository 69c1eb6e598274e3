//! The status of a ConsistentUser.

use quorate_api::user::{ConsistentUser, ConsistentUserStatus};
use quorate_api::{Condition, ConditionStatus, units};

use super::quota::ObservedQuota;
use super::rotation::CredentialRecord;
use super::spec::{UserProblem, ValidatedUser};

/// The condition of a user with a quota. It is False while a limit is reached.
pub const WITHIN_QUOTA: &str = "WithinQuota";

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
    let excess = outcome.as_ref().ok().and_then(|(user, _)| user.excess.clone()).map(UserProblem::GrantExceeded);
    let outcome = outcome.as_ref().and_then(|_| quota.map_or(Ok(()), |quota| quota.as_ref().map(drop)));
    let outcome = outcome.and(excess.as_ref().map_or(Ok(()), Err));
    let (reason, message) = match outcome {
        Ok(()) if is_enforced => ("Reconciled", "the credentials and permissions are applied".to_owned()),
        Ok(()) => (
            "AuthenticationDisabled",
            format!("every client has full access until spec.authentication.enabled of {cluster} is true"),
        ),
        Err(problem) => problem.describe(cluster),
    };
    let ready = if outcome.is_ok() { ConditionStatus::True } else { ConditionStatus::False };
    let (before, generation) = (std::mem::take(&mut status.conditions), resource.metadata.generation);
    let ready = Condition::following(&before, ("Ready", ready), (reason, message), generation, now_ms);
    let stalled = ["InvalidSpec", "GrantExceeded"].contains(&reason).then(|| ready.as_stalled());
    let within_quota = match quota {
        Some(Ok(observed)) => observed.as_ref().map(|observed| {
            let (holds, cause) = match observed.reached() {
                Some(limit) => (
                    ConditionStatus::False,
                    ("Reached", format!("{limit}; release what is not needed, or raise the quota")),
                ),
                None => (ConditionStatus::True, ("Available", "no enforced limit is reached".to_owned())),
            };
            Condition::following(&before, (WITHIN_QUOTA, holds), cause, generation, now_ms)
        }),
        Some(Err(_)) | None => before.iter().find(|condition| condition.kind == WITHIN_QUOTA).cloned(),
    };
    status.observed_generation = generation;
    status.conditions = std::iter::once(ready).chain(stalled).chain(within_quota).collect();
    status
}
