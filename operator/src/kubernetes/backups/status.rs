//! Writes the status of backup resources.

use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde::Serialize;
use serde_json::json;

use super::{BackupScope, NamespacedKind};
use crate::kubernetes::client::request::{MANAGER, timed};

impl BackupScope<'_> {
    /// Fails with a conflict if the resource has changed since it was read.
    pub(super) async fn write_status<K: NamespacedKind>(
        &self,
        resource: &K,
        status: &impl Serialize,
    ) -> kube::Result<()> {
        let (name, params) = (resource.name_any(), PatchParams::apply(MANAGER).force());
        let body = json!({
            "apiVersion": K::api_version(&()), "kind": K::kind(&()),
            "metadata": {"name": name, "resourceVersion": resource.resource_version()},
            "status": status,
        });
        timed(self.api::<K>().patch_status(&name, &params, &Patch::Apply(&body))).await.map(drop)
    }
}
