//! Predicts whether a member's next pod could run on the node that has the member's volume.
//!
//! Only the checks of the scheduler that need no other node are repeated here. If other nodes can mount the volume,
//! nothing is predicted, because an autoscaler may add a suitable node once the pod is pending.

use std::collections::BTreeMap;

use quorate_api::scheduling::{NodeSelectorOperator, NodeSelectorRequirement, NodeSelectorTerm};
use quorate_api::{PodTemplate, Toleration};

use crate::model::host::{ComputeAmounts, MemberHost, RefusedResize, TAINT_CORDONED, VolumeReach};
use crate::model::member::MemberRecord;
use crate::model::report::{Blocked, Waiting};
use crate::pass::Pass;

const SPEC_FIELD: &str = "spec.podTemplate.";

fn host<'a>(pass: &Pass<'a>, record: &MemberRecord) -> Option<&'a MemberHost> {
    pass.view.observed.hosts.get(&record.name)
}

/// Returns the member's node, unless the member is known to be able to leave it.
fn only_host<'a>(pass: &Pass<'a>, record: &MemberRecord) -> Option<&'a MemberHost> {
    host(pass, record).filter(|host| host.volume != VolumeReach::OtherNodes)
}

fn explain(pass: &Pass<'_>, record: &MemberRecord, host: &MemberHost, (problem, remedy): (&str, &str)) -> String {
    let is = if host.volume == VolumeReach::OneNode { "is" } else { "may be" };
    let (node, cluster, member) = (&host.node, &pass.cluster.identity.name, &record.name);
    format!(
        "its volume {is} bound to node {node}, which {problem}. {remedy}, or move the member to a suitable node with \
         `kubectl quorate replace {cluster} {member}`"
    )
}

/// Returns why the spec asks for a pod that the member's node cannot run.
pub(crate) fn unsuitable_node(pass: &Pass<'_>, record: &MemberRecord, needs_new_pod: bool) -> Option<Blocked> {
    let host = only_host(pass, record)?;
    let problem =
        shortage(pass, host).or_else(|| mismatch(&pass.cluster.pods, SPEC_FIELD, host).filter(|_| needs_new_pod))?;
    let why = explain(pass, record, host, (&problem, "Correct or revert the spec"));
    Some(Blocked::NodeUnsuitable { member: record.name.clone(), why })
}

/// Returns why a running member would not get its node back after a restart.
pub(crate) fn closed_node(pass: &Pass<'_>, record: &MemberRecord) -> Option<Waiting> {
    let host = only_host(pass, record).filter(|_| !pass.view.is_idle(record))?;
    let why = match closing_taint(pass, host)? {
        TAINT_CORDONED => {
            explain(pass, record, host, ("is cordoned", "Uncordon the node when its maintenance is over"))
        }
        key => explain(
            pass,
            record,
            host,
            (&format!("has the taint {key}"), "Wait until the taint is removed, tolerate it"),
        ),
    };
    Some(Waiting::NodeUnschedulable { member: record.name.clone(), why })
}

/// Whether a pod with the current template could take this member's place on its node.
pub(crate) fn could_hand_over_node(pass: &Pass<'_>, record: &MemberRecord) -> bool {
    host(pass, record).is_none_or(|host| {
        shortage(pass, host).is_none()
            && mismatch(&pass.cluster.pods, SPEC_FIELD, host).is_none()
            && closing_taint(pass, host).is_none()
    })
}

/// Whether the member's node lacks the CPU or memory that the spec requests.
pub(crate) fn lacks_capacity(pass: &Pass<'_>, record: &MemberRecord) -> bool {
    host(pass, record).is_some_and(|host| shortage(pass, host).is_some())
}

fn shortage(pass: &Pass<'_>, host: &MemberHost) -> Option<String> {
    let wanted = ComputeAmounts::requested(&pass.cluster.requests, &pass.cluster.limits);
    match (host.capacity, &host.refused_resize) {
        (Some(free), _) if wanted.cpu_millis > free.cpu_millis => Some(format!(
            "has {}m of CPU for it, while spec.resources requests {}m",
            free.cpu_millis, wanted.cpu_millis
        )),
        (Some(free), _) if wanted.memory_bytes > free.memory_bytes => {
            let (free, wanted) = (free.memory_bytes >> 20, wanted.memory_bytes.div_ceil(1 << 20));
            Some(format!("has {free}Mi of memory for it, while spec.resources requests {wanted}Mi"))
        }
        (_, Some(RefusedResize { requests, why })) if requests.fits_in(wanted) => {
            Some(format!("cannot grant spec.resources ({why})"))
        }
        _ => None,
    }
}

/// `source` precedes the name of the field in the message.
pub(super) fn mismatch(pods: &PodTemplate, source: &str, host: &MemberHost) -> Option<String> {
    let labels = host.labels.as_ref()?;
    if let Some((key, value)) = pods.node_selector.iter().find(|(key, value)| labels.get(*key) != Some(value)) {
        return Some(format!("lacks the label {key}={value} of {source}nodeSelector"));
    }
    let required =
        pods.affinity.as_ref()?.node_affinity.as_ref()?.required_during_scheduling_ignored_during_execution.as_ref()?;
    let fields = BTreeMap::from([("metadata.name".to_owned(), host.node.clone())]);
    let matches = |term: &NodeSelectorTerm| {
        term.match_expressions.iter().all(|one| is_met(one, labels))
            && term.match_fields.iter().all(|one| is_met(one, &fields))
    };
    (!required.node_selector_terms.iter().any(matches)).then(|| format!("does not match {source}affinity.nodeAffinity"))
}

fn is_met(requirement: &NodeSelectorRequirement, labels: &BTreeMap<String, String>) -> bool {
    let value = labels.get(&requirement.key);
    let is_listed = value.is_some_and(|value| requirement.values.contains(value));
    let number = |text: Option<&String>| text?.parse::<i64>().ok();
    let numbers = number(value).zip(number(requirement.values.first()));
    match requirement.operator {
        NodeSelectorOperator::In => is_listed,
        NodeSelectorOperator::NotIn => !is_listed,
        NodeSelectorOperator::Exists => value.is_some(),
        NodeSelectorOperator::DoesNotExist => value.is_none(),
        NodeSelectorOperator::Gt => numbers.is_some_and(|(value, bound)| value > bound),
        NodeSelectorOperator::Lt => numbers.is_some_and(|(value, bound)| value < bound),
    }
}

fn closing_taint<'a>(pass: &Pass<'_>, host: &'a MemberHost) -> Option<&'a str> {
    untolerated_taint(&[&pass.cluster.pods.tolerations[..], &host.tolerations].concat(), host)
}

pub(super) fn untolerated_taint<'a>(tolerations: &[Toleration], host: &'a MemberHost) -> Option<&'a str> {
    host.untolerated_taints(tolerations).first().map(|taint| taint.key.as_str())
}
