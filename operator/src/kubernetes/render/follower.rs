//! Renders the pod that runs `quoratectl replica follow`. Pure.
//!
//! Like an archiver pod, the follower pod is derived from a member's pod. The follower connects to the admin port, so
//! changes to the cluster's users cannot lock it out.

use k8s_openapi::api::core::v1::{
    EnvVar, KeyToPath, Pod, PodSpec, ProjectedVolumeSource, SecretProjection, Volume, VolumeMount, VolumeProjection,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use quorate_api::replica::RemoteCluster;
use quorate_api::repository::BackupRepository;
use quorate_api::{SecretRef, names};
use quorate_plan::ValidatedCluster;
use quorate_plan::replica::{AdminEndpoints, FollowerTemplate, ReplicaIntent, SourceIntent};

use super::objects::{ADMIN_PORT, beside, host, owned_meta};
use crate::kubernetes::backups::command::{STATUS_PORT, flags, repository_flags, secret_directory};
use crate::kubernetes::backups::resources;
use crate::kubernetes::backups::workload::{RepositoryPod, access_label};

pub(crate) const CONTAINER: &str = "follower";
/// The directory in which all Secrets of a remote source are mounted.
const SOURCE_SECRETS: &str = "/source";

/// Renders the follower pod, or returns `None` if the spec names no source.
pub fn render(cluster: &ValidatedCluster, template: &FollowerTemplate) -> Option<Pod> {
    let replica = cluster.replica.as_ref()?;
    let source = replica.source.as_ref()?;
    let identity = &cluster.identity;
    let mut clusters = vec![("", &identity.name, &template.own)];
    if let SourceIntent::Local(name) = source {
        clusters.push(("source-", name, template.local_source.as_ref()?));
    }
    let connections =
        clusters.iter().flat_map(|(prefix, name, endpoints)| admin_flags(cluster, prefix, name, endpoints));
    let with_tls = clusters.iter().filter(|(_, _, endpoints)| endpoints.uses_tls);
    let no_repository = BackupRepository::default();
    let pod = RepositoryPod {
        cluster,
        repository: if let SourceIntent::Repository { repository, .. } = source { repository } else { &no_repository },
        image: &template.image,
        args: command(replica, template).chain(connections).collect(),
        tls_secrets: with_tls.map(|(_, name, _)| names::admin_secret(name)).collect(),
        capacity: match source {
            // A follower whose source is etcd needs scratch space, because it downloads a snapshot.
            SourceIntent::Etcd(_) => {
                resources::for_data(&[cluster], replica.resources.as_ref(), replica.scratch_volume.as_deref())
            }
            _ => resources::for_streaming(cluster, replica.resources.as_ref()),
        },
    };
    let mut spec = pod.spec_running(CONTAINER, "quoratectl", source_flags(source));
    if let SourceIntent::Quorate(remote) | SourceIntent::Etcd(remote) = source {
        mount_secrets(&mut spec, remote);
    }
    // Set the variable instead of --discard-revision, as in the pods that already exist.
    if let (SourceIntent::Etcd(_), Some(revision)) = (source, template.discard_revision) {
        let variable =
            EnvVar { name: "QUORATE_DISCARD_REVISION".to_owned(), value: Some(revision.to_string()), value_from: None };
        spec.containers[0].env.get_or_insert_default().push(variable);
    }
    // Omit the cluster UID label, so that no Service or disruption budget selects the pod.
    let own_labels = [
        ("app.kubernetes.io/name", "quorate-follower"),
        (names::LABEL_MANAGED_BY, names::MANAGED_BY),
        (names::LABEL_CLUSTER, identity.name.as_str()),
        (names::LABEL_FOLLOWER, "true"),
    ];
    let mut labels = pod.labels();
    labels.extend(own_labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    labels.extend(clusters.iter().map(|(_, name, _)| access_label(name)));
    let annotations = [
        (names::ANNOTATION_TEMPLATE_HASH.to_owned(), template.hash.clone()),
        // Without this annotation, the scratch volume would prevent the cluster autoscaler from removing the node.
        ("cluster-autoscaler.kubernetes.io/safe-to-evict".to_owned(), "true".to_owned()),
    ];
    let inherited = &cluster.pods.metadata;
    let metadata = ObjectMeta {
        labels: Some(beside(&inherited.labels, labels)),
        annotations: Some(beside(&inherited.annotations, annotations.into())),
        ..owned_meta(identity, template.name.clone())
    };
    Some(Pod { metadata, spec: Some(PodSpec { restart_policy: Some("Always".to_owned()), ..spec }), status: None })
}

/// Returns the follower's command line. `--standby` prevents the follower from turning a primary into a replica,
/// because only the planner may make that change.
fn command(replica: &ReplicaIntent, template: &FollowerTemplate) -> impl Iterator<Item = String> {
    let is_etcd = matches!(replica.source, Some(SourceIntent::Etcd(_)));
    // `--reseed` lets the follower copy the whole source again after a gap in the source's log. This loses nothing,
    // except on a delayed replica, which keeps older data on purpose. For an etcd source, the flag is set only if
    // discarding the data was requested.
    let may_reseed = if is_etcd { template.discard_revision.is_some() } else { replica.delay_ms == 0 };
    let words = ["replica", "follow", "--standby"].into_iter().chain(may_reseed.then_some("--reseed"));
    words.map(str::to_owned).chain(flags([
        ("listen-status", Some(format!("0.0.0.0:{STATUS_PORT}"))),
        ("delay", (replica.delay_ms > 0).then(|| format!("{}ms", replica.delay_ms))),
        ("discard-revision", template.discard_revision.filter(|_| !is_etcd).map(|revision| revision.to_string())),
    ]))
}

/// The flags that connect to the admin ports of the cluster `name`. Each flag's name begins with `prefix`.
fn admin_flags(cluster: &ValidatedCluster, prefix: &str, name: &str, endpoints: &AdminEndpoints) -> Vec<String> {
    let scheme = if endpoints.uses_tls { "https" } else { "http" };
    let url = |member: &String| format!("{scheme}://{}:{ADMIN_PORT}", host(&cluster.identity, member));
    let urls: Vec<String> = endpoints.members.iter().map(url).collect();
    let secret =
        endpoints.uses_tls.then(|| format!("--{prefix}secret-dir={}", secret_directory(&names::admin_secret(name))));
    std::iter::once(format!("--{prefix}endpoints={}", urls.join(","))).chain(secret).collect()
}

fn source_flags(source: &SourceIntent) -> Vec<String> {
    match source {
        SourceIntent::Local(_) => Vec::new(),
        SourceIntent::Quorate(remote) | SourceIntent::Etcd(remote) => {
            let has_secrets = remote.tls_secret_ref.is_some() || remote.credentials_secret_ref.is_some();
            flags([
                ("source-kind", matches!(source, SourceIntent::Etcd(_)).then(|| "etcd".to_owned())),
                ("source-endpoints", Some(remote.endpoints.join(","))),
                ("source-secret-dir", has_secrets.then(|| SOURCE_SECRETS.to_owned())),
                ("source-tls-server-name", remote.tls_server_name.clone()),
            ])
            .collect()
        }
        SourceIntent::Repository { repository, path, history } => {
            flags([("prefix", Some(path.clone())), ("history", history.clone())])
                .chain(repository_flags(repository))
                .collect()
        }
    }
}

/// Mounts the source's credentials. The kubelet updates the files when a Secret changes, and the follower reads them
/// for each new connection.
fn mount_secrets(spec: &mut PodSpec, remote: &RemoteCluster) {
    let projection = |secret: &Option<SecretRef>, items| {
        let secret = SecretProjection { name: secret.as_ref()?.name.clone(), items, optional: None };
        Some(VolumeProjection { secret: Some(secret), ..VolumeProjection::default() })
    };
    let login = ["username", "password"].map(|key| KeyToPath { key: key.to_owned(), path: key.to_owned(), mode: None });
    let sources =
        [projection(&remote.tls_secret_ref, None), projection(&remote.credentials_secret_ref, Some(login.into()))];
    let sources: Vec<VolumeProjection> = sources.into_iter().flatten().collect();
    if sources.is_empty() {
        return;
    }
    let name = "source".to_owned();
    let projected = Some(ProjectedVolumeSource { default_mode: Some(0o440), sources: Some(sources) });
    spec.volumes.get_or_insert_default().push(Volume { name: name.clone(), projected, ..Volume::default() });
    let mount = VolumeMount { name, mount_path: SOURCE_SECRETS.to_owned(), ..VolumeMount::default() };
    spec.containers[0].volume_mounts.get_or_insert_default().push(mount);
}
