//! Writes the status of backup resources, even if the installed CRDs are from an earlier release.
//!
//! Server-side apply rejects fields that the CRD does not declare, so those fields are kept in memory instead. They
//! cannot be dropped: without the time of the last repository check, every pass would start another scan.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{BackupScope, NamespacedKind};
use crate::kubernetes::client::request::{MANAGER, timed};

type StatusFields = Map<String, Value>;

/// The status fields that the API server has refused, by the UID of their resource.
#[derive(Debug, Default)]
pub(super) struct UndeclaredFields(Mutex<BTreeMap<String, StatusFields>>);

impl UndeclaredFields {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, StatusFields>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Returns the resource with the status fields added back that are kept in memory because the installed CRD cannot
    /// store them.
    pub fn restore<K: NamespacedKind + Serialize>(&self, resource: K) -> K {
        let Some(fields) = self.lock().get(&resource.uid().unwrap_or_default()).cloned() else { return resource };
        let mut whole = json!(resource);
        fields.into_iter().for_each(|(name, value)| whole["status"][name] = value);
        serde_json::from_value(whole).unwrap_or(resource)
    }
}

/// Removes and returns the status fields that the API server's error message lists as undeclared in the CRD.
fn take_undeclared(status: &mut Value, refusal: &str) -> StatusFields {
    let Some(fields) = status.as_object_mut() else { return Map::new() };
    let is_named = |(name, _): &(String, Value)| refusal.contains(&format!(".status.{name}: field not declared"));
    let (undeclared, declared) = std::mem::take(fields).into_iter().partition(is_named);
    *fields = declared;
    undeclared
}

impl BackupScope<'_> {
    /// Fails with a conflict if the resource has changed since it was read.
    pub(super) async fn write_status<K: NamespacedKind>(
        &self,
        resource: &K,
        status: &impl Serialize,
    ) -> kube::Result<()> {
        let (name, params) = (resource.name_any(), PatchParams::apply(MANAGER).force());
        let mut body = json!({
            "apiVersion": K::api_version(&()), "kind": K::kind(&()),
            "metadata": {"name": name, "resourceVersion": resource.resource_version()},
            "status": status,
        });
        let (api, mut undeclared) = (self.api::<K>(), Map::new());
        loop {
            let result = timed(api.patch_status(&name, &params, &Patch::Apply(&body))).await.map(drop);
            let Err(error) = result else { break };
            let kube::Error::Api(refusal) = &error else { return Err(error) };
            let taken = take_undeclared(&mut body["status"], &refusal.message);
            if taken.is_empty() {
                return Err(error);
            }
            undeclared.extend(taken);
        }
        self.remember(resource.uid().unwrap_or_default(), undeclared);
        Ok(())
    }

    /// Keeps a resource's status fields in memory if the CRD does not declare them. Also drops the remembered fields of
    /// deleted resources.
    fn remember(&self, uid: String, undeclared: StatusFields) {
        let mut all = self.context.undeclared.lock();
        if undeclared.is_empty() {
            all.remove(&uid);
        } else if all.insert(uid.clone(), undeclared).is_none() {
            let (backups, schedules) = (self.context.backups.state(), self.context.schedules.state());
            let existing: Vec<_> =
                backups.iter().map(|one| one.uid()).chain(schedules.iter().map(|one| one.uid())).flatten().collect();
            all.retain(|other, _| *other == uid || existing.contains(other));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::backup::ConsistentBackup;

    use super::*;

    #[test]
    fn the_last_check_field_is_kept_in_memory_if_an_older_crd_rejects_it() {
        let mut stored = json!({
            "metadata": {"name": "once", "uid": "b1"},
            "spec": {"clusterName": "orders", "repository": {"claimName": "backups"}},
            "status": {"phase": "Completed", "lastCheck": {"time": "1970-01-01T00:01:40Z", "reason": "Intact"}},
        });
        let written: ConsistentBackup = serde_json::from_value(stored.clone()).unwrap();
        assert!(take_undeclared(&mut stored["status"], "the object has been modified").is_empty());
        let taken = take_undeclared(&mut stored["status"], ".status.lastCheck: field not declared in schema");
        assert_eq!(stored["status"], json!({"phase": "Completed"}));
        let undeclared = UndeclaredFields::default();
        undeclared.lock().insert("b1".to_owned(), taken);
        assert_eq!(undeclared.restore(serde_json::from_value::<ConsistentBackup>(stored).unwrap()), written);
    }
}
