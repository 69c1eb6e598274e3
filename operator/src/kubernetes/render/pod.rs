//! Renders member pods: flags, mounts, probes and placement. Equal arguments give equal pods.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Capabilities, Container, ContainerPort, EnvVar, HTTPGetAction, KeyToPath, Lifecycle, LifecycleHandler,
    LocalObjectReference, PersistentVolumeClaimVolumeSource, PodSecurityContext, PodSpec, PodTemplateSpec, Probe,
    ResourceRequirements, SeccompProfile, SecretVolumeSource, SecurityContext, SleepAction, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use quorate_api::{ResourceAmounts, TlsMode, names};
use quorate_plan::{CertificateSource, StartAs, ValidatedCluster};

use super::objects::{
    ADMIN_PORT, CLIENT_PORT, METRICS_PORT, PEER_PORT, RecordFacts, as_written, beside, host, member_labels, peers_host,
    scheme, tls_modes,
};
use super::placement;
use crate::flags;

/// The image's non-root user.
const USER: i64 = 65532;
/// The termination grace period, which is ample for a member to transfer leadership, flush and exit.
const GRACE_SECONDS: i64 = 30;
/// How long a terminating member keeps serving before it disconnects its clients. After this time, no node routes new
/// connections to the member, so clients that reconnect through the Service reach another member.
const LAME_DUCK_SECONDS: i64 = 3;
/// The startup probe's failure threshold, which amounts to one day. Loading a large store from a slow disk can take
/// long, and a restart would only begin the loading again.
const STARTUP_TRIES: i32 = 28_800;
const PROBE_SECONDS: i32 = 3;

/// A member that is only slow still votes, so it must count for the disruption budget. Every release accepts this path.
const READINESS_PATH: &str = "/readyz?exclude=not_slow";

pub const CONTAINER: &str = "member";
pub(crate) const PROGRAM: &str = "quorate-node";
/// Makes kubectl choose the member's container if others are injected.
const ANNOTATION_DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";

pub(crate) const DATA: &str = "data";
pub(crate) const DATA_PATH: &str = "/data";
/// Volume names for the operator-issued certificates and for externally managed Secrets.
const TLS: &str = "tls";
const TLS_CLIENT: &str = "tls-client";
const TLS_PEER: &str = "tls-peer";
/// Volume names for the Secrets with certificate revocation lists.
const CRL_CLIENT: &str = "crl-client";
const CRL_PEER: &str = "crl-peer";
const ADDITIONAL_CA: &str = "additional-ca";

pub fn template(cluster: &ValidatedCluster, facts: RecordFacts<'_>) -> PodTemplateSpec {
    let identity = &cluster.identity;
    let mut annotations = BTreeMap::from([
        (names::ANNOTATION_TEMPLATE_HASH.to_owned(), facts.template_hash.to_owned()),
        (names::ANNOTATION_BASE_HASH.to_owned(), cluster.base_hash()),
    ]);
    if uses_tls(cluster) {
        annotations.insert(names::ANNOTATION_TLS.to_owned(), tls_modes(cluster));
    }
    let wanted = &cluster.pods.metadata;
    if !wanted.annotations.contains_key(ANNOTATION_DEFAULT_CONTAINER) {
        annotations.insert(ANNOTATION_DEFAULT_CONTAINER.to_owned(), CONTAINER.to_owned());
    }
    PodTemplateSpec {
        metadata: Some(ObjectMeta {
            labels: Some(beside(&wanted.labels, member_labels(identity, facts.name, facts.is_voter))),
            annotations: Some(beside(&wanted.annotations, annotations)),
            ..ObjectMeta::default()
        }),
        spec: Some(pod_spec(cluster, facts)),
    }
}

/// Finds the member's container by its name, because an injected container may come first.
pub(crate) fn member_in(spec: &PodSpec) -> Option<&Container> {
    spec.containers.iter().find(|container| container.name == CONTAINER)
}

/// Returns the hold on the cluster version that the member's container has.
pub(crate) fn max_cluster_version_in(spec: &PodSpec) -> Option<String> {
    let mut variables = member_in(spec)?.env.iter().flatten();
    variables.find(|variable| variable.name == flags::MAX_CLUSTER_VERSION)?.value.clone()
}

pub(crate) fn pod_spec(cluster: &ValidatedCluster, facts: RecordFacts<'_>) -> PodSpec {
    let pull_secret = |name: &String| LocalObjectReference { name: name.clone() };
    let pods = &cluster.pods;
    PodSpec {
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        termination_grace_period_seconds: Some(GRACE_SECONDS),
        security_context: Some(security_context(cluster)),
        affinity: placement::affinity(cluster, facts.succeeds),
        topology_spread_constraints: placement::spread(cluster),
        node_selector: (!pods.node_selector.is_empty()).then(|| pods.node_selector.clone()),
        tolerations: (!pods.tolerations.is_empty()).then(|| as_written(&pods.tolerations)),
        priority_class_name: pods.priority_class_name.clone(),
        scheduler_name: pods.scheduler_name.clone(),
        service_account_name: pods.service_account_name.clone(),
        image_pull_secrets: (!cluster.image_pull_secrets.is_empty())
            .then(|| cluster.image_pull_secrets.iter().map(pull_secret).collect()),
        containers: vec![container(cluster, facts)],
        volumes: Some(volumes(cluster, facts.name)),
        ..PodSpec::default()
    }
}

/// The pod's security context, which defaults to the image's user. Members never run as root.
fn security_context(cluster: &ValidatedCluster) -> PodSecurityContext {
    let own = || PodSecurityContext {
        run_as_user: Some(USER),
        run_as_group: Some(USER),
        fs_group: Some(USER),
        fs_group_change_policy: Some("OnRootMismatch".to_owned()),
        ..PodSecurityContext::default()
    };
    PodSecurityContext {
        run_as_non_root: Some(true),
        seccomp_profile: Some(SeccompProfile { type_: "RuntimeDefault".to_owned(), ..SeccompProfile::default() }),
        ..cluster.pods.security_context.as_ref().map_or_else(own, as_written)
    }
}

fn environment(cluster: &ValidatedCluster) -> Vec<EnvVar> {
    let wanted: Vec<EnvVar> = as_written(&cluster.pods.env);
    let own = EnvVar { name: "RUST_BACKTRACE".to_owned(), value: Some("1".to_owned()), ..EnvVar::default() };
    let is_given = wanted.iter().any(|given| given.name == own.name);
    let held = cluster.max_cluster_version.clone().map(|version| EnvVar {
        name: flags::MAX_CLUSTER_VERSION.to_owned(),
        value: Some(version),
        value_from: None,
    });
    (!is_given).then_some(own).into_iter().chain(held).chain(wanted).collect()
}

pub(crate) fn uses_tls(cluster: &ValidatedCluster) -> bool {
    cluster.tls.admin() != TlsMode::Disabled
}

/// The certificate Secrets to mount, by volume name. The operator-issued Secret is always included, for the admin port.
fn secrets(cluster: &ValidatedCluster, record: &str) -> Vec<(&'static str, String)> {
    if !uses_tls(cluster) {
        return Vec::new();
    }
    let tls = &cluster.tls;
    let given = [
        (TLS_CLIENT, given(&tls.client.source, || names::server_certificate(record))),
        (TLS_PEER, given(&tls.peer.source, || names::peer_certificate(record))),
        (CRL_CLIENT, tls.client.revocation_list.clone()),
        (CRL_PEER, tls.peer.revocation_list.clone()),
        (ADDITIONAL_CA, tls.client.additional_ca.clone()),
    ];
    let given = given.into_iter().filter_map(|(volume, secret)| Some((volume, secret?)));
    std::iter::once((TLS, names::member_secret(record))).chain(given).collect()
}

/// Returns the name of the externally managed Secret, or `None` if the operator issues the certificate.
fn given(source: &CertificateSource, certificate: impl FnOnce() -> String) -> Option<String> {
    match source {
        CertificateSource::Operator => None,
        CertificateSource::Secret(name) => Some(name.clone()),
        CertificateSource::CertManager(_) => Some(certificate()),
    }
}

fn volumes(cluster: &ValidatedCluster, record: &str) -> Vec<Volume> {
    let data = Volume {
        name: DATA.to_owned(),
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: names::volume(record),
            read_only: None,
        }),
        ..Volume::default()
    };
    // The Secret of an additional CA may also hold its private key, which members must not get.
    let only_ca = || vec![KeyToPath { key: "ca.crt".to_owned(), path: "ca.crt".to_owned(), mode: None }];
    let secret = |(name, secret): (&str, String)| Volume {
        name: name.to_owned(),
        secret: Some(SecretVolumeSource {
            secret_name: Some(secret),
            // Readable only by the owner and the pod's group.
            default_mode: Some(0o440),
            items: (name == ADDITIONAL_CA).then(only_ca),
            ..SecretVolumeSource::default()
        }),
        ..Volume::default()
    };
    std::iter::once(data).chain(secrets(cluster, record).into_iter().map(secret)).collect()
}

fn mounts(cluster: &ValidatedCluster, record: &str) -> Vec<VolumeMount> {
    let data = VolumeMount { name: DATA.to_owned(), mount_path: DATA_PATH.to_owned(), ..VolumeMount::default() };
    let secret = |(name, _): (&str, String)| VolumeMount {
        name: name.to_owned(),
        mount_path: format!("/{name}"),
        read_only: Some(true),
        ..VolumeMount::default()
    };
    std::iter::once(data).chain(secrets(cluster, record).into_iter().map(secret)).collect()
}

/// The TLS flags. Externally managed Secrets use the key names of `kubernetes.io/tls`.
fn tls_arguments(cluster: &ValidatedCluster) -> Vec<String> {
    if !uses_tls(cluster) {
        return Vec::new();
    }
    let tls = &cluster.tls;
    let word = |mode: TlsMode| mode.as_str().to_lowercase();
    let mut arguments = Vec::new();
    let files = |source: &CertificateSource, own: &str, volume: &str| match source {
        CertificateSource::Operator => format!("/{TLS}/{own}"),
        CertificateSource::CertManager(_) | CertificateSource::Secret(_) => format!("/{volume}/tls"),
    };
    let client = files(&tls.client.source, "server", TLS_CLIENT);
    let peer = files(&tls.peer.source, "peer", TLS_PEER);
    for (prefix, listener, files, mode) in [
        ("", "client", client, tls.client.mode),
        ("peer-", "peer", peer, tls.peer.mode),
        ("admin-", "admin", format!("/{TLS}/server"), tls.admin()),
    ] {
        arguments.push(format!("--{listener}-tls-mode={}", word(mode)));
        if mode != TlsMode::Disabled {
            let dir = files.rsplit_once('/').map_or("", |(dir, _)| dir);
            arguments.push(format!("--{prefix}cert-file={files}.crt"));
            arguments.push(format!("--{prefix}key-file={files}.key"));
            arguments.push(format!("--{prefix}trusted-ca-file={dir}/ca.crt"));
        }
    }
    for (name, listener, volume) in [("client", &tls.client, CRL_CLIENT), ("peer", &tls.peer, CRL_PEER)] {
        if listener.revocation_list.is_some() && listener.mode != TlsMode::Disabled {
            arguments.push(format!("--{name}-crl-file=/{volume}/ca.crl"));
        }
    }
    if tls.client.additional_ca.is_some() && tls.client.mode != TlsMode::Disabled {
        arguments.push(format!("--additional-client-ca-file=/{ADDITIONAL_CA}/ca.crt"));
    }
    if tls.has_roles() {
        arguments.push(format!("--tls-cluster={}", cluster.identity.lineage));
    }
    arguments.push(format!("--listen-metrics-urls=http://0.0.0.0:{METRICS_PORT}"));
    arguments
}

fn container(cluster: &ValidatedCluster, facts: RecordFacts<'_>) -> Container {
    let port = |name: &str, number| ContainerPort {
        name: Some(name.to_owned()),
        container_port: number,
        protocol: Some("TCP".to_owned()),
        ..ContainerPort::default()
    };
    // The kubelet has no client certificate, so probes use the plaintext port.
    let probed = if uses_tls(cluster) { METRICS_PORT } else { CLIENT_PORT };
    let metrics = uses_tls(cluster).then(|| port("metrics", METRICS_PORT));
    let ports = [port("client", CLIENT_PORT), port("peer", PEER_PORT), port("admin", ADMIN_PORT)];
    Container {
        name: CONTAINER.to_owned(),
        image: Some(cluster.image.clone()),
        image_pull_policy: Some(
            cluster.image_pull_policy.as_ref().map_or_else(|| "IfNotPresent".to_owned(), as_written),
        ),
        command: Some(vec![PROGRAM.to_owned()]),
        args: Some(arguments(cluster, facts)),
        env: Some(environment(cluster)),
        ports: Some(ports.into_iter().chain(metrics).collect()),
        startup_probe: Some(probe(probed, "/livez", STARTUP_TRIES)),
        liveness_probe: Some(probe(probed, "/livez", 10)),
        readiness_probe: Some(probe(probed, READINESS_PATH, 2)),
        lifecycle: Some(Lifecycle {
            pre_stop: Some(LifecycleHandler {
                sleep: Some(SleepAction { seconds: LAME_DUCK_SECONDS }),
                ..LifecycleHandler::default()
            }),
            ..Lifecycle::default()
        }),
        resources: resources(cluster),
        security_context: Some(SecurityContext {
            allow_privilege_escalation: Some(false),
            read_only_root_filesystem: Some(true),
            capabilities: Some(Capabilities { drop: Some(vec!["ALL".to_owned()]), add: None }),
            ..SecurityContext::default()
        }),
        volume_mounts: Some(mounts(cluster, facts.name)),
        ..Container::default()
    }
}

fn probe(port: i32, path: &str, failure_threshold: i32) -> Probe {
    Probe {
        http_get: Some(HTTPGetAction {
            path: Some(path.to_owned()),
            port: IntOrString::Int(port),
            scheme: Some("HTTP".to_owned()),
            ..HTTPGetAction::default()
        }),
        period_seconds: Some(PROBE_SECONDS),
        timeout_seconds: Some(PROBE_SECONDS),
        success_threshold: Some(1),
        failure_threshold: Some(failure_threshold),
        ..Probe::default()
    }
}

fn resources(cluster: &ValidatedCluster) -> Option<ResourceRequirements> {
    let of = |amounts: &ResourceAmounts| {
        let given: BTreeMap<String, Quantity> = as_written(amounts);
        (!given.is_empty()).then_some(given)
    };
    let (requests, limits) = (of(&cluster.requests), of(&cluster.limits));
    (requests.is_some() || limits.is_some()).then(|| ResourceRequirements {
        requests,
        limits,
        ..ResourceRequirements::default()
    })
}

/// Returns the member's flags. The first member bootstraps a single-member cluster, and all others fetch the
/// configuration from their peers.
fn arguments(cluster: &ValidatedCluster, facts: RecordFacts<'_>) -> Vec<String> {
    let identity = &cluster.identity;
    let (peer_scheme, client_scheme) = (scheme(cluster.tls.peer.mode), scheme(cluster.tls.client.mode));
    let peer = format!("{peer_scheme}://{}:{PEER_PORT}", host(identity, facts.name));
    let client = format!("{client_scheme}://{}:{CLIENT_PORT}", host(identity, facts.name));
    let own = format!("{}={peer}", facts.name);
    let (state, first) = match facts.start {
        Some(StartAs::Seed) => ("new", own),
        Some(StartAs::Member) | None => {
            let others = facts.others.iter().filter(|other| *other != facts.name);
            let others = others.map(|other| format!("{other}={peer_scheme}://{}:{PEER_PORT}", host(identity, other)));
            ("existing", std::iter::once(own).chain(others).collect::<Vec<_>>().join(","))
        }
    };
    // As in etcd, 0.0.0.0 listens on all addresses, including IPv6.
    let mut arguments = vec![
        format!("--name={}", facts.name),
        // Use a subdirectory, because the root of a file system may contain entries such as lost+found.
        format!("--data-dir={DATA_PATH}/{}", names::DATA_DIRECTORY),
        format!("--listen-client-urls={client_scheme}://0.0.0.0:{CLIENT_PORT}"),
        format!("--listen-peer-urls={peer_scheme}://0.0.0.0:{PEER_PORT}"),
        format!("--listen-admin-urls=http://0.0.0.0:{ADMIN_PORT}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--advertise-client-urls={client}"),
        format!("--initial-cluster={first}"),
        format!("--initial-cluster-state={state}"),
        format!("--initial-cluster-token={}", identity.token()),
        format!("--heartbeat-interval={}", cluster.timing.heartbeat_ms),
        format!("--election-timeout={}", cluster.timing.election_ms),
    ];
    arguments.extend(flags::of_options(cluster));
    if facts.start == Some(StartAs::Seed) {
        arguments.push("--await-activation".to_owned());
    } else {
        // Also pass the peer Service's DNS name, which resolves to the current members. All the members listed by name
        // may have been replaced by the time this pod restarts.
        arguments.push(format!("--join-urls={peer_scheme}://{}:{PEER_PORT}", peers_host(identity)));
    }
    arguments.extend(tls_arguments(cluster));
    arguments
}
