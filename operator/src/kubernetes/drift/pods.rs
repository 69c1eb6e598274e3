//! Finds the differences between a pod and the spec that matter. Injected containers, volumes and variables do not. No
//! I/O.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, PodSpec, VolumeMount};
use quorate_api::{ResourceAmounts, names};
use quorate_plan::ValidatedCluster;
use quorate_plan::host::ComputeAmounts;

use crate::kubernetes::observe::resize::ContainerSize;
use crate::kubernetes::render::objects::RecordFacts;
use crate::kubernetes::render::pod::{DATA_PATH, PROGRAM, member_in, pod_spec};

/// These flags differ between a seed and a joining member, or name the members that existed when the template was
/// rendered. They have no effect once the member has data.
const BOOTSTRAP_FLAGS: [&str; 4] =
    ["--initial-cluster", "--initial-cluster-state", "--join-urls", "--await-activation"];

/// Returns the mount that holds the member's data directory.
fn data_mount(pod: &Pod) -> Option<&VolumeMount> {
    let directory = format!("{DATA_PATH}/{}/", names::DATA_DIRECTORY);
    let mounts = member_in(pod.spec.as_ref()?)?.volume_mounts.iter().flatten();
    let covering = mounts.filter(|mount| directory.starts_with(&format!("{}/", mount.mount_path)));
    covering.max_by_key(|mount| mount.mount_path.len())
}

/// Explains why the member would not find the data of the pod `old` in the pod `new`.
pub(crate) fn storage_change(old: &Pod, new: &Pod, member: &str) -> Option<String> {
    let place = |pod| data_mount(pod).map(|mount| (&mount.mount_path, &mount.sub_path, &mount.sub_path_expr));
    let moved = (place(old) != place(new)).then(|| "it mounts another directory of the volume".to_owned());
    storage_defect(new, member).or(moved.filter(|_| storage_defect(old, member).is_none()))
}

/// Explains why the member could not keep its data in this pod.
pub(super) fn storage_defect(pod: &Pod, member: &str) -> Option<String> {
    let (spec, claim) = (pod.spec.as_ref()?, names::volume(member));
    let mount = data_mount(pod).filter(|mount| mount.read_only != Some(true));
    let volume = mount.and_then(|mount| spec.volumes.iter().flatten().find(|volume| volume.name == mount.name));
    let source = volume.and_then(|volume| volume.persistent_volume_claim.as_ref());
    let is_kept = source.is_some_and(|source| source.claim_name == claim && source.read_only != Some(true));
    (!is_kept).then(|| format!("it does not mount the claim {claim} for writing at {DATA_PATH}"))
}

/// Returns the tag, unless the image is named only by a digest. A mirror or an added digest is no difference.
fn tag(image: &str) -> Option<&str> {
    Some(image.split('@').next()?.rsplit('/').next()?.split_once(':')?.1)
}

/// Returns the name of a flag without its value.
fn flag_name(argument: &str) -> &str {
    argument.split_once('=').map_or(argument, |(name, _)| name)
}

/// Returns the arguments of the member's program without the bootstrap flags, or `None` if the pod does not run it.
///
/// A webhook may wrap the program in another one or in a shell, so the command line is split into words, and all words
/// before the program are skipped.
fn member_arguments(spec: &PodSpec) -> Option<BTreeSet<&str>> {
    let container = member_in(spec)?;
    let line = container.command.iter().chain(&container.args).flatten();
    let mut words = line.flat_map(|part| part.split_whitespace()).map(|word| word.trim_matches(['"', '\'']));
    words.find(|word| word.rsplit('/').next() == Some(PROGRAM))?;
    let is_shell_syntax = |word: &str| ["$0", "$@", "--"].contains(&word);
    Some(words.filter(|word| !is_shell_syntax(word) && !BOOTSTRAP_FLAGS.contains(&flag_name(word))).collect())
}

/// Describes how the member's command line in `pod` differs from that in `template`. It names flags without their
/// values, which may be secret.
pub(crate) fn command_change(template: &PodSpec, pod: &Pod) -> Option<String> {
    let wanted = member_arguments(template)?;
    let Some(actual) = member_arguments(pod.spec.as_ref()?) else {
        return Some(format!("it does not run {PROGRAM}"));
    };
    let shown = |word| if str::starts_with(word, '-') { flag_name(word) } else { "a value" };
    let edited: BTreeSet<&str> = wanted.symmetric_difference(&actual).copied().map(shown).collect();
    (!edited.is_empty()).then(|| format!("its arguments differ from the spec in {}", Vec::from_iter(edited).join(", ")))
}

/// Describes how a pod that was made from the current spec differs from it.
pub(super) fn deviations(cluster: &ValidatedCluster, pod: &Pod, member: &str) -> Vec<String> {
    let Some(container) = pod.spec.as_ref().and_then(member_in) else { return Vec::new() };
    let (image, limits) = (container.image.as_deref().unwrap_or_default(), ContainerSize::desired(pod).limits);
    let amounts = |limits: &ResourceAmounts| ComputeAmounts::requested(limits, limits);
    let (has, wanted) = (amounts(&limits), amounts(&cluster.limits));
    let lowered = |name: &str, text: &Option<String>, has: u64, wanted: u64| {
        let text = text.as_ref().filter(|_| wanted == 0 || has < wanted)?;
        Some(format!("it has a {name} limit of {text}, which spec.resources does not ask for"))
    };
    let is_other_image = tag(image).zip(tag(&cluster.image)).is_some_and(|(has, wanted)| has != wanted);
    let facts =
        RecordFacts { name: member, start: None, template_hash: "", is_voter: true, others: &[], succeeds: None };
    let found = [
        command_change(&pod_spec(cluster, facts), pod),
        is_other_image.then(|| format!("it runs the image {image}")),
        lowered("memory", &limits.memory, has.memory_bytes, wanted.memory_bytes),
        lowered("CPU", &limits.cpu, has.cpu_millis, wanted.cpu_millis),
        container.readiness_probe.is_none().then(|| "it has no readiness probe".to_owned()),
    ];
    found.into_iter().flatten().collect()
}
