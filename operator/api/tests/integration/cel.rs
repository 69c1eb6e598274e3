//! Checks that the CRD's validation rules reject exactly the invalid specs, with messages that name the field and the
//! remedy.

use kube_cel::{ValidationErrors, Validator};
use kube_core::CustomResourceExt;
use quorate_api::{
    CertManager, ChangePolicy, ConsistentCluster, ConsistentClusterSpec, IssuerRef, Labels, NetworkPeer, SecretRef,
    Timing, TimingProfile, TlsMode,
};

fn cluster(name: &str, change: impl FnOnce(&mut ConsistentClusterSpec)) -> ConsistentCluster {
    let mut spec = ConsistentClusterSpec::default();
    change(&mut spec);
    ConsistentCluster::new(name, spec)
}

fn custom(heartbeat: Option<&str>, election: Option<&str>) -> impl FnOnce(&mut ConsistentClusterSpec) {
    let timing = Timing {
        profile: TimingProfile::Custom,
        heartbeat: heartbeat.map(str::to_owned),
        election: election.map(str::to_owned),
    };
    |spec| spec.timing = timing
}

fn validate(new: &ConsistentCluster, old: Option<&ConsistentCluster>) -> Result<(), ValidationErrors> {
    let crd = serde_json::to_value(ConsistentCluster::crd()).expect("a CRD is JSON");
    let json = |cluster| serde_json::to_value(cluster).expect("a cluster is JSON");
    Validator::new().validate(
        &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"],
        &json(new),
        old.map(json).as_ref(),
    )
}

fn validate_cel(cluster: &ConsistentCluster) -> Result<(), ValidationErrors> {
    validate(cluster, None)
}

fn validate_cel_update(new: &ConsistentCluster, old: &ConsistentCluster) -> Result<(), ValidationErrors> {
    validate(new, Some(old))
}

fn refused(cluster: &ConsistentCluster, words: &[&str]) {
    let text = validate_cel(cluster).expect_err("it is refused").to_string();
    for word in words {
        assert!(text.contains(word), "{text:?} does not say {word:?}");
    }
}

fn update_refused(old: &ConsistentCluster, new: &ConsistentCluster, words: &[&str]) {
    let text = validate_cel_update(new, old).expect_err("it is refused").to_string();
    for word in words {
        assert!(text.contains(word), "{text:?} does not say {word:?}");
    }
}

fn accepted(cluster: &ConsistentCluster) {
    validate_cel(cluster).expect("the spec is accepted");
}

#[test]
fn default_spec_is_accepted_and_overlong_names_are_rejected() {
    accepted(&cluster("orders", |_| {}));
    accepted(&cluster(&"o".repeat(40), |_| {}));
    refused(&cluster(&"o".repeat(41), |_| {}), &["metadata.name", "40", "shorter"]);
    for bad in ["or.ders", "4orders", "-orders", "orders-", "Orders"] {
        refused(&cluster(bad, |_| {}), &["metadata.name", "choose another"]);
    }
}

#[test]
fn a_replica_needs_exactly_one_source() {
    let with = |replica| cluster("orders", |spec| spec.replica = serde_json::from_value(replica).unwrap());
    accepted(&with(serde_json::json!({"role": "Primary"})));
    accepted(&with(serde_json::json!({"role": "Replica", "source": {"clusterName": "west"}})));
    refused(&with(serde_json::json!({"role": "Replica"})), &["spec.replica.source is required"]);
    let both = serde_json::json!({"clusterName": "west", "etcd": {"endpoints": ["http://etcd:2379"]}});
    refused(&with(serde_json::json!({"role": "Replica", "source": both})), &["spec.replica.source", "exactly one"]);
}

#[test]
fn anti_affinity_requires_the_hostname_failure_domain() {
    use quorate_api::{FailureDomainKey, PodAntiAffinity};
    let with = |keys: Vec<FailureDomainKey>, apart| {
        cluster("orders", move |spec| {
            spec.topology.failure_domain_keys = keys;
            spec.topology.pod_anti_affinity = apart;
        })
    };
    accepted(&with(FailureDomainKey::all(), PodAntiAffinity::Required));
    accepted(&with(vec![FailureDomainKey::Zone], PodAntiAffinity::Preferred));
    accepted(&with(Vec::new(), PodAntiAffinity::Preferred));
    let words = ["podAntiAffinity", "kubernetes.io/hostname", "Preferred"];
    refused(&with(vec![FailureDomainKey::Zone], PodAntiAffinity::Required), &words);
}

#[test]
fn custom_timing_needs_both_fields_and_an_election_timeout_of_at_least_three_heartbeats() {
    accepted(&cluster("orders", custom(Some("50ms"), Some("150ms"))));
    accepted(&cluster("orders", custom(Some("500ms"), Some("2s"))));
    refused(&cluster("orders", custom(Some("50ms"), Some("149ms"))), &["election", "3 heartbeats", "raise"]);
    refused(&cluster("orders", custom(Some("1s"), Some("150ms"))), &["election", "3 heartbeats"]);
    refused(&cluster("orders", custom(Some("50ms"), None)), &["heartbeat and election", "both"]);
    refused(&cluster("orders", custom(None, None)), &["heartbeat and election", "Custom"]);
    let named_with_values = cluster("orders", |spec| spec.timing.heartbeat = Some("50ms".to_owned()));
    refused(&named_with_values, &["heartbeat and election", "Custom"]);
}

#[test]
fn volumes_can_expand_but_not_shrink_or_change_class() {
    let sized = |size: &str| cluster("orders", |spec| spec.storage.size = size.to_owned());
    validate_cel_update(&sized("2Gi"), &sized("1Gi")).expect("growing is accepted");
    validate_cel_update(&sized("1024Mi"), &sized("1Gi")).expect("the same size in another unit is accepted");
    update_refused(&sized("2Gi"), &sized("1Gi"), &["spec.storage.size", "shrink", "set it to the old size"]);
    let mut mistyped = sized("200Gi");
    mistyped.status.get_or_insert_default().expanding_from = Some((2u64 << 30).to_string());
    validate_cel_update(&sized("2Gi"), &mistyped).expect("an unfinished expansion can be withdrawn");
    update_refused(&mistyped, &sized("1Gi"), &["below the capacity"]);
    let classed =
        |class: Option<&str>| cluster("orders", |spec| spec.storage.storage_class_name = class.map(str::to_owned));
    validate_cel_update(&classed(Some("fast")), &classed(Some("fast"))).expect("unchanged is accepted");
    for (old, new) in [(Some("fast"), Some("slow")), (None, Some("fast")), (Some("fast"), None)] {
        update_refused(&classed(old), &classed(new), &["storageClassName", "cannot change"]);
    }
    let replace = |mut cluster: ConsistentCluster| {
        cluster.spec.storage.change_policy = ChangePolicy::Replace;
        cluster
    };
    validate_cel_update(&replace(sized("1Gi")), &sized("2Gi")).expect("shrinking by replacement is accepted");
    validate_cel_update(&replace(classed(Some("fast"))), &classed(Some("slow")))
        .expect("changing the class by replacement is accepted");
}

#[test]
fn memory_limit_must_be_at_least_one_and_a_half_times_the_quota() {
    let with = |limit: Option<&str>, quota: Option<&str>| {
        cluster("orders", |spec| {
            spec.resources.limits.memory = limit.map(str::to_owned);
            spec.options.quota_backend_bytes = quota.map(str::to_owned);
        })
    };
    for (limit, quota) in
        [(None, Some("8Gi")), (Some("256Mi"), None), (Some("3Gi"), Some("2Gi")), (Some("1536Mi"), Some("1Gi"))]
    {
        accepted(&with(limit, quota));
    }
    for (limit, quota) in [("512Mi", "2Gi"), ("1Gi", "1Gi"), ("1500Mi", "1Gi")] {
        refused(
            &with(Some(limit), Some(quota)),
            &["limits.memory", limit, "quotaBackendBytes", quota, "raise", "lower"],
        );
    }
}

#[test]
fn retention_format_must_match_the_compaction_mode() {
    use quorate_api::AutoCompactionMode;
    let with = |mode: Option<AutoCompactionMode>, retention: Option<&str>| {
        cluster("orders", |spec| {
            spec.options.auto_compaction_mode = mode;
            spec.options.auto_compaction_retention = retention.map(str::to_owned);
        })
    };
    let (time, count) = (Some(AutoCompactionMode::Periodic), Some(AutoCompactionMode::Revision));
    for (mode, retention) in
        [(None, Some("1h")), (time, Some("30m")), (time, None), (count, Some("1000")), (None, Some("0"))]
    {
        accepted(&with(mode, retention));
    }
    for retention in [None, Some("10m")] {
        refused(&with(count, retention), &["autoCompactionRetention", "number of revisions", "Periodic"]);
    }
}

#[test]
fn the_paused_and_replicas_fields_can_always_be_edited() {
    let old = cluster("orders", |_| {});
    let new = cluster("orders", |spec| {
        spec.paused = true;
        spec.replicas = 5;
        spec.image = "quorate:2".to_owned();
    });
    validate_cel_update(&new, &old).expect("accepted");
}

#[test]
fn tls_mode_changes_one_step_at_a_time_and_a_listener_has_one_certificate_source() {
    let issuer = IssuerRef { name: "house".into(), kind: "Issuer".into(), group: "cert-manager.io".into() };
    let by = |issuer: &IssuerRef| Some(CertManager { private_key_algorithm: None, issuer_ref: issuer.clone() });
    accepted(&cluster("orders", |spec| spec.tls.peer.cert_manager = by(&issuer)));
    let two = cluster("orders", |spec| {
        spec.tls.peer.cert_manager = by(&issuer);
        spec.tls.peer.secret_ref = Some(SecretRef { name: "peers".into() });
    });
    refused(&two, &["certManager", "secretRef", "only one"]);
    let moded = |mode: Option<TlsMode>| cluster("orders", |spec| spec.tls.client.mode = mode);
    let (off, on, both) = (Some(TlsMode::Disabled), Some(TlsMode::Required), Some(TlsMode::Preferred));
    for (old, new) in [(off, both), (both, on), (on, both), (None, off), (None, on), (off, None), (on, None)] {
        validate_cel_update(&moded(new), &moded(old)).unwrap_or_else(|e| panic!("{old:?} to {new:?}: {e}"));
    }
    update_refused(&moded(on), &moded(off), &["one step", "Preferred first"]);
    update_refused(&moded(off), &moded(on), &["one step"]);
}

#[test]
fn certificate_source_changes_only_while_tls_is_disabled() {
    let from = |mode: TlsMode, secret: Option<&str>| {
        cluster("orders", |spec| {
            spec.tls.peer.mode = Some(mode);
            spec.tls.peer.secret_ref = secret.map(|name| SecretRef { name: name.into() });
        })
    };
    for mode in [TlsMode::Preferred, TlsMode::Required] {
        update_refused(&from(mode, Some("peers")), &from(mode, None), &["source", "Disabled"]);
        update_refused(&from(mode, None), &from(mode, Some("peers")), &["source", "Disabled"]);
        validate_cel_update(&from(mode, Some("others")), &from(mode, Some("peers")))
            .expect("renaming the Secret does not change the kind of source");
    }
    validate_cel_update(&from(TlsMode::Disabled, Some("peers")), &from(TlsMode::Disabled, None))
        .expect("no certificate is in use");
}

#[test]
fn network_peers_have_either_selectors_or_a_cidr() {
    let from = |peer: NetworkPeer| cluster("orders", |spec| spec.network.allow_from = vec![peer]);
    let pods = || NetworkPeer { pod_selector: Some(Labels::default()), ..NetworkPeer::default() };
    let cidr = Some("10.0.0.0/8".to_owned());
    accepted(&from(pods()));
    accepted(&from(NetworkPeer { cidr: cidr.clone(), ..NetworkPeer::default() }));
    refused(&from(NetworkPeer { cidr, ..pods() }), &["spec.network", "split"]);
    refused(&from(NetworkPeer::default()), &["spec.network", "complete"]);
}
