//! Reads what a resource has beside its spec: the requests in its annotations, and the earlier specs in its status.

use quorate_api::user::{ANNOTATION_REVOKED, NamespaceGrant, UserQuota};
use quorate_api::{ConsistentCluster, ConsistentClusterSpec, Requests, names};
use serde_json::json;

use super::authentication::check_grant;
use crate::model::intent::{LastKnown, SpecVersions, ValidatedCluster};
use crate::model::replica::ReplicaIntent;

/// Adds the requests in the resource's annotations, and the facts in its status.
pub(super) fn with_requests(valid: ValidatedCluster, resource: &ConsistentCluster) -> ValidatedCluster {
    let annotations = resource.metadata.annotations.as_ref();
    let text = |key: &str| annotations.and_then(|all| all.get(key)).cloned();
    ValidatedCluster {
        asked: Requests::of(annotations),
        approved: text(names::ANNOTATION_APPROVE),
        rotate_ca: text(names::ANNOTATION_ROTATE_CA),
        adopt: text(names::ANNOTATION_ADOPT),
        has_revoked_logins: text(ANNOTATION_REVOKED).is_some(),
        last_known: LastKnown::of(resource),
        replica: valid.replica.map(|replica| ReplicaIntent {
            failover: text(names::ANNOTATION_FAILOVER),
            reseed: text(names::ANNOTATION_RESEED),
            ..replica
        }),
        ..valid
    }
}

/// Adds everything of `other` that does not come from its spec.
pub(super) fn with_requests_of(valid: ValidatedCluster, other: ValidatedCluster) -> ValidatedCluster {
    let ValidatedCluster { asked, approved, rotate_ca, adopt, has_revoked_logins, last_known, history, .. } = other;
    let (failover, reseed) = other.replica.map(|replica| (replica.failover, replica.reseed)).unwrap_or_default();
    let replica = valid.replica.map(|replica| ReplicaIntent { failover, reseed, ..replica });
    ValidatedCluster { replica, asked, approved, rotate_ca, adopt, has_revoked_logins, last_known, history, ..valid }
}

pub(super) fn history(resource: &ConsistentCluster, edit: &ConsistentClusterSpec) -> Option<Box<SpecVersions>> {
    let status = resource.status.as_ref()?;
    let stored = |json: Option<&str>| Some(with_urgent_fields(serde_json::from_str(json?).ok()?, edit));
    let accepted = stored(status.last_valid_spec.as_deref())?;
    let applied = stored(status.last_applied_spec.as_deref()).unwrap_or_else(|| accepted.clone());
    (accepted != *edit || applied != *edit)
        .then(|| Box::new(SpecVersions { applied: json!(applied), accepted: json!(accepted), edited: json!(edit) }))
}

/// Copies the fields that take effect at once, whatever else an edit has. A mistake elsewhere must not keep a user from
/// pausing the operator, keeping volumes or withdrawing a grant. A grant with an invalid quota keeps its previous
/// quota, and one with invalid permissions keeps its previous value.
fn with_urgent_fields(mut previous: ConsistentClusterSpec, edit: &ConsistentClusterSpec) -> ConsistentClusterSpec {
    (previous.paused, previous.approval) = (edit.paused, edit.approval);
    previous.storage.removed_member = edit.storage.removed_member;
    previous.storage.on_cluster_delete = edit.storage.on_cluster_delete;
    if let Some(authentication) = previous.authentication.as_mut().filter(|settings| settings.enabled) {
        let before = std::mem::take(&mut authentication.grants);
        for grant in edit.authentication.iter().flat_map(|edited| &edited.grants) {
            if authentication.grants.iter().any(|first| first.namespace == grant.namespace) {
                continue;
            }
            let is_valid = |grant: &NamespaceGrant| {
                let mut problems = Vec::new();
                check_grant("", grant, &mut problems);
                problems.is_empty()
            };
            let earlier = before.iter().find(|earlier| earlier.namespace == grant.namespace);
            authentication.grants.extend(if is_valid(grant) {
                Some(grant.clone())
            } else if is_valid(&NamespaceGrant { quota: None, ..grant.clone() }) {
                earlier.map(|earlier| {
                    let kept = NamespaceGrant { quota: earlier.quota.clone(), ..grant.clone() };
                    // Sizes are invalid once no writable prefix is left.
                    let without_sizes =
                        |quota| UserQuota { bytes: None, history_bytes: None, register_bytes: None, ..quota };
                    if is_valid(&kept) { kept } else { NamespaceGrant { quota: kept.quota.map(without_sizes), ..kept } }
                })
            } else {
                earlier.cloned()
            });
        }
    }
    previous
}
