//! Renders the pods that run `quorate-backup`. Pure.
//!
//! These pods are derived from a member's pod, so they pass the same admission policies and run on the same nodes.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    Affinity, Container, EmptyDirVolumeSource, EnvFromSource, EnvVar, EphemeralVolumeSource,
    PersistentVolumeClaimVolumeSource, PodAffinity, PodAffinityTerm, PodSpec, PodTemplateSpec, SecretEnvSource,
    SecretVolumeSource, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use quorate_api::backup::BackupSettings;
use quorate_api::repository::BackupRepository;
use quorate_plan::ValidatedCluster;
use quorate_plan::backup::{BackupSource, short_hash};

use super::command::{REPOSITORY, SCRATCH, repository_flags, secret_directory};
use super::resources::{self, PodCapacity};
use super::sources::BackupInputs;
use crate::kubernetes::render::network::selector;
use crate::kubernetes::render::objects::{RecordFacts, as_written, beside};
use crate::kubernetes::render::pod;

pub(in crate::kubernetes) const CONTAINER: &str = "backup";
/// The label on pods that mount a repository volume. Its value is a hash of the claim's name, and pods with the same
/// value are scheduled on the same node.
const LABEL_VOLUME: &str = "quorate.dev/backup-volume";
/// The prefix of the access label, whose key ends in a cluster's name. Backup and archiver pods have this label with
/// the value `true`, and a NetworkPolicy allows such pods to connect to that cluster's members.
const LABEL_ACCESS_PREFIX: &str = "backup.quorate.dev/";

/// The label by which a NetworkPolicy admits a pod to the members of a cluster.
pub(in crate::kubernetes) fn access_label(cluster: &str) -> (String, String) {
    (format!("{LABEL_ACCESS_PREFIX}{cluster}"), "true".to_owned())
}

/// The inputs of a pod that runs one command with access to a repository.
pub(in crate::kubernetes) struct RepositoryPod<'a> {
    pub cluster: &'a ValidatedCluster,
    pub repository: &'a BackupRepository,
    pub image: &'a str,
    pub args: Vec<String>,
    pub tls_secrets: Vec<String>,
    pub capacity: PodCapacity,
}

impl RepositoryPod<'_> {
    pub fn labels(&self) -> BTreeMap<String, String> {
        let repository = self.repository;
        let is_azure = repository.workload_identity.is_some() && repository.location().starts_with("az://");
        let all = [
            ("app.kubernetes.io/name", Some("quorate-backup".to_owned())),
            (LABEL_VOLUME, repository.claim_name.as_deref().map(short_hash)),
            ("azure.workload.identity/use", is_azure.then(|| "true".to_owned())),
        ];
        all.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
    }

    /// Renders the spec of a pod that runs `quorate-backup`.
    pub fn spec(&self) -> PodSpec {
        let result_file = "--result-file=/dev/termination-log".to_owned();
        self.spec_running(CONTAINER, "quorate-backup", repository_flags(self.repository).chain([result_file]).collect())
    }

    /// Renders a pod spec with one container called `name`, which runs `program` with this pod's arguments followed by
    /// `flags`.
    pub fn spec_running(&self, name: &str, program: &str, flags: Vec<String>) -> PodSpec {
        let facts =
            RecordFacts { name: "", start: None, template_hash: "", is_voter: false, others: &[], succeeds: None };
        let mut member = pod::pod_spec(self.cluster, facts);
        let (volumes, mounts) = self.volumes().unzip();
        let identity = self.repository.workload_identity.as_ref();
        PodSpec {
            containers: vec![Container {
                name: name.to_owned(),
                command: Some(vec![program.to_owned()]),
                args: Some(self.args.iter().cloned().chain(flags).collect()),
                ..self.container(member.containers.remove(0), mounts)
            }],
            volumes: Some(volumes),
            service_account_name: identity
                .map(|identity| identity.service_account_name.clone())
                .or(member.service_account_name),
            affinity: Some(Affinity {
                node_affinity: member.affinity.and_then(|affinity| affinity.node_affinity),
                pod_affinity: self.repository.claim_name.as_deref().map(same_node),
                pod_anti_affinity: None,
            }),
            topology_spread_constraints: None,
            restart_policy: Some("Never".to_owned()),
            ..member
        }
    }

    fn container(&self, member: Container, mounts: Vec<VolumeMount>) -> Container {
        let scratch = EnvVar { name: "TMPDIR".to_owned(), value: Some(SCRATCH.to_owned()), value_from: None };
        let inherited = member.env.into_iter().flatten().filter(|variable| variable.name != "TMPDIR");
        let credentials = self.repository.credentials_secret_ref.iter().map(|secret| EnvFromSource {
            secret_ref: Some(SecretEnvSource { name: secret.name.clone(), optional: None }),
            ..EnvFromSource::default()
        });
        Container {
            image: Some(self.image.to_owned()),
            image_pull_policy: member.image_pull_policy,
            env: Some(inherited.chain([scratch]).collect()),
            env_from: Some(credentials.collect()),
            resources: Some(as_written(&self.capacity.resources)),
            security_context: member.security_context,
            termination_message_policy: Some("FallbackToLogsOnError".to_owned()),
            volume_mounts: Some(mounts),
            ..Container::default()
        }
    }

    fn volumes(&self) -> impl Iterator<Item = (Volume, VolumeMount)> {
        let repository = self.repository;
        let ephemeral =
            self.capacity.scratch.clone().map(|claim| EphemeralVolumeSource { volume_claim_template: Some(claim) });
        let empty_dir = ephemeral.is_none().then(EmptyDirVolumeSource::default);
        let scratch = (Volume { empty_dir, ephemeral, ..Volume::default() }, scratch_mount());
        let claim = repository.claim_name.clone().map(|claim_name| {
            let source = PersistentVolumeClaimVolumeSource { claim_name, read_only: None };
            (Volume { persistent_volume_claim: Some(source), ..Volume::default() }, mount("repository", REPOSITORY))
        });
        let files = repository.ca_secret_ref.iter().chain(&repository.encryption_secret_ref).map(|secret| &secret.name);
        let secrets =
            files.chain(&self.tls_secrets).collect::<BTreeSet<_>>().into_iter().enumerate().map(|(index, name)| {
                let source = SecretVolumeSource {
                    secret_name: Some(name.clone()),
                    default_mode: Some(0o440),
                    ..SecretVolumeSource::default()
                };
                (
                    Volume { secret: Some(source), ..Volume::default() },
                    mount(&format!("secret-{index}"), &secret_directory(name)),
                )
            });
        let all = [scratch].into_iter().chain(claim).chain(secrets);
        all.map(|(volume, mount)| (Volume { name: mount.name.clone(), ..volume }, mount))
    }
}

fn mount(name: &str, path: &str) -> VolumeMount {
    VolumeMount { name: name.to_owned(), mount_path: path.to_owned(), ..VolumeMount::default() }
}

pub(in crate::kubernetes) fn scratch_mount() -> VolumeMount {
    mount("scratch", SCRATCH)
}

/// Returns an affinity that schedules all pods that use `claim` on the same node, because a ReadWriteOnce volume
/// attaches to only one node. The first such pod may run anywhere.
fn same_node(claim: &str) -> PodAffinity {
    let term = PodAffinityTerm {
        topology_key: "kubernetes.io/hostname".to_owned(),
        label_selector: Some(selector([(LABEL_VOLUME.to_owned(), short_hash(claim))].into())),
        ..PodAffinityTerm::default()
    };
    PodAffinity { required_during_scheduling_ignored_during_execution: Some(vec![term]), ..PodAffinity::default() }
}

/// The pod template of a Job or an archiver. It has none of the labels by which Services and disruption budgets select
/// members.
pub(super) fn template(
    settings: &BackupSettings,
    inputs: &BackupInputs,
    args: Vec<String>,
    capacity: PodCapacity,
) -> PodTemplateSpec {
    let cluster = &inputs.sources[0].cluster;
    let tls_secrets = inputs.sources.iter().filter_map(BackupSource::tls_secret).collect();
    let pod =
        RepositoryPod { cluster, repository: &settings.repository, image: &inputs.image, args, tls_secrets, capacity };
    render(settings, &pod, settings.cluster_names().map(|name| access_label(name)).collect())
}

/// Renders the template of a pod that reads the repository and has no access to the members.
pub(super) fn offline_template(
    settings: &BackupSettings,
    cluster: &ValidatedCluster,
    image: &str,
    args: Vec<String>,
) -> PodTemplateSpec {
    let capacity = resources::for_streaming(cluster, settings.resources.as_ref());
    let pod =
        RepositoryPod { cluster, repository: &settings.repository, image, args, tls_secrets: Vec::new(), capacity };
    render(settings, &pod, Vec::new())
}

fn render(settings: &BackupSettings, pod: &RepositoryPod<'_>, access: Vec<(String, String)>) -> PodTemplateSpec {
    let (inherited, wanted) = (&pod.cluster.pods.metadata, &settings.pod_metadata);
    let mut labels = beside(&inherited.labels, beside(&wanted.labels, pod.labels()));
    labels.extend(access);
    let annotations = beside(&inherited.annotations, wanted.annotations.clone());
    let metadata = ObjectMeta { labels: Some(labels), annotations: Some(annotations), ..ObjectMeta::default() };
    PodTemplateSpec { metadata: Some(metadata), spec: Some(pod.spec()) }
}
