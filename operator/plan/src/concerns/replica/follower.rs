//! Keeps one follower pod running for a cluster that has a replication source. The follower pod copies the source's
//! data into this cluster. It has no state of its own, so running two follower pods at once is harmless.

use quorate_api::{TlsMode, names};
use serde_json::json;

use super::is_primary;
use super::requests::DataRequest;
use crate::model::intent::ValidatedCluster;
use crate::model::member::Termination;
use crate::model::observation::Observation;
use crate::model::replica::{
    AdminEndpoints, FollowerError, FollowerPod, FollowerTemplate, ReplicaReport, SourceIntent, SourceReport,
};
use crate::model::step::ObjectStep;
use crate::pass::{Next, Pass, act};
use crate::view::ConfirmedLeader;

/// A pod whose repository credentials are rejected is replaced when it reaches this age, because a pod reads its
/// credentials only at startup.
const RELOAD_AFTER_MS: u64 = 300_000;

/// Deletes the follower pods of a cluster that has no replication source or no members. This needs no leader.
pub(crate) fn stop_follower(pass: &mut Pass<'_>) -> Next {
    if source(pass.cluster).is_some() && pass.cluster.replicas > 0 {
        return None;
    }
    act(deletion(live_pods(pass.view.observed).next()?))
}

pub(crate) fn keep_follower(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    let (observed, source) = (pass.view.observed, source(pass.cluster)?);
    leader.report.replica.as_ref()?;
    if is_primary(leader.report) && !source.can_switch_over() {
        return act(deletion(live_pods(observed).next()?));
    }
    let local_source = match source {
        // Keep the existing pod while the source cluster's endpoints are unknown, for example just after the operator
        // has restarted.
        SourceIntent::Local(_) => Some(observed.followers.local_source.clone()?),
        SourceIntent::Quorate(_) | SourceIntent::Etcd(_) | SourceIntent::Repository { .. } => None,
    };
    let wanted = template(pass, leader, local_source)?;
    let kept = live_pods(observed).find(|pod| is_usable(pod, &wanted, source, pass.now_ms));
    let surplus = live_pods(observed).find(|pod| kept.is_none_or(|kept| kept.uid != pod.uid));
    match (surplus, kept) {
        (Some(pod), _) => act(deletion(pod)),
        (None, None) => act(ObjectStep::CreateFollower(wanted)),
        (None, Some(_)) => None,
    }
}

fn source(cluster: &ValidatedCluster) -> Option<&SourceIntent> {
    cluster.replica.as_ref()?.source.as_ref()
}

fn live_pods(observed: &Observation) -> impl Iterator<Item = &FollowerPod> {
    observed.followers.pods.iter().filter(|pod| pod.termination == Termination::No)
}

fn deletion(pod: &FollowerPod) -> ObjectStep {
    ObjectStep::DeleteFollower { name: pod.name.clone(), uid: pod.uid.clone() }
}

fn short_hash(text: &str) -> String {
    format!("{:08x}", names::seed(text) & 0xffff_ffff)
}

/// Hashes the follower pod's connection settings. The cluster's role is not hashed, so a switchover does not wait for a
/// new pod.
fn settings_hash(cluster: &ValidatedCluster, observed: &Observation) -> String {
    let replica = cluster.replica.as_ref();
    let settings = replica.map(|replica| (&replica.source, replica.delay_ms, &replica.resources));
    let inherited = (&cluster.identity.uid, cluster.template_hash(), &observed.objects.operator_image);
    // An unset volume adds nothing to the hash, so that it restarts no follower.
    let scratch = replica.and_then(|replica| replica.scratch_volume.as_ref()).map(|volume| json!(volume).to_string());
    short_hash(&format!("{}{}", json!([settings, inherited]), scratch.unwrap_or_default()))
}

fn has_settings(pod: &FollowerPod, settings_hash: &str) -> bool {
    pod.hash.split('-').next() == settings_hash.split('-').next()
}

fn template(
    pass: &Pass<'_>,
    leader: ConfirmedLeader<'_>,
    local_source: Option<AdminEndpoints>,
) -> Option<FollowerTemplate> {
    let (cluster, observed) = (pass.cluster, pass.view.observed);
    let members: Vec<String> = pass.voter_records(leader).iter().map(|record| record.name.clone()).collect();
    members.first()?;
    let own = AdminEndpoints { members, uses_tls: cluster.tls.admin() != TlsMode::Disabled };
    let is_requested = |state: &&ReplicaReport| state.is_seeded && DataRequest::Reseed.is_made(cluster, leader.report);
    let discard_revision = leader.report.replica.as_ref().filter(is_requested).map(|state| state.revision);
    let endpoints_hash = short_hash(&json!([own, local_source, discard_revision]).to_string());
    let hash = format!("{}-{endpoints_hash}", settings_hash(cluster, observed));
    // The name is deterministic, so concurrent operators create the same pod. A pod that is stuck terminating on a dead
    // node keeps its name, so its successor takes the next free name.
    let name = (0..=observed.followers.pods.len())
        .map(|attempt| format!("{}-follower-{}", cluster.identity.name, short_hash(&format!("{hash}/{attempt}"))))
        .find(|name| observed.followers.pods.iter().all(|pod| pod.name != *name))?;
    // Prefer the operator's image, because the members' image may be too old to support the follower's flags.
    let image = Some(&observed.objects.operator_image).filter(|image| !image.is_empty()).unwrap_or(&cluster.image);
    Some(FollowerTemplate { name, hash, image: image.clone(), own, local_source, discard_revision })
}

fn is_usable(pod: &FollowerPod, wanted: &FollowerTemplate, source: &SourceIntent, now_ms: u64) -> bool {
    let report = pod.report.as_ref().ok();
    // Keep a follower pod that is making the initial copy, even if its list of members is outdated because the new
    // cluster has grown. A new pod would restart the copy.
    let is_copying = has_settings(pod, &wanted.hash) && report.is_some_and(|report| report.phase == "Seeding");
    let needs_reload = matches!(source, SourceIntent::Repository { .. })
        && now_ms.saturating_sub(pod.created_ms) >= RELOAD_AFTER_MS
        && report.and_then(|report| report.error.as_ref()).is_some_and(|error| error.reason == "AccessDenied");
    (pod.hash == wanted.hash || is_copying) && !pod.is_lost && !needs_reload
}

/// Returns the follower pod that matches the current spec. Other follower pods are ignored, because a report about an
/// earlier source must not authorize a role change.
pub(crate) fn current_follower<'a>(cluster: &ValidatedCluster, observed: &'a Observation) -> Option<&'a FollowerPod> {
    let settings = settings_hash(cluster, observed);
    live_pods(observed).find(|pod| has_settings(pod, &settings))
}

pub(crate) fn source_report<'a>(cluster: &ValidatedCluster, observed: &'a Observation) -> Option<&'a SourceReport> {
    current_follower(cluster, observed)?.report.as_ref().ok()?.source.as_ref()
}

/// Returns why the follower pod does not work. Returns `None` if it works, or if the spec names no source.
pub(crate) fn follower_error(cluster: &ValidatedCluster, observed: &Observation) -> Option<FollowerError> {
    let message = match (current_follower(cluster, observed), source(cluster)?) {
        (Some(FollowerPod { report: Ok(report), .. }), _) => return report.error.clone(),
        (Some(FollowerPod { report: Err(why), name, .. }), _) => format!("pod {name} does not answer: {why}"),
        (None, SourceIntent::Local(name)) if observed.followers.local_source.is_none() => {
            format!("spec.replica.source.clusterName is {name:?}, but no such ConsistentCluster runs in this namespace")
        }
        (None, _) => "the follower pod does not exist yet".to_owned(),
    };
    Some(FollowerError { reason: "NotRunning".to_owned(), message })
}
