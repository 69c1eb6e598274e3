//! Checks that an upgrade of the operator alone changes no pod template.
//!
//! The template hash covers only the spec, but the operator restores each StatefulSet to what the current renderer
//! returns. A change of the renderer therefore reaches all members of all clusters at once, without a canary, and takes
//! effect at the next eviction, perhaps under an older image. Make such a change depend on a new spec field or a new
//! version of the defaults instead.
//!
//! `released/pod_templates.json` has inputs of the renderer, each with the template that release 0.7 rendered. No
//! command regenerates it.

use std::collections::BTreeSet;

use quorate_api::ConsistentCluster;
use quorate_operator::kubernetes::render::objects::RecordFacts;
use quorate_operator::kubernetes::render::pod;
use quorate_plan::{Defaults, Intent, Observation, SharedObjects, StartAs};
use serde_json::{Value, json};

/// The fields that may differ from release 0.7, as JSON pointers into the template. Say for each why it is safe for
/// members of that release, and mention it in the changelog.
const EXCEPTIONS: &[&str] = &[];

fn rendered_template(case: &Value) -> Value {
    let resource = json!({
        "apiVersion": "quorate.dev/v1alpha1", "kind": "ConsistentCluster",
        "metadata": {"name": "orders", "namespace": "shop", "uid": "2f1c"}, "spec": case["spec"],
    });
    let resource: ConsistentCluster = serde_json::from_value(resource).expect("a resource");
    let objects = SharedObjects {
        defaults: Some(Defaults::parse(case["defaults"].as_str())),
        founding_image: Some("quorate:0.7.0".to_owned()),
        operator_image: "quorate:next".to_owned(),
        ..SharedObjects::default()
    };
    let cluster = match Intent::of(&resource).with_defaults(&Observation { objects, ..Observation::default() }) {
        Intent::Run(cluster) => cluster,
        other => panic!("{other:?}"),
    };
    let facts = RecordFacts {
        name: "orders-b7xk2",
        start: Some(if case["seed"] == true { StartAs::Seed } else { StartAs::Member }),
        template_hash: &cluster.template_hash(),
        is_voter: case["retiring"] != true,
        others: &["orders-k4m2p".to_owned()],
        succeeds: None,
    };
    json!(pod::template(&cluster, facts))
}

/// Returns the JSON pointers at which the values differ. Lists of different lengths differ as a whole.
fn differences(old: &Value, new: &Value, path: &str) -> Vec<String> {
    match (old, new) {
        (Value::Object(old_fields), Value::Object(new_fields)) => {
            let keys: BTreeSet<_> = old_fields.keys().chain(new_fields.keys()).collect();
            let pointer = |key: &str| format!("{path}/{}", key.replace('/', "~1"));
            keys.into_iter().flat_map(|key| differences(&old[key], &new[key], &pointer(key))).collect()
        }
        (Value::Array(old_items), Value::Array(new_items)) if old_items.len() == new_items.len() => {
            (0..old_items.len()).flat_map(|at| differences(&old[at], &new[at], &format!("{path}/{at}"))).collect()
        }
        _ if old == new => Vec::new(),
        _ => vec![path.to_owned()],
    }
}

#[test]
fn pod_templates_differ_from_the_previous_release_only_in_the_listed_fields() {
    let cases: Vec<Value> = serde_json::from_str(include_str!("../released/pod_templates.json")).expect("valid JSON");
    assert!(!cases.is_empty());
    let mut changed = BTreeSet::new();
    for case in &cases {
        let (old, new) = (&case["template"], rendered_template(case));
        for path in differences(old, &new, "") {
            let (was, is) = (json!(old.pointer(&path)), json!(new.pointer(&path)));
            assert!(EXCEPTIONS.contains(&path.as_str()), "{}: {path} was {was}, and is now {is}", case["name"]);
            changed.insert(path);
        }
    }
    let unused = Vec::from_iter(EXCEPTIONS.iter().filter(|path| !changed.contains(**path)));
    assert!(unused.is_empty(), "these exceptions match no difference: {unused:?}");
}
