//! NetworkPolicies that admit backup pods to the members, and the operator to the archiver.
//!
//! A policy isolates the pods that it selects. These therefore exist only beside the cluster's own policy, which owns them.

use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicySpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{Patch, PatchParams};
use kube::{Resource, ResourceExt};
use quorate_api::names;
use quorate_plan::backup::{BackupProblem, BackupSource};

use super::command::{STATUS_PORT, member_port};
use super::sources::unreadable;
use super::workload::access_label;
use super::{BackupScope, refused};
use crate::kubernetes::network::{operator_pods, pods, rule, selector};
use crate::kubernetes::objects::pod_selector;
use crate::kubernetes::observe::is_controlled_by;
use crate::kubernetes::request::{MANAGER, timed};

impl BackupScope<'_> {
    pub(super) async fn admit_backup_pods(&self, source: &BackupSource) -> Result<(), BackupProblem> {
        let identity = &source.cluster.identity;
        let own = self.get::<NetworkPolicy>(&names::network_policy(&identity.name)).await.map_err(unreadable)?;
        let Some(own) = own.filter(|own| is_controlled_by(&own.metadata, &identity.uid)) else { return Ok(()) };
        for wanted in policies(source, &own, &self.context.args.lease_namespace) {
            let name = wanted.name_any();
            let live = self.get::<NetworkPolicy>(&name).await.map_err(unreadable)?;
            if live.is_none_or(|live| live.spec != wanted.spec) {
                timed(self.api::<NetworkPolicy>().patch(
                    &name,
                    &PatchParams::apply(MANAGER).force(),
                    &Patch::Apply(&wanted),
                ))
                .await
                .map_err(|error| refused("NetworkPolicy", &error))?;
            }
        }
        Ok(())
    }
}

fn policies(source: &BackupSource, owner: &NetworkPolicy, home: &str) -> [NetworkPolicy; 2] {
    let identity = &source.cluster.identity;
    let backup_pods = || [access_label(&identity.name)].into();
    let policy = |suffix: &str, selected, admitted: NetworkPolicyIngressRule| NetworkPolicy {
        metadata: ObjectMeta {
            // No cluster's name has a dot, so this is never another cluster's policy.
            name: Some(format!("{}.{suffix}", identity.name)),
            owner_references: Some(owner.owner_ref(&()).into_iter().collect()),
            ..ObjectMeta::default()
        },
        spec: Some(NetworkPolicySpec {
            pod_selector: Some(selector(selected)),
            policy_types: Some(vec!["Ingress".to_owned()]),
            ingress: Some(vec![admitted]),
            egress: None,
        }),
    };
    [
        policy("backup", pod_selector(identity), rule(&[member_port(source)], vec![pods(None, Some(backup_pods()))])),
        policy("archiver", backup_pods(), rule(&[STATUS_PORT.into()], vec![operator_pods(home)])),
    ]
}
