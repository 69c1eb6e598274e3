//! Validates `spec.podTemplate`. It rejects values that would break members, and values that Kubernetes would not
//! reject until the rollout.

use std::collections::BTreeMap;

use quorate_api::names::{RESERVED_LABELS, RESERVED_PREFIX};
use quorate_api::pods::{EnvVar, EnvVarSource};
use quorate_api::units::{counted, counted_as};
use quorate_api::{PodTemplate, TaintEffect, Toleration, TolerationOperator};

/// Maximum number of entries in `nodeSelector` and in `tolerations`.
const PLACEMENTS_MAX: usize = 16;

pub(crate) fn check_pods(pods: &PodTemplate, problems: &mut Vec<String>) {
    // Destructure without `..`, so that a new field causes a compile error here. Then either validate the new field, or
    // ignore it explicitly if the CRD schema validates it fully.
    let PodTemplate {
        metadata,
        node_selector,
        tolerations,
        affinity: _,
        topology_spread_constraints: spread,
        priority_class_name,
        scheduler_name,
        service_account_name,
        security_context,
        env,
    } = pods;
    if node_selector.len() > PLACEMENTS_MAX || tolerations.len() > PLACEMENTS_MAX {
        problems.push(format!(
            "spec.podTemplate has {} in nodeSelector and {} in tolerations; use at most {PLACEMENTS_MAX} of each",
            counted_as(node_selector.len(), "entry", "entries"),
            tolerations.len()
        ));
    }
    for (key, value) in node_selector {
        if key.is_empty() || !is_plain(key) || !is_plain(value) {
            problems
                .push(format!("spec.podTemplate.nodeSelector has {key:?}: {value:?}; use a valid label key and value"));
        }
    }
    tolerations.iter().for_each(|toleration| check_toleration(toleration, problems));
    for (index, one) in spread.iter().enumerate() {
        if spread[..index].iter().any(|other| key_of(other) == key_of(one)) {
            problems.push(format!(
                "spec.podTemplate.topologySpreadConstraints names {:?} with {:?} twice; keep one",
                one.topology_key, one.when_unsatisfiable
            ));
        }
    }
    for (field, name, what) in [
        ("priorityClassName", priority_class_name, "an existing PriorityClass"),
        ("schedulerName", scheduler_name, "a scheduler that runs"),
        ("serviceAccountName", service_account_name, "an existing ServiceAccount"),
    ] {
        if let Some(name) = name.as_ref().filter(|name| !is_name(name)) {
            problems.push(format!("spec.podTemplate.{field} is {name:?}; name {what}"));
        }
    }
    if security_context.as_ref().is_some_and(|context| context.run_as_user == Some(0)) {
        problems.push(
            "spec.podTemplate.securityContext.runAsUser is 0, but members cannot run as root; set another user"
                .to_owned(),
        );
    }
    check_labels("spec.podTemplate.metadata.labels", &metadata.labels, problems);
    check_annotations("spec.podTemplate.metadata.annotations", &metadata.annotations, problems);
    check_env(env, problems);
}

fn key_of(
    constraint: &quorate_api::scheduling::TopologySpreadConstraint,
) -> (&str, quorate_api::scheduling::WhenUnsatisfiable) {
    (&constraint.topology_key, constraint.when_unsatisfiable)
}

fn check_toleration(toleration: &Toleration, problems: &mut Vec<String>) {
    let Toleration { key, operator, value, effect, toleration_seconds } = toleration;
    let words = key.iter().chain(value).all(|text| is_plain(text));
    let is_set = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    let exists = *operator == TolerationOperator::Exists;
    if !words || (exists && is_set(value)) || (!exists && !is_set(key)) {
        problems.push(format!(
            "spec.podTemplate.tolerations has key {key:?}, operator {operator:?}, value {value:?}; Exists takes no value, \
             Equal takes a key"
        ));
    }
    if toleration_seconds.is_some() && *effect != Some(TaintEffect::NoExecute) {
        problems.push(
            "spec.podTemplate.tolerations has tolerationSeconds without effect NoExecute; set both or neither"
                .to_owned(),
        );
    }
}

/// Validates user-supplied labels for an object that the operator manages.
pub(crate) fn check_labels(field: &str, labels: &BTreeMap<String, String>, problems: &mut Vec<String>) {
    check_keys(field, labels, problems);
    for (key, value) in labels.iter().filter(|(_, value)| !value.is_empty() && !is_word(value)) {
        problems.push(format!(
            "{field} has {key}: {value:?}; a label's value has at most 63 letters, digits, '-', '_' and '.', and begins and ends \
             with a letter or digit"
        ));
    }
}

pub(crate) fn check_annotations(field: &str, annotations: &BTreeMap<String, String>, problems: &mut Vec<String>) {
    check_keys(field, annotations, problems);
}

fn check_keys(field: &str, map: &BTreeMap<String, String>, problems: &mut Vec<String>) {
    for key in map.keys() {
        let (prefix, name) = key.rsplit_once('/').map_or((None, key.as_str()), |(prefix, name)| (Some(prefix), name));
        if key.starts_with(RESERVED_PREFIX) || RESERVED_LABELS.contains(&key.as_str()) {
            problems.push(format!("{field} has {key}, which the operator sets itself; choose another key"));
        } else if !is_word(name) || prefix.is_some_and(|prefix| !is_name(prefix)) {
            problems.push(format!(
                "{field} has the invalid key {key:?}; use a key such as cost-center or example.com/team"
            ));
        }
    }
}

fn check_env(env: &[EnvVar], problems: &mut Vec<String>) {
    for (index, EnvVar { name, value, value_from }) in env.iter().enumerate() {
        // The tracing flags have no field in the spec, and do not affect the cluster's behavior.
        let is_flag = ["QUORATE_", "ETCD_"].iter().any(|prefix| name.starts_with(prefix))
            && !name.contains("_DISTRIBUTED_TRACING");
        if name.is_empty() || !name.chars().all(|c| c.is_ascii_graphic() && c != '=') {
            problems.push(format!("spec.podTemplate.env has the name {name:?}; write one such as TZ"));
        } else if is_flag {
            problems.push(format!(
                "spec.podTemplate.env has {name}, which is a flag of the members' program; use the field of spec.options, spec.timing or \
                 spec.tls for it"
            ));
        } else if env[..index].iter().any(|other| other.name == *name) {
            problems.push(format!("spec.podTemplate.env names {name} twice; name it once"));
        }
        let sources =
            value_from.as_ref().map_or(0, |EnvVarSource { field_ref, config_map_key_ref, secret_key_ref }| {
                [field_ref.is_some(), config_map_key_ref.is_some(), secret_key_ref.is_some()]
                    .iter()
                    .filter(|s| **s)
                    .count()
            });
        if value_from.is_some() && (value.is_some() || sources != 1) {
            problems.push(format!(
                "spec.podTemplate.env has {name} with {} and {} in valueFrom; give it a value, or one source",
                if value.is_some() { "a value" } else { "no value" },
                counted(sources, "source")
            ));
        }
    }
}

fn is_plain(text: &str) -> bool {
    text.len() <= 316 && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
}

/// Whether `text` is a DNS subdomain, as Kubernetes requires for most object names.
pub(crate) fn is_name(text: &str) -> bool {
    let part = |part: &str| {
        let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        !part.is_empty() && part.chars().all(plain) && !part.starts_with('-') && !part.ends_with('-')
    };
    text.len() <= 253 && text.split('.').all(part)
}

/// Whether `text` is valid as a label value or as the name part of a label key.
fn is_word(text: &str) -> bool {
    let ends = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    text.len() <= 63 && text.chars().all(plain) && ends(text.chars().next()) && ends(text.chars().next_back())
}
