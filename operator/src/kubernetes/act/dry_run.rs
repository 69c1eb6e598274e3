//! Uses dry runs to ask the API server whether it would admit new objects, before the operator stops a running member
//! in order to create them.
//!
//! This check prevents an outage caused by a mistyped priority class, an exhausted quota or an admission policy. The
//! problem is reported with the API server's message instead.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{ListParams, PostParams};
use kube::{Api, Client, Resource, ResourceExt};
use quorate_api::{BackupLocation, ConsistentRecoverySpec, names};
use quorate_plan::recovery::{SeedAdmission, VolumeTask};
use quorate_plan::{Deletion, Observation, Running, StartAs, ValidatedCluster};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::quota::fits_after;
use crate::kubernetes::client::request::{MANAGER, timed};
use crate::kubernetes::messages::{MessageCause, has_cause};
use crate::kubernetes::pod_usage::usage;
use crate::kubernetes::render::objects::{self, RecordFacts};
use crate::kubernetes::render::volume_task;

#[derive(Debug)]
pub(super) enum DryRunAnswer<K> {
    /// The object as it would be stored.
    Admitted(K),
    Refused(String),
    /// The object has passed admission, but another one has its name, so the API server does not return it.
    NameTaken,
    /// The dry run has failed for a lasting reason that would not apply to the real object.
    Inconclusive,
}

impl<K> DryRunAnswer<K> {
    pub fn refusal(self) -> Option<String> {
        if let DryRunAnswer::Refused(why) = self { Some(why) } else { None }
    }
}

/// Asks the API server whether it would create the object. The callback `freed` returns how much of a
/// quota resource will be released before the object is created, in thousandths of its unit.
///
/// A transient failure, such as throttling or a conflict over a quota, is an error and no answer.
pub(super) async fn answer_to<K>(
    client: &Client,
    object: &K,
    freed: impl Fn(&str) -> u128,
) -> Result<DryRunAnswer<K>, kube::Error>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned,
{
    let api = Api::<K>::namespaced(client.clone(), &object.namespace().unwrap_or_default());
    let params = PostParams { dry_run: true, field_manager: Some(MANAGER.to_owned()) };
    match timed(api.create(&params, object)).await {
        Ok(admitted) => Ok(DryRunAnswer::Admitted(admitted)),
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => Ok(DryRunAnswer::NameTaken),
        Err(kube::Error::Api(status)) if matches!(status.code, 401 | 408 | 409 | 429 | 502..=504) => {
            Err(kube::Error::Api(status))
        }
        Err(kube::Error::Api(status)) if is_refusal(&status.message, &freed) => {
            Ok(DryRunAnswer::Refused(status.message))
        }
        Err(kube::Error::Api(_)) => Ok(DryRunAnswer::Inconclusive),
        Err(error) => Err(error),
    }
}

/// Asks about the next pod of a StatefulSet, under a generated name if a stray pod has the usual one.
pub(super) async fn answer_to_next_pod(
    client: &Client,
    set: &StatefulSet,
    freed: impl Fn(&str) -> u128,
) -> Result<DryRunAnswer<Pod>, kube::Error> {
    let mut pod = next_pod(set);
    match answer_to(client, &pod, &freed).await? {
        DryRunAnswer::NameTaken => {
            pod.metadata.generate_name = pod.metadata.name.take();
            answer_to(client, &pod, &freed).await
        }
        answer => Ok(answer),
    }
}

fn is_refusal(message: &str, freed: impl Fn(&str) -> u128) -> bool {
    !has_cause(message, MessageCause::DryRunImpossible) && !fits_after(message, freed)
}

/// Checks with dry runs whether the objects that a pending recovery needs would be admitted, and stores the result in
/// the inventory's `seed_admission`. Does nothing once the recovery has reached its commit point.
pub(crate) async fn check_recovery(client: &Client, cluster: &ValidatedCluster, observed: &mut Observation) {
    let Some(spec) = pending_request(cluster, observed) else { return };
    let has_volume = observed.volumes.iter().any(|volume| volume.deletion == Deletion::No);
    let backup = spec.backup.or(spec.fallback_backup.filter(|_| !has_volume));
    let admission = match seed_refusal(client, cluster, observed, backup).await {
        Ok(None) => SeedAdmission::Admitted,
        Ok(Some(why)) => SeedAdmission::Refused(why),
        Err(error) => {
            tracing::warn!("the dry run for a recovery failed: {error}");
            SeedAdmission::Unchecked
        }
    };
    if let Some(inventory) = &mut observed.inventory {
        inventory.seed_admission = admission;
    }
}

/// Returns the oldest recovery request that has not reached its commit point. As in the planner, a newer request
/// supersedes a blocked one.
fn pending_request(cluster: &ValidatedCluster, observed: &Observation) -> Option<ConsistentRecoverySpec> {
    let requests = observed.inventory.iter().flat_map(|inventory| &inventory.requests);
    let mut pending = requests.filter(|request| request.metadata.uid != cluster.identity.recovery);
    let request = pending.clone().find(|request| !request.is_blocked()).or_else(|| pending.next_back())?;
    Some(request.spec.clone())
}

async fn seed_refusal(
    client: &Client,
    cluster: &ValidatedCluster,
    observed: &Observation,
    backup: Option<BackupLocation>,
) -> Result<Option<String>, kube::Error> {
    let identity = &cluster.identity;
    let name = names::member(&identity.name, names::seed(&identity.uid), u64::MAX, 0);
    // A recovery keeps the old PersistentVolumeClaims, so it frees no quota for the new claim.
    if let Some(why) = answer_to(client, &objects::claim(cluster, &name, ""), |_| 0).await?.refusal() {
        return Ok(Some(why));
    }
    // Skip the remaining checks once the recovery has stopped members. A quota's reported usage still includes recently
    // deleted pods, so the checks would fail spuriously.
    let mut stopped =
        observed.records.iter().filter(|record| record.running == Running::Stopped && record.start.is_some());
    if stopped.any(|record| !cluster.asked.fenced.contains(&record.name)) {
        return Ok(None);
    }
    let facts = RecordFacts {
        name: &name,
        start: Some(StartAs::Seed),
        template_hash: "",
        is_voter: true,
        others: &[],
        succeeds: None,
    };
    let mut set = objects::stateful_set(cluster, facts);
    let per_member = |_: &str| observed.records.len() as u128 * 1_000;
    if let Some(why) = answer_to(client, &set, per_member).await?.refusal() {
        return Ok(Some(why));
    }
    // An owner reference needs a UID, which the StatefulSet does not have yet.
    set.metadata.uid = Some(identity.uid.clone());
    if let Some(why) =
        answer_to(client, &objects::member_service(identity, &name, &identity.uid), per_member).await?.refusal()
    {
        return Ok(Some(why));
    }
    let of_cluster =
        format!("{}={},{}={}", names::LABEL_CLUSTER, identity.name, names::LABEL_MANAGED_BY, names::MANAGED_BY);
    let api = Api::<Pod>::namespaced(client.clone(), &identity.namespace);
    let mut old = timed(api.list(&ListParams::default().labels(&of_cluster))).await?.items;
    old.retain(|pod| [names::LABEL_MEMBER, names::LABEL_TASK].iter().any(|label| pod.labels().contains_key(*label)));
    let freed = |resource: &str| old.iter().map(|pod| usage(pod, resource)).sum::<u128>();
    let restore = VolumeTask {
        name: format!("{name}-restore"),
        source: Box::new(backup.unwrap_or_else(|| BackupLocation::on_claim(format!("{name}-source"), String::new()))),
        fetch_image: Some(&observed.objects.operator_image)
            .filter(|own| !own.is_empty())
            .unwrap_or(&cluster.image)
            .clone(),
        restore_into: Some(name.clone()),
    };
    match answer_to(client, &next_pod(&set), freed).await?.refusal() {
        None => Ok(answer_to(client, &volume_task::render(cluster, &restore), freed).await?.refusal()),
        refusal => Ok(refusal),
    }
}

/// Returns the pod that the StatefulSet controller would create. It has the next ordinal, because the API server does
/// not return a pod whose name is taken.
pub(super) fn next_pod(set: &StatefulSet) -> Pod {
    let (name, uid) = (set.name_any(), set.uid().unwrap_or_default());
    let template = set.spec.as_ref().map(|spec| spec.template.clone()).unwrap_or_default();
    let metadata = ObjectMeta {
        name: Some(format!("{name}-1")),
        namespace: set.namespace(),
        owner_references: Some(vec![objects::record_owner(&name, &uid)]),
        ..template.metadata.unwrap_or_default()
    };
    Pod { metadata, spec: template.spec, status: None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::client::scripted::{answering, failure};

    async fn answer(replies: Vec<serde_json::Value>) -> Result<DryRunAnswer<Pod>, kube::Error> {
        let one_pod = |resource: &str| if resource == "pods" { 1_000 } else { 0 };
        answer_to_next_pod(&answering(replies), &StatefulSet::default(), one_pod).await
    }

    #[tokio::test]
    async fn a_transient_failure_is_no_answer() {
        for (code, reason) in [(409, "Conflict"), (429, "TooManyRequests"), (504, "Timeout")] {
            assert!(answer(vec![failure(code, reason, "try again")]).await.is_err(), "{reason}");
        }
    }

    #[tokio::test]
    async fn a_stray_pod_does_not_hide_the_admitted_one() {
        let replies = vec![failure(409, "AlreadyExists", "the pod exists"), serde_json::json!(Pod::default())];
        assert!(matches!(answer(replies).await, Ok(DryRunAnswer::Admitted(_))));
    }

    #[tokio::test]
    async fn an_object_counts_as_rejected_if_admission_denies_it_but_not_if_dry_runs_are_unsupported() {
        for (code, words) in [
            (403, "pods \"orders-x-0\" is forbidden: no PriorityClass with name hihg was found"),
            (403, "pods \"orders-x-0\" is forbidden: maximum memory usage per Container is 1Gi, but limit is 2Gi"),
            (403, "pods \"orders-x-0\" is forbidden: violates PodSecurity \"restricted:latest\""),
            (400, "admission webhook \"validate.kyverno.svc-fail\" denied the request: only images of ours"),
            (422, "Pod \"orders-x-0\" is invalid: spec.containers[0].env[0].name: Required value"),
            (
                403,
                "exceeded quota: few, requested: persistentvolumeclaims=1, used: persistentvolumeclaims=6, limited: persistentvolumeclaims=6",
            ),
            (500, "Internal error occurred: failed calling webhook \"policy.example\""),
        ] {
            assert!(matches!(answer(vec![failure(code, "", words)]).await, Ok(DryRunAnswer::Refused(_))), "{words}");
        }
        for (code, words) in [
            (403, "pods is forbidden: User \"system:serviceaccount:a:b\" cannot create resource \"pods\" in API group"),
            (
                403,
                "pods \"orders-x-0\" is forbidden: exceeded quota: few, requested: pods=1, used: pods=3, limited: pods=3",
            ),
            (400, "admission webhook \"inject.example\" does not support dry run"),
        ] {
            assert!(matches!(answer(vec![failure(code, "", words)]).await, Ok(DryRunAnswer::Inconclusive)), "{words}");
        }
    }
}
