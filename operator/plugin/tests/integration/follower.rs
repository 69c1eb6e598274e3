//! Checks that `quoratectl` accepts the arguments of the operator's follower pod. The test is in this crate because
//! only the plugin links both programs.

use clap::Parser;
use quorate_api::ConsistentCluster;
use quorate_ctl::Quoratectl;
use quorate_operator::kubernetes::render::follower;
use quorate_plan::replica::{AdminEndpoints, FollowerTemplate};
use quorate_plan::{Intent, Observation};
use serde_json::{Value, from_value, json};

/// Returns the command line of a follower pod that may discard the replica's data, because that pod has the most flags.
fn command_line(replica: &Value) -> Vec<String> {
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
        discard_revision: Some(900),
    };
    let spec = follower::render(&cluster, &template).and_then(|pod| pod.spec).expect("the spec names a source");
    let container = &spec.containers[0];
    container.command.iter().chain(&container.args).flatten().cloned().collect()
}

#[test]
fn quoratectl_parses_the_follower_arguments_for_each_kind_of_source() {
    let remote = json!({
        "endpoints": ["https://a:1", "https://b:1"], "tlsServerName": "west",
        "tlsSecretRef": {"name": "tls"}, "credentialsSecretRef": {"name": "login"},
    });
    let repository = json!({
        "url": "s3://backups", "endpoint": "https://storage:9000", "region": "west", "pathStyle": true, "timeout": "2m",
        "caSecretRef": {"name": "ca"}, "encryptionSecretRef": {"name": "key"}, "workloadIdentity": {"serviceAccountName": "backup"},
    });
    let history = "00000000000000a1-00000000000000b2-1";
    for replica in [
        json!({"role": "Replica", "source": {"clusterName": "west"}, "delay": "1h"}),
        json!({"role": "Replica", "source": {"quorate": remote}}),
        json!({"role": "Replica", "source": {"etcd": remote}}),
        json!({"role": "Replica", "source": {"repository": repository, "path": "shop/west", "history": history}, "delay": "30d"}),
    ] {
        let words = command_line(&replica);
        if let Err(error) = Quoratectl::try_parse_from(&words) {
            panic!("{}: {error}", words.join(" "));
        }
    }
}
