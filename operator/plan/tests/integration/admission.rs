//! Compares the CRD's validation rules with the planner's validation, on random values of the fields that both check.

use kube_cel::{Validator, compile_schema};
use kube_core::CustomResourceExt;
use quorate_api::ConsistentCluster;
use quorate_plan::Intent;
use serde_json::{Value, json};

fn duration(random: &mut fastrand::Rng) -> Value {
    let number = random.choice([0, 1, 4, 5, 49, 50, 51, 59, 60, 999, 1_000, 1_001]).unwrap_or_default();
    json!(format!("{number}{}", random.choice(["ms", "s", "m", "h", "m30s", "min", " s", "S"]).unwrap_or_default()))
}

fn size(random: &mut fastrand::Rng) -> Value {
    let number = random.choice([1, 8, 15, 16, 63, 64, 100, 8_193]).unwrap_or_default();
    json!(format!("{number}{}", random.choice(["", "Ki", "Mi", "M", "Gi", "GB", "m", "gi"]).unwrap_or_default()))
}

fn one_of(random: &mut fastrand::Rng, values: &Value) -> Value {
    random.choice(values.as_array().into_iter().flatten().collect::<Vec<_>>()).cloned().unwrap_or_default()
}

fn labels(random: &mut fastrand::Rng) -> Value {
    let keys =
        ["team", "example.com/Team_a", "quorate.dev/x", "app.kubernetes.io/name", "Example.com/a", "a/b/c", "a-"];
    let value = random.choice(["", "a", "A_b.c", "a b", "a-"]);
    json!({random.choice(keys).unwrap_or_default(): value})
}

fn random_spec(random: &mut fastrand::Rng) -> Value {
    let policies = json!([
        "ALL",
        " majority ",
        "banana",
        "ANY 2 (a, b)",
        "first 1(\"zone a\",*)",
        "ANY (a)",
        "ANY 0 (a)",
        "a, b",
        "ALL 2"
    ]);
    let levels = json!(["eventual", "lease", "linearizable", "bounded=5s", "bounded", "bounded=5", "causal"]);
    let types = json!([null, "ClusterIP", "NodePort", "LoadBalancer"]);
    let grants = json!([[], [{"namespace": "shop", "permissions": [{"prefix": "shop/", "access": "Read"}]}]]);
    let sources = json!([
        {"clusterName": "orders"}, {"clusterName": "west"}, {"clusterName": "west", "path": "a/b"},
        {"etcd": {"endpoints": ["http://etcd:2379"]}}, {"repository": {"claimName": "backups"}},
        {"repository": {"claimName": "backups"}, "path": "a/b"},
    ]);
    match random.u8(..22) {
        0 => json!({"progressDeadline": duration(random)}),
        1 => json!({"repair": {"replaceUnhealthyAfter": duration(random)}}),
        2 => json!({"repair": {"replaceSlowAfter": duration(random)}}),
        3 => json!({"timing": {"profile": "Custom", "heartbeat": duration(random), "election": duration(random)}}),
        4 => json!({"options": {"maxBatchDelay": duration(random), "slowRequestThreshold": duration(random)}}),
        5 => json!({"options": {"quotaBackendBytes": size(random)}}),
        6 => json!({"options": {"maxRequestBytes": size(random)}}),
        7 => {
            json!({"options": {"autoCompactionRetention": duration(random), "autoCompactionMode": one_of(random, &json!([null, "Revision"]))}})
        }
        8 => {
            json!({"options": {"auditLogPrefixes": ["a/"], "auditLogLevel": one_of(random, &json!([null, "admin", "writes"]))}})
        }
        9 => json!({"resources": {"requests": {"memory": size(random)}, "limits": {"memory": size(random)}}}),
        10 => {
            json!({"resources": {"requests": {"ephemeral-storage": size(random)}, "limits": {"ephemeral-storage": size(random)}}})
        }
        11 => json!({"storage": {"size": size(random)}, "image": one_of(random, &json!(["a:1", "a:1 "]))}),
        12 => json!({"replication": {"synchronous": one_of(random, &policies), "timeout": duration(random)}}),
        13 => json!({"consistency": {"serializableReads": one_of(random, &levels)}}),
        14 => json!({"network": {"clientService": {"type": one_of(random, &types), "nodePort": 30_079}}}),
        15 => json!({"network": {"clientService": {"type": one_of(random, &types), "loadBalancerClass": "x"}}}),
        16 => json!({"authentication": {"enabled": random.bool(), "grants": one_of(random, &grants)}}),
        17 => json!({"commonLabels": labels(random)}),
        18 => json!({"podTemplate": {"metadata": {"labels": labels(random)}}}),
        19 => json!({"storage": {"metadata": {"annotations": labels(random)}}}),
        20 => json!({"network": {"clientService": {"labels": labels(random), "annotations": labels(random)}}}),
        _ => {
            json!({"replica": {"role": "Replica", "source": one_of(random, &sources), "delay": one_of(random, &json!([null, "0s", "1h"]))}})
        }
    }
}

#[test]
fn admission_and_the_planner_reject_the_same_specs() {
    let schema = compile_schema(&json!(ConsistentCluster::crd())["spec"]["versions"][0]["schema"]["openAPIV3Schema"]);
    let (validator, mut rejected) = (Validator::new(), 0);
    let seeds: usize = if crate::is_long() { 1_500 } else { 200 };
    for seed in 0..seeds {
        let spec = random_spec(&mut fastrand::Rng::with_seed(seed as u64));
        let cluster = ConsistentCluster::new(
            "orders",
            serde_json::from_value(spec.clone()).expect("the spec has the right types"),
        );
        let admission = validator.validate_compiled(&schema, &json!(cluster), None).err();
        let problems = if let Intent::Refused(refused) = Intent::of(&cluster) { refused.problems } else { Vec::new() };
        assert_eq!(admission.is_some(), !problems.is_empty(), "{spec}: {admission:?}, {problems:?}");
        rejected += problems.len().min(1);
    }
    assert!((seeds / 5..seeds * 4 / 5).contains(&rejected), "{rejected} specs were rejected");
}
