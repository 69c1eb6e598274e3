//! Checks the follower pod for each kind of replication source: the pod's command line, the files that the command
//! refers to, and the pod's labels.

use quorate_api::{ConsistentCluster, names};
use quorate_operator::kubernetes::render::follower;
use quorate_plan::replica::{AdminEndpoints, FollowerTemplate};
use quorate_plan::{Intent, Observation};
use serde_json::{Value, from_value, json};

fn pod(replica: Value) -> Value {
    let mut cluster =
        ConsistentCluster::new("east", from_value(json!({"replica": replica})).expect("the spec has a valid form"));
    (cluster.metadata.namespace, cluster.metadata.uid) = (Some("shop".to_owned()), Some("2f1c".to_owned()));
    let Intent::Run(cluster) = Intent::of(&cluster).with_defaults(&Observation::default()) else {
        panic!("{replica} is refused")
    };
    let endpoints = |member: &str| AdminEndpoints { members: vec![member.to_owned()], uses_tls: true };
    let template = FollowerTemplate {
        name: "east-follower-1".to_owned(),
        hash: "1-2".to_owned(),
        image: "operator".to_owned(),
        own: endpoints("east-b7xk2"),
        local_source: Some(endpoints("west-c8zm4")),
        discard_revision: None,
    };
    json!(follower::render(&cluster, &template))
}

#[test]
fn the_follower_connects_to_each_kind_of_source_with_mounted_credentials() {
    const OWN: &str = "--endpoints=https://east-b7xk2.shop.svc:2381 --secret-dir=/secrets/east-admin-tls";
    let remote = json!({
        "endpoints": ["https://a:1", "https://b:1"], "tlsSecretRef": {"name": "tls"}, "credentialsSecretRef": {"name": "login"},
    });
    let repository = json!({"claimName": "backups", "encryptionSecretRef": {"name": "key"}});
    for (source, expected) in [
        (
            json!({"clusterName": "west"}),
            "--source-endpoints=https://west-c8zm4.shop.svc:2381 --source-secret-dir=/secrets/west-admin-tls",
        ),
        (json!({"quorate": remote}), "--source-endpoints=https://a:1,https://b:1 --source-secret-dir=/source"),
        (
            json!({"etcd": remote}),
            "--source-kind=etcd --source-endpoints=https://a:1,https://b:1 --source-secret-dir=/source",
        ),
        (
            json!({"repository": repository, "path": "shop/west"}),
            "--prefix=shop/west --repository=/repository --encryption-key-file=/secrets/key/encryption.key",
        ),
    ] {
        let pod = pod(json!({"role": "Replica", "source": source}));
        let reseed = if source["etcd"].is_null() { " --reseed" } else { "" };
        let container = &pod["spec"]["containers"][0];
        let args: Vec<String> = from_value(container["args"].clone()).unwrap();
        assert_eq!(
            args.join(" "),
            format!("replica follow --standby{reseed} --listen-status=0.0.0.0:2390 {OWN} {expected}")
        );
        let mounts = container["volumeMounts"].as_array().unwrap();
        for path in args
            .iter()
            .filter_map(|arg| arg.split_once('='))
            .map(|(_, value)| value)
            .filter(|value| value.starts_with('/'))
        {
            assert!(
                mounts.iter().any(|mount| path.starts_with(mount["mountPath"].as_str().unwrap())),
                "{path} is not mounted"
            );
        }
        let labels = &pod["metadata"]["labels"];
        assert!(labels[names::LABEL_CLUSTER_UID].is_null(), "Services would select the pod");
        assert_eq!(labels["backup.quorate.dev/east"], "true", "the NetworkPolicy admits the pod by this label");
        assert_eq!(labels["backup.quorate.dev/west"] == "true", source["clusterName"] == "west");
    }
}

#[test]
fn a_switchover_does_not_change_the_follower_pod() {
    let with_role = |role: &str| pod(json!({"role": role, "source": {"clusterName": "west"}, "delay": "1s"}));
    assert_eq!(with_role("Primary"), with_role("Replica"));
    let args = with_role("Replica")["spec"]["containers"][0]["args"].to_string();
    assert!(args.contains("--delay=1000ms") && !args.contains("--reseed"), "{args}");
}

#[test]
fn only_the_follower_of_an_etcd_gets_a_scratch_volume() {
    let scratch = |kind: &str, volume: Value| {
        let source = json!({kind: {"endpoints": ["https://a:1"]}});
        pod(json!({"role": "Replica", "source": source, "scratchVolume": volume}))["spec"]["volumes"][0].clone()
    };
    assert!(scratch("etcd", json!({}))["ephemeral"].is_object());
    for unchanged in [scratch("etcd", Value::Null), scratch("quorate", json!({}))] {
        assert_eq!(unchanged, json!({"name": "scratch", "emptyDir": {}}));
    }
}
