//! Stores the list of a cluster's revoked logins, and reports revocations.

use k8s_openapi::api::core::v1::ObjectReference;
use kube::api::Patch;
use kube::runtime::events::EventType;
use kube::{Api, ResourceExt};
use quorate_api::ConsistentCluster;
use quorate_api::user::ANNOTATION_REVOKED;
use quorate_plan::users::{RevocationEffect, RevokedLogins, UserProblem};
use serde_json::json;

use super::reconcile::api_failure;
use super::{UserController, UserTarget, locked};
use crate::kubernetes::act::patch_params;
use crate::kubernetes::client::request::{MANAGER, timed};

/// Returns the annotation that lists a cluster's revoked logins.
pub(super) fn annotation_of(cluster: &impl ResourceExt) -> String {
    cluster.annotations().get(ANNOTATION_REVOKED).cloned().unwrap_or_default()
}

impl UserController {
    fn clusters(&self, target: &UserTarget) -> Api<ConsistentCluster> {
        Api::namespaced(self.client.clone(), &target.cluster.identity.namespace)
    }

    /// Returns the list of revoked logins. It is read from the API server unless the cluster's reconcile loop confirms
    /// the last read, because the copy of that loop alone may lack the logins of the previous pass.
    pub(super) async fn read_revoked(&self, target: &UserTarget) -> Result<RevokedLogins, UserProblem> {
        if locked(&target.reads).revoked.as_ref() == Some(&target.revoked) {
            return Ok(RevokedLogins::parse(&target.revoked));
        }
        let cluster = timed(self.clusters(target).get_metadata(&target.cluster.identity.name)).await;
        let annotation = annotation_of(&cluster.map_err(|error| api_failure("read the cluster", &error))?);
        let revoked = RevokedLogins::parse(&annotation);
        locked(&target.reads).revoked = Some(annotation);
        Ok(revoked)
    }

    /// Adds logins to `revoked`, and stores the list if it has changed.
    pub(super) async fn record_revoked(
        &self,
        target: &UserTarget,
        revoked: &mut RevokedLogins,
        logins: &[&str],
    ) -> Result<(), UserProblem> {
        let mut has_changed = false;
        for login in logins {
            has_changed |= revoked.insert(login);
        }
        if !has_changed {
            return Ok(());
        }
        locked(&target.reads).revoked = None;
        let identity = &target.cluster.identity;
        let patch =
            json!({"metadata": {"uid": identity.uid, "annotations": {ANNOTATION_REVOKED: revoked.to_string()}}});
        let result =
            timed(self.clusters(target).patch(&identity.name, &patch_params(MANAGER), &Patch::Merge(&patch))).await;
        result.map(drop).map_err(|error| api_failure("record the revoked logins", &error))
    }

    pub(super) async fn report_deletion(&self, target: &UserTarget, about: &ObjectReference, login: &str, cause: &str) {
        let is_enforced = target.has_authentication();
        let (reason, note) = RevocationEffect::of_deletion(is_enforced).event(login, cause);
        self.event(about, if is_enforced { EventType::Normal } else { EventType::Warning }, reason, note).await;
    }
}
