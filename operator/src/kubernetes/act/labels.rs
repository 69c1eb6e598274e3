//! Writes back the labels that an object has lost.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::Patch;
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use super::{patch, patch_params, post_params};
use crate::kubernetes::client::request::{MANAGER, timed};
use crate::platform::{LabeledKind, RestoredLabels};

/// Fails with a conflict if the object has changed since it was read, for example because a step has released it.
pub(crate) async fn restore(client: Client, namespace: &str, lost: &RestoredLabels) -> Result<(), kube::Error> {
    let RestoredLabels { kind, name, resource_version, labels, annotations } = lost;
    let metadata = json!({"resourceVersion": resource_version, "labels": labels, "annotations": annotations});
    let (params, change) = (patch_params(MANAGER), Patch::Merge(json!({"metadata": metadata})));
    match kind {
        LabeledKind::Pod => patch(&Api::<Pod>::namespaced(client, namespace), name, params, change).await,
        LabeledKind::Claim => {
            patch(&Api::<PersistentVolumeClaim>::namespaced(client, namespace), name, params, change).await
        }
        // The operator may update StatefulSets, but not patch them.
        LabeledKind::StatefulSet => {
            let api = Api::<StatefulSet>::namespaced(client, namespace);
            let mut set = timed(api.get(name)).await?;
            set.labels_mut().extend(labels.clone());
            set.metadata.resource_version = Some(resource_version.clone());
            timed(api.replace(name, &post_params(), &set)).await.map(drop)
        }
    }
}
