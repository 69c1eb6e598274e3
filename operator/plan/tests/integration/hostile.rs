//! Tests specs that bypassed the schema and the CEL rules. Such a spec must either be rejected as a whole or be handled
//! safely, and must never cause a panic.

use quorate_api::{ConsistentCluster, names};
use quorate_plan::{Decision, Intent, Observation, plan};
use serde_json::{Value, json};

const FIELDS: [&str; 57] = [
    "/metadata/name",
    "/spec/replicas",
    "/spec/image",
    "/spec/paused",
    "/spec/approval",
    "/spec/progressDeadline",
    "/spec/storage/changePolicy",
    "/spec/topology/podAntiAffinity",
    "/spec/topology/failureDomainKeys",
    "/spec/repair/replaceUnhealthyAfter",
    "/spec/options/quotaBackendBytes",
    "/spec/podTemplate/nodeSelector/disk",
    "/spec/podTemplate/tolerations/0/key",
    "/spec/podTemplate/priorityClassName",
    "/spec/podTemplate/schedulerName",
    "/spec/podTemplate/serviceAccountName",
    "/spec/podTemplate/securityContext/runAsUser",
    "/spec/podTemplate/metadata/labels",
    "/spec/podTemplate/metadata/annotations/example.com~1team",
    "/spec/podTemplate/topologySpreadConstraints/0/topologyKey",
    "/spec/podTemplate/env/0/name",
    "/spec/podTemplate/env/0/value",
    "/spec/imagePullPolicy",
    "/spec/imagePullSecrets/0/name",
    "/spec/options/maxRequestBytes",
    "/spec/options/autoCompactionMode",
    "/spec/options/autoCompactionRetention",
    "/spec/options/maxTxnOps",
    "/spec/options/maxBatchSize",
    "/spec/options/maxBatchDelay",
    "/spec/options/snapshotCount",
    "/spec/options/logLevel",
    "/spec/options/leaseReads",
    "/spec/tls/peer/extraNames/0",
    "/spec/network/clientService/type",
    "/spec/network/clientService/nodePort",
    "/spec/network/clientService/labels/tier",
    "/spec/storage/size",
    "/spec/storage/storageClassName",
    "/spec/storage/onClusterDelete",
    "/spec/timing/profile",
    "/spec/timing/heartbeat",
    "/spec/timing/election",
    "/spec/resources/requests/cpu",
    "/spec/resources/limits/cpu",
    "/spec/resources/limits/memory",
    "/spec/disruption/podDisruptionBudget",
    "/spec/tls/client/mode",
    "/spec/tls/client/secretRef/name",
    "/spec/tls/peer/certManager/issuerRef/name",
    "/spec/tls/peer/certManager/issuerRef/kind",
    "/spec/network/policy",
    "/spec/network/allowFrom/0/cidr",
    "/spec/network/monitoringFrom/0/podSelector/matchLabels",
    "/spec/transactions/participants/0/name",
    "/spec/transactions/participants/1/endpoints/0",
    "/spec/transactions/allowedNamespaces/0",
];

fn values() -> Vec<Value> {
    let mut values = vec![Value::Null, json!(true), json!([]), json!({}), json!(1.5), json!("x".repeat(1 << 16))];
    let numbers = [0, 1, -1, 9, 10, i64::from(i32::MAX), i64::from(i32::MIN), i64::MAX, i64::MIN];
    values.extend(numbers.iter().map(|n| json!(n)));
    let texts = [
        "",
        " ",
        "0",
        "-1",
        "1",
        "0ms",
        "1ms",
        "5ms",
        "999999s",
        "99999999999999999999Ti",
        "18446744073709551616",
        "0Gi",
        "1Gi",
        "1gi",
        "1.5",
        "1.5555",
        "ü",
        "名前",
        "\u{0}",
        "a\nb",
        "$(reboot)",
        "../../etc",
        "LAN",
        "Custom",
        "Retain",
        "Enabled",
    ];
    values.extend(texts.iter().map(|t| json!(t)));
    values
}

fn base() -> Value {
    json!({
        "apiVersion": "quorate.dev/v1alpha1", "kind": "ConsistentCluster",
        "metadata": {"name": "orders", "uid": "c1", "generation": 1},
        "spec": {
            "replicas": 3, "image": "quorate:1", "paused": false, "approval": "Automatic", "progressDeadline": "10m",
            "topology": {"podAntiAffinity": "Preferred", "failureDomainKeys": ["topology.kubernetes.io/zone", "kubernetes.io/hostname"]},
            "repair": {"replaceUnhealthyAfter": "10m"},
            "imagePullPolicy": "Always", "imagePullSecrets": [{"name": "registry"}],
            "options": {
                "quotaBackendBytes": "8Gi", "maxRequestBytes": "4Mi", "maxTxnOps": 200, "maxBatchSize": 50, "maxBatchDelay": "5ms", "snapshotCount": 50000, "logLevel": "info",
                "leaseReads": true, "autoCompactionMode": "Periodic", "autoCompactionRetention": "30m",
            },
            "podTemplate": {
                "nodeSelector": {"disk": "fast"}, "tolerations": [{"key": "stateful", "value": "yes"}],
                "priorityClassName": "data", "schedulerName": "other", "serviceAccountName": "store",
                "securityContext": {"runAsUser": 7}, "env": [{"name": "TZ", "value": "UTC"}],
                "metadata": {"labels": {"cost-center": "42"}, "annotations": {"example.com/team": "shop"}},
                "topologySpreadConstraints": [{"topologyKey": "rack", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}],
            },
            "storage": {"size": "1Gi", "changePolicy": "Expand", "storageClassName": "fast", "onClusterDelete": "Retain"},
            "timing": {"profile": "Custom", "heartbeat": "50ms", "election": "150ms"},
            "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2", "memory": "1Gi"}},
            "disruption": {"podDisruptionBudget": "Enabled"},
            "tls": {
                "client": {"mode": "Required", "secretRef": {"name": "clients"}},
                "peer": {"mode": "Required", "certManager": {"issuerRef": {"name": "house", "kind": "Issuer"}}, "extraNames": ["db.example.com"]},
            },
            "network": {
                "policy": "Enabled", "allowFrom": [{"cidr": "192.0.2.0/24"}],
                "monitoringFrom": [{"podSelector": {"matchLabels": {"app": "vm"}}}],
                "clientService": {"type": "NodePort", "nodePort": 30079, "labels": {"tier": "data"}},
            },
            "replication": {"synchronous": "FIRST 2 (a, b)", "timeout": "2s", "onTimeout": "Rollback"},
            "consistency": {"followerReads": false, "serializableReads": "bounded=5s"},
            "transactions": {
                "participants": [{"name": "stock"}, {
                    "name": "ledger", "namespace": null, "endpoints": ["https://192.0.2.7:2379"],
                    "tls": {"cluster": "ledger-1", "authorities": "-----BEGIN CERTIFICATE-----"},
                }],
                "allowedNamespaces": ["sales"],
            },
        },
    })
}

#[test]
fn extreme_specs_are_rejected_or_handled_without_a_panic() {
    let (mut unread, mut refused, mut taken) = (0, 0, 0);
    for field in FIELDS {
        for value in values() {
            let mut object = base();
            *object.pointer_mut(field).expect("the base spec has every field") = value.clone();
            let Ok(cluster) = serde_json::from_value::<ConsistentCluster>(object) else {
                unread += 1;
                continue;
            };
            let intent = Intent::of(&cluster);
            let next = plan(&intent, &Observation::default(), 0, names::seed("c1")).next;
            match intent {
                Intent::Refused(spec) => {
                    refused += 1;
                    assert!(!spec.problems.is_empty());
                    assert!(matches!(next, Decision::Blocked(_)), "{field}={value} has an effect: {next:?}");
                }
                Intent::Run(run) => {
                    taken += 1;
                    assert!((0..=9).contains(&run.replicas) && run.storage.size_bytes > 0, "{field}={value}: {run:?}");
                    assert!(run.timing.election_ms >= 3 * run.timing.heartbeat_ms, "{field}={value}: {run:?}");
                    assert!(run.quota_bytes.is_none_or(|bytes| bytes >= 16 << 20), "{field}={value}: {run:?}");
                    assert!(run.replace_after_ms.is_none_or(|ms| ms >= 60_000), "{field}={value}: {run:?}");
                    assert!(run.timing.heartbeat_ms > 0 && run.identity.name.len() <= 40, "{field}={value}: {run:?}");
                }
                Intent::Delete(_) => panic!("{field}={value} deletes"),
            }
        }
    }
    println!("{unread} could not be read, {refused} refused, {taken} taken");
    assert!(unread + refused + taken >= 500 && refused > 100 && taken > 20);
}

/// Members reject a whole batch of settings if one of them is invalid.
#[test]
fn settings_that_members_would_reject_fail_validation() {
    for (timeout, is_taken) in [("1ms", true), ("10m", true), ("0s", false), ("11m", true)] {
        let mut object = base();
        object["spec"]["replication"]["timeout"] = json!(timeout);
        let problems = match Intent::of(&serde_json::from_value(object).unwrap()) {
            Intent::Refused(spec) => spec.problems,
            Intent::Run(_) | Intent::Delete(_) => Vec::new(),
        };
        assert_eq!(problems.is_empty(), is_taken, "{timeout}: {problems:?}");
        assert!(problems.iter().all(|problem| problem.contains("use from 1ms to 600s")), "{problems:?}");
    }
}

#[test]
fn only_pod_fields_change_the_template_hash() {
    let read = |object: Value| match Intent::of(&serde_json::from_value(object).unwrap()) {
        Intent::Run(run) => run,
        other => panic!("{other:?}"),
    };
    let before = read(base()).template_hash();
    let changed = |field: &str, value: Value| {
        let mut object = base();
        *object.pointer_mut(field).unwrap() = value;
        read(object).template_hash() != before
    };
    for (field, value) in [
        ("/spec/image", json!("quorate:2")),
        ("/spec/timing/heartbeat", json!("40ms")),
        ("/spec/timing/election", json!("200ms")),
        ("/spec/resources/requests/cpu", json!("500m")),
        ("/spec/resources/limits/memory", json!("2Gi")),
        ("/spec/topology/failureDomainKeys", json!(["kubernetes.io/hostname"])),
        ("/spec/options/quotaBackendBytes", json!("1Gi")),
        ("/spec/options/autoCompactionRetention", json!("1h")),
        ("/spec/podTemplate/nodeSelector/disk", json!("slow")),
        ("/spec/podTemplate/tolerations/0/value", json!("no")),
        ("/spec/podTemplate/priorityClassName", json!("other")),
        ("/spec/podTemplate/metadata/labels/cost-center", json!("43")),
        ("/spec/podTemplate/securityContext", json!({})),
        ("/spec/podTemplate/env/0/value", json!("CET")),
        ("/spec/podTemplate/topologySpreadConstraints/0/maxSkew", json!(2)),
        ("/spec/imagePullSecrets/0/name", json!("other")),
        ("/spec/imagePullPolicy", json!("Never")),
        ("/spec/options/leaseReads", json!(false)),
        ("/spec/options/logLevel", json!("debug")),
        ("/spec/tls/client/secretRef/name", json!("others")),
        ("/spec/tls/peer/mode", json!("Preferred")),
    ] {
        assert!(changed(field, value), "{field} restarts members");
    }
    for (field, value) in [
        ("/spec/replicas", json!(5)),
        ("/spec/paused", json!(true)),
        ("/spec/storage/size", json!("2Gi")),
        ("/spec/disruption/podDisruptionBudget", json!("Disabled")),
        ("/spec/repair/replaceUnhealthyAfter", json!("0s")),
        ("/spec/network/policy", json!("Disabled")),
        ("/spec/network/allowFrom/0/cidr", json!("10.0.0.0/8")),
        ("/spec/network/clientService", json!({})),
        ("/spec/tls/peer/extraNames/0", json!("other.example.com")),
        ("/spec/replication/synchronous", json!("ALL")),
        ("/spec/consistency/followerReads", json!(true)),
        ("/spec/transactions", json!({})),
    ] {
        assert!(!changed(field, value), "{field} must not restart members");
    }
}

/// Each row has a field, an invalid value, and the words that the error must contain.
#[test]
fn validation_errors_name_the_field_the_value_and_the_remedy() {
    for (field, value, words) in [
        ("/spec/podTemplate/metadata/labels", json!({"quorate.dev/voter": "no"}), ["quorate.dev/voter", "another key"]),
        (
            "/spec/podTemplate/metadata/labels",
            json!({"app.kubernetes.io/name": "x"}),
            ["app.kubernetes.io/name", "another key"],
        ),
        ("/spec/podTemplate/metadata/labels", json!({"team": "a b"}), ["\"a b\"", "letters"]),
        ("/spec/podTemplate/metadata/annotations", json!({"a/b/c": ""}), ["\"a/b/c\"", "example.com/team"]),
        ("/spec/podTemplate/env/0/name", json!("ETCD_NAME"), ["ETCD_NAME", "spec.options"]),
        ("/spec/podTemplate/env/0", json!({"name": "A", "value": "b", "valueFrom": {}}), ["valueFrom", "one source"]),
        ("/spec/podTemplate/securityContext/runAsUser", json!(0), ["runAsUser", "another user"]),
        ("/spec/podTemplate/serviceAccountName", json!("A B"), ["\"A B\"", "existing ServiceAccount"]),
        ("/spec/imagePullSecrets/0/name", json!(""), ["imagePullSecrets", "Secret of this namespace"]),
        ("/spec/options/maxRequestBytes", json!("1Gi"), ["maxRequestBytes", "64Ki to 8Mi"]),
        ("/spec/options/snapshotCount", json!(1), ["snapshotCount", "1000 to"]),
        ("/spec/network/clientService/type", json!("ClusterIP"), ["nodePort", "set type to NodePort"]),
        (
            "/spec/network/clientService",
            json!({"loadBalancerClass": "x"}),
            ["loadBalancerClass", "set type to LoadBalancer"],
        ),
        ("/spec/network/clientService/labels", json!({"quorate.dev/x": ""}), ["clientService.labels", "another key"]),
        ("/spec/replication/synchronous", json!("FIRST 0 (a)"), ["spec.replication.synchronous", "column"]),
        ("/spec/replication/timeout", json!("5"), ["spec.replication.timeout", "such as 5s"]),
        ("/spec/consistency/serializableReads", json!("causal"), ["serializableReads", "bounded=5s"]),
        ("/spec/transactions/participants/0/name", json!("orders"), ["this cluster itself", "remove it"]),
        ("/spec/transactions/participants/0/name", json!("a b"), ["\"a b\"", "name of a cluster"]),
        ("/spec/transactions/participants/0/name", json!("ledger"), ["\"ledger\"", "keep one"]),
        ("/spec/transactions/participants/1/endpoints/0", json!("ledger:1"), ["\"ledger:1\"", "such as https://"]),
        ("/spec/transactions/participants/1/tls", json!(null), ["\"ledger\"", "set tls"]),
        ("/spec/transactions/participants/1/namespace", json!("sales"), ["endpoints", "remove the namespace"]),
        ("/spec/transactions/allowedNamespaces", json!(["*"]), ["\"*\"", "name of a namespace"]),
        ("/spec/tls/peer/extraNames/0", json!("https://db"), ["\"https://db\"", "*.example.com"]),
        ("/spec/tls/client", json!({"secretRef": {"name": "mine"}, "extraNames": ["db"]}), ["secretRef", "mine"]),
    ] {
        let mut object = base();
        *object.pointer_mut(field).expect("the base spec has every field") = value.clone();
        match Intent::of(&serde_json::from_value(object).unwrap()) {
            Intent::Refused(spec) => {
                let error_text = spec.problems.join("; ");
                assert!(words.iter().all(|word| error_text.contains(word)), "{field}={value}: {error_text}");
            }
            other => panic!("{field}={value} is taken: {other:?}"),
        }
    }
}
