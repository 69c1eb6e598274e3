//! The backups, users and recoveries of a cluster, and their lines on the status screen.

use std::fmt::Debug;

use anyhow::Result;
use k8s_openapi::NamespaceResourceScope;
use kube::api::ListParams;
use kube::{Api, Resource, ResourceExt};
use quorate_api::backup::{ARCHIVING, BackupPhase, ConsistentBackup, ConsistentScheduledBackup, READY};
use quorate_api::user::ConsistentUser;
use quorate_api::{Condition, ConditionStatus, ConsistentCluster, ConsistentRecovery, RecoveryPhase, units};
use quorate_plan::backup::condition_warning;
use quorate_plan::users::{cluster_of, is_foreign};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::colors::{Colors, Tone};
use crate::connect::{Connection, explain};
use crate::screen::ago;

/// The maximum number of users that the summary line names. It also limits the number of unready users for which a
/// reason is shown.
const USERS_SHOWN_MAX: usize = 5;

/// The backups, users and recoveries that refer to a cluster. If a resource kind cannot be listed, the error message is
/// stored, so that the status screen does not suggest that no such resources exist.
#[derive(Serialize, Deserialize, Debug, Clone, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RelatedResources {
    pub schedules: Vec<ConsistentScheduledBackup>,
    pub backups: Vec<ConsistentBackup>,
    pub backups_error: Option<String>,
    pub users: Vec<ConsistentUser>,
    pub users_error: Option<String>,
    /// The namespaces with a grant whose users could not be listed.
    pub unlisted_namespaces: Vec<String>,
    pub recoveries: Vec<ConsistentRecovery>,
    pub recoveries_error: Option<String>,
}

pub(crate) async fn list_in_namespace<K>(connection: &Connection) -> Result<Vec<K>>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    let listed =
        Api::<K>::namespaced(connection.client.clone(), &connection.namespace).list(&ListParams::default()).await;
    Ok(listed.map_err(|error| explain(&error, &format!("list {}", K::plural(&()))))?.items)
}

/// Lists the users in the cluster's namespace and in those with a grant. Also returns the granted namespaces that could
/// not be listed.
async fn list_users(
    connection: &Connection,
    cluster: &ConsistentCluster,
) -> (Result<Vec<ConsistentUser>>, Vec<String>) {
    let (mut users, mut unlisted) = (list_in_namespace(connection).await, Vec::new());
    let grants = cluster.spec.authentication.iter().flat_map(|authentication| &authentication.grants);
    for namespace in grants.map(|grant| &grant.namespace).filter(|namespace| **namespace != connection.namespace) {
        let Ok(users) = &mut users else { break };
        match Api::<ConsistentUser>::namespaced(connection.client.clone(), namespace).list(&ListParams::default()).await
        {
            Ok(more) => users.extend(more.items),
            Err(_) => unlisted.push(namespace.clone()),
        }
    }
    (users, unlisted)
}

fn user_name(user: &ConsistentUser) -> String {
    let namespace = user.namespace().filter(|_| is_foreign(user));
    namespace.map_or_else(|| user.name_any(), |namespace| format!("{namespace}/{}", user.name_any()))
}

/// Returns the listed objects that belong to the cluster. If listing failed, the message is stored in `error`.
fn select<K>(listed: Result<Vec<K>>, error: &mut Option<String>, belongs: impl Fn(&K) -> bool) -> Vec<K> {
    let all = listed.inspect_err(|failure| *error = Some(failure.to_string())).unwrap_or_default();
    all.into_iter().filter(belongs).collect()
}

impl RelatedResources {
    pub async fn read(connection: &Connection, cluster: &ConsistentCluster) -> RelatedResources {
        let (schedules, backups, (users, unlisted_namespaces), recoveries) = tokio::join!(
            list_in_namespace::<ConsistentScheduledBackup>(connection),
            list_in_namespace::<ConsistentBackup>(connection),
            list_users(connection, cluster),
            list_in_namespace::<ConsistentRecovery>(connection),
        );
        let (mut backups_error, mut users_error, mut recoveries_error) = (None, None, None);
        let is_named = |name: &String| *name == cluster.name_any();
        RelatedResources {
            schedules: select(schedules, &mut backups_error, |one| one.spec.settings.cluster_names().any(is_named)),
            backups: select(backups, &mut backups_error, |one| one.spec.settings.cluster_names().any(is_named)),
            users: select(users, &mut users_error, |one| {
                is_named(&one.spec.cluster_name) && cluster_of(one).namespace == connection.namespace
            }),
            unlisted_namespaces,
            recoveries: select(recoveries, &mut recoveries_error, |one| is_named(&one.spec.cluster_name)),
            backups_error,
            users_error,
            recoveries_error,
        }
    }

    /// One line for each recovery that has not finished.
    pub(crate) fn recovery_lines(&self, colors: Colors) -> Vec<String> {
        let describe = |recovery: &ConsistentRecovery| {
            let name = recovery.name_any();
            let Some(status) = &recovery.status else {
                return format!("{name}: the operator has not processed it yet");
            };
            let needs_action = matches!(status.phase, RecoveryPhase::Blocked | RecoveryPhase::AwaitingApproval);
            let phase =
                colors.tone(if needs_action { Tone::Bad } else { Tone::Warning }, &format!("{:?}", status.phase));
            let loss = status.possible_loss.as_ref().map_or(String::new(), |loss| format!("; possible loss: {loss}"));
            format!("{name}: {phase}: {}{loss}", status.message)
        };
        let pending = self.recoveries.iter().filter(|recovery| !recovery.is_finished()).map(describe);
        pending.chain(unknown(self.recoveries_error.as_deref(), colors)).collect()
    }

    /// Formats each backup schedule or, if there is none, the newest manually created backups.
    pub(crate) fn backup_lines(&self, now_ms: i64, colors: Colors) -> Vec<String> {
        let mut lines: Vec<String> =
            self.schedules.iter().flat_map(|one| schedule_lines(one, now_ms, colors)).collect();
        if let Some(unknown) = unknown(self.backups_error.as_deref(), colors) {
            lines.push(unknown);
        } else if lines.is_empty() {
            lines.push(colors.tone(Tone::Warning, "none scheduled"));
            let mut newest_first: Vec<&ConsistentBackup> = self.backups.iter().collect();
            newest_first.sort_by_key(|backup| std::cmp::Reverse(backup.creation_timestamp()));
            // If the newest backup is not usable, also show the newest usable backup.
            let usable = newest_first.iter().position(|backup| backup_problem(backup).is_none());
            let shown = newest_first.iter().enumerate().filter(|(at, _)| *at == 0 || Some(*at) == usable);
            lines.extend(shown.map(|(_, backup)| single_backup_line(backup, now_ms, colors)));
        }
        lines
    }

    /// Returns a summary line for the users, followed by the reasons why users are not ready. Returns no lines if the
    /// cluster has no users and authentication is disabled.
    pub(crate) fn user_lines(&self, has_authentication: bool, colors: Colors) -> Vec<String> {
        if let Some(unknown) = unknown(self.users_error.as_deref(), colors) {
            return vec![unknown];
        }
        let unlisted = format!("cannot list the users in {}", self.unlisted_namespaces.join(", "));
        let unlisted = unknown((!self.unlisted_namespaces.is_empty()).then_some(unlisted.as_str()), colors);
        if self.users.is_empty() {
            let none = has_authentication.then(|| "no ConsistentUser; authentication is enabled".to_owned());
            return Vec::from_iter(unlisted.or(none));
        }
        let explain = |user: &ConsistentUser| {
            let status = user.status.as_ref().filter(|status| status.observed_generation >= user.metadata.generation);
            let problem = problem(status.map_or(&[], |status| &status.conditions[..]), READY)?;
            Some(format!("{}: {}", user_name(user), colors.tone(Tone::Warning, &problem)))
        };
        let problems: Vec<String> = self.users.iter().filter_map(explain).collect();
        let count = self.users.len();
        let ready = format!("{} of {count} ready", count - problems.len());
        let ready = colors.tone(if problems.is_empty() { Tone::Good } else { Tone::Warning }, &ready);
        let names: Vec<String> = self.users.iter().take(USERS_SHOWN_MAX).map(user_name).collect();
        let more = if count > names.len() { format!(" and {} more", count - names.len()) } else { String::new() };
        let caveat =
            if has_authentication { "" } else { "; authentication is disabled, so permissions are not enforced" };
        let summary = format!("{ready}: {}{more}{caveat}", names.join(", "));
        std::iter::once(summary).chain(problems.into_iter().take(USERS_SHOWN_MAX)).chain(unlisted).collect()
    }
}

fn unknown(error: Option<&str>, colors: Colors) -> Option<String> {
    Some(format!("{}: {}", colors.tone(Tone::Warning, "unknown"), error?))
}

/// Returns the reason why the condition of this kind is not True. Returns `None` if the condition is True.
fn problem(conditions: &[Condition], kind: &str) -> Option<String> {
    match conditions.iter().find(|condition| condition.kind == kind) {
        Some(condition) if condition.status == ConditionStatus::True => None,
        Some(condition) => Some(format!("{}: {}", condition.reason, condition.message)),
        None => Some("the operator has not processed it yet".to_owned()),
    }
}

fn age_ms(time: &str, now_ms: i64) -> Option<i64> {
    Some(now_ms.saturating_sub(i64::try_from(units::unix_ms(time)?).ok()?))
}

fn schedule_lines(schedule: &ConsistentScheduledBackup, now_ms: i64, colors: Colors) -> Vec<String> {
    let status = schedule.status.clone().unwrap_or_default();
    // Check the backup's age here, because the conditions stay True if the operator stops.
    let is_overdue = status.overdue_time.as_ref().and_then(|time| age_ms(time, now_ms)).is_some_and(|age| age > 0);
    let verified = match status.last_verified_backup.as_ref().and_then(|backup| age_ms(&backup.time, now_ms)) {
        Some(age) if is_overdue => colors.tone(Tone::Bad, &format!("overdue, last verified {} ago", ago(age.max(0)))),
        Some(age) => colors.tone(Tone::Good, &format!("verified {} ago", ago(age.max(0)))),
        None => colors.tone(Tone::Bad, "no verified backup"),
    };
    let next = match &status.next_schedule_time {
        _ if schedule.spec.suspend => format!("; {}", colors.tone(Tone::Warning, "suspended")),
        Some(time) => format!("; next at {time}"),
        None => String::new(),
    };
    let mut lines = vec![format!("{}: {verified}{next}", schedule.name_any())];
    lines.extend(status.window.iter().map(|window| {
        let revisions = format!("revisions {} to {}", window.from_revision, window.to_revision);
        format!("  restorable from {} to {} ({revisions})", window.from_time, window.to_time)
    }));
    let is_archived = status.conditions.iter().any(|condition| condition.kind == ARCHIVING);
    let problems = [problem(&status.conditions, READY), problem(&status.conditions, ARCHIVING).filter(|_| is_archived)];
    lines.extend(problems.iter().flatten().map(|problem| format!("  {}", colors.tone(Tone::Bad, problem))));
    let warnings = status.conditions.iter().filter_map(condition_warning);
    lines.extend(warnings.map(|warning| format!("  {}", colors.tone(Tone::Warning, warning))));
    lines
}

fn backup_problem(backup: &ConsistentBackup) -> Option<String> {
    problem(backup.status.as_ref().map_or(&[], |status| &status.conditions[..]), READY)
}

fn single_backup_line(backup: &ConsistentBackup, now_ms: i64, colors: Colors) -> String {
    let created = backup.creation_timestamp().map(|time| ago(now_ms.saturating_sub(time.0.as_millisecond()).max(0)));
    let warning = backup.status.iter().flat_map(|status| &status.conditions).find_map(condition_warning);
    let state = match backup_problem(backup) {
        None if let Some(warning) = warning => colors.tone(Tone::Warning, &format!("verified; {warning}")),
        None => colors.tone(Tone::Good, "verified"),
        Some(problem) if matches!(backup.phase(), BackupPhase::Pending | BackupPhase::Running) => problem,
        Some(problem) => colors.tone(Tone::Bad, &problem),
    };
    format!("{}{}: {state}", backup.name_any(), created.map_or(String::new(), |age| format!(", started {age} ago")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_warnings_of_a_verified_backup_are_shown() {
        let warning = "the folder holds another cluster's data";
        let ready = json!({
            "type": "Ready", "status": "True", "reason": "Verified", "lastTransitionTime": "2026-03-27T12:00:00Z",
            "message": format!("backup b is stored and verified; {warning}"),
        });
        let resource = json!({
            "metadata": {"name": "b"},
            "spec": {"clusterName": "orders", "schedule": "@daily", "repository": {"claimName": "backups"}},
            "status": {"observedGeneration": 1, "phase": "Completed", "conditions": [ready]},
        });
        for kind in ["schedules", "backups"] {
            let related: RelatedResources = serde_json::from_value(json!({kind: [resource]})).unwrap();
            let lines = related.backup_lines(0, Colors::NONE);
            assert!(lines[1].ends_with(warning), "{lines:?}");
        }
    }

    #[test]
    fn users_of_other_namespaces_are_shown_and_unlisted_namespaces_are_named() {
        let spec = json!({"clusterName": "orders", "clusterNamespace": "shop"});
        let user = json!({"metadata": {"name": "app", "namespace": "billing"}, "spec": spec});
        let related: RelatedResources =
            serde_json::from_value(json!({"users": [user], "unlistedNamespaces": ["audit"]})).unwrap();
        let lines = related.user_lines(true, Colors::NONE);
        assert_eq!([&lines[0], &lines[2]], ["0 of 1 ready: billing/app", "unknown: cannot list the users in audit"]);
    }
}
