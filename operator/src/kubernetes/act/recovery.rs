//! Carries out the steps of adoption and recovery.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::Patch;
use quorate_api::{ConsistentCluster, StoredIdentity, names};
use quorate_plan::ClusterIdentity;
use quorate_plan::recovery::RecoveryStep;
use serde_json::json;

use super::{Act, ActResult, create, delete, patch, patch_params};
use crate::kubernetes::client::request::{MANAGER, timed, verdict};
use crate::kubernetes::render::{objects, volume_task};
use crate::platform::ActError;

impl Act<'_> {
    pub(super) async fn recover(&self, step: &RecoveryStep) -> ActResult {
        let is_foreign = |finalizer: &String| finalizer != names::FINALIZER_LEAVE;
        match step {
            RecoveryStep::SetIdentity(identity) => self.set_identity(identity).await,
            RecoveryStep::AdoptRecord(record) => {
                self.edit_record(record, |set| {
                    set.owner_references_mut().push(objects::owner(self.identity));
                    set.finalizers_mut().retain(is_foreign);
                    set.finalizers_mut().push(names::FINALIZER_LEAVE.to_owned());
                })
                .await
            }
            RecoveryStep::ReleaseRecord(record) => {
                self.edit_record(record, |set| set.finalizers_mut().retain(is_foreign)).await
            }
            RecoveryStep::StartTask(wanted) => {
                let pod = volume_task::render(self.cluster()?, wanted);
                create(&self.api(), &pod).await.map_err(|error| verdict(&format!("pod {}", wanted.name), &error))
            }
            RecoveryStep::DeletePod { name, uid } => {
                delete(&self.api::<Pod>(), name, uid.clone(), None, &format!("pod {name}")).await
            }
        }
    }

    async fn set_identity(&self, identity: &StoredIdentity) -> ActResult {
        let (api, name, what) = (self.api::<ConsistentCluster>(), &self.identity.name, "the ConsistentCluster");
        let live = timed(api.get(name)).await.map_err(|error| verdict(what, &error))?;
        if ClusterIdentity::of(&live) != *self.identity {
            return Err(ActError::Conflict(format!("{what} has changed since it was read")));
        }
        let change = json!({"metadata": {
            "resourceVersion": live.metadata.resource_version,
            "annotations": {names::ANNOTATION_IDENTITY: json!(identity).to_string()},
        }});
        patch(&api, name, patch_params(MANAGER), Patch::Merge(&change)).await.map_err(|error| verdict(what, &error))
    }
}
