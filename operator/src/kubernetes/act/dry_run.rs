//! Asks the API server whether it would make a pod, before one that runs is given up for it. A priority class with a typo, a limit of
//! the namespace or a policy then cost nothing, and are told in the API server's own words.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::PostParams;
use kube::{Api, Client, ResourceExt};
use quorate_api::names;

use crate::kubernetes::client::request::{MANAGER, timed};
use crate::kubernetes::render::objects;
use crate::platform::ActError;

/// Answers that say nothing of the pod.
const SAYS_NOTHING: [&str; 3] = [
    // This operator may not ask.
    "cannot create resource",
    // A webhook may not be asked.
    "does not support dry run",
    // The pod that is to go is still counted.
    "exceeded quota",
];

/// Tries the pod that the StatefulSet's controller would make.
///
/// # Errors
/// The API server refuses it.
pub(crate) async fn would_be_made(client: &Client, set: &StatefulSet) -> Result<(), ActError> {
    let api = Api::<Pod>::namespaced(client.clone(), &set.namespace().unwrap_or_default());
    let params = PostParams { dry_run: true, field_manager: Some(MANAGER.to_owned()) };
    let refused = timed(api.create(&params, &pod(set))).await.err().and_then(|error| refusal(&error));
    refused.map_or(Ok(()), |words| {
        Err(ActError::Failed(format!(
            "the new pod of {} would be refused, so the old one stays: {words}; correct or revert the spec, or what refuses it",
            set.name_any()
        )))
    })
}

fn pod(set: &StatefulSet) -> Pod {
    let (name, uid) = (set.name_any(), set.uid().unwrap_or_default());
    let template = set.spec.as_ref().map(|spec| spec.template.clone()).unwrap_or_default();
    let metadata = ObjectMeta {
        name: Some(names::pod(&name)),
        namespace: set.namespace(),
        owner_references: Some(vec![objects::record_owner(&name, &uid)]),
        ..template.metadata.unwrap_or_default()
    };
    Pod { metadata, spec: template.spec, status: None }
}

/// Why the pod would not be made; nothing where it would, or where nobody can say.
fn refusal(error: &kube::Error) -> Option<String> {
    let kube::Error::Api(status) = error else { return None };
    // The name is taken by the pod that runs: that is found out last, when all the rest has passed.
    let says_nothing = status.code == 409 || SAYS_NOTHING.iter().any(|words| status.message.contains(words));
    (!says_nothing).then(|| status.message.clone())
}

#[cfg(test)]
mod tests {
    use kube::core::Status;

    use super::*;

    #[test]
    fn what_the_api_server_says_of_the_pod_is_told_and_what_it_says_of_the_question_is_not() {
        let answer = |code: u16, message: &str| {
            refusal(&kube::Error::Api(Box::new(Status { code, message: message.to_owned(), ..Status::default() })))
        };
        for (code, words) in [
            (403, "pods \"orders-x-0\" is forbidden: no PriorityClass with name hihg was found"),
            (403, "pods \"orders-x-0\" is forbidden: maximum memory usage per Container is 1Gi, but limit is 2Gi"),
            (403, "pods \"orders-x-0\" is forbidden: violates PodSecurity \"restricted:latest\""),
            (400, "admission webhook \"validate.kyverno.svc-fail\" denied the request: only images of ours"),
            (422, "Pod \"orders-x-0\" is invalid: spec.containers[0].env[0].name: Required value"),
            (500, "Internal error occurred: failed calling webhook \"policy.example\""),
        ] {
            assert_eq!(answer(code, words).as_deref(), Some(words));
        }
        for (code, words) in [
            (409, "pods \"orders-x-0\" already exists"),
            (403, "pods is forbidden: User \"system:serviceaccount:a:b\" cannot create resource \"pods\" in API group"),
            (
                403,
                "pods \"orders-x-0\" is forbidden: exceeded quota: few, requested: pods=1, used: pods=3, limited: pods=3",
            ),
            (400, "admission webhook \"inject.example\" does not support dry run"),
        ] {
            assert_eq!(answer(code, words), None, "{words}");
        }
    }
}
