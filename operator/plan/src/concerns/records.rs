//! Starts stopped members, and keeps the member records (StatefulSets) consistent with the Raft configuration.

use quorate_api::{DataOrigin, names};

use crate::model::member::{Deletion, MemberRecord, Pod, Running, StartAs, record_ref, volume_ref};
use crate::model::member_report::MemberReport;
use crate::model::report::{Blocked, Decision, Operation};
use crate::model::step::{Eviction, ObjectStep, RecordFor};
use crate::pass::{Next, Pass, act};
use crate::view::{ConfirmedLeader, DiskState};

/// Deletes the pod, so that its StatefulSet creates a new one. This bypasses the disruption budget, so no quorum may
/// depend on the member.
pub(crate) fn recreate_pod(record: &MemberRecord, pod: &Pod) -> Next {
    act(ObjectStep::RestartMember { record: record_ref(record), pod_uid: pod.uid.clone(), evict: Eviction::Delete })
}

/// Starts members that were stopped manually or by scaling to zero, or whose StatefulSet was recreated. Each such
/// member reads its identity from its own disk.
pub(crate) fn start_stopped(pass: &mut Pass<'_>) -> Next {
    let steps: Vec<_> = pass.records().into_iter().filter_map(|record| step_to_start(pass, record)).collect();
    steps.into_iter().find_map(|step| pass.attempt(step))
}

fn step_to_start(pass: &Pass<'_>, record: &MemberRecord) -> Option<ObjectStep> {
    let stays = record.deletion == Deletion::No && (record.retirement.is_none() || is_needed_to_wake(pass, record));
    if !stays || record.running != Running::Stopped {
        return None;
    }
    let is_sound = pass.view.disk(record) == DiskState::Sound;
    match record.start? {
        // A bootstrap member that still has permission to bootstrap has never served clients or acknowledged a write,
        // so it may bootstrap again.
        StartAs::Seed => is_sound.then(|| start_as(record, pass, StartAs::Seed)),
        StartAs::Member => match pass.view.unadopted_volume(record) {
            Some(volume) => Some(ObjectStep::AdoptVolume { record: record_ref(record), volume: volume_ref(volume) }),
            None => (is_sound && !pass.is_fenced(record)).then(|| start(record, pass)),
        },
    }
}

/// A member that is marked for removal votes until its removal is committed, so a cluster without a leader may need it
/// for a quorum.
pub(crate) fn is_needed_to_wake(pass: &Pass<'_>, record: &MemberRecord) -> bool {
    let votes_still =
        |report: &MemberReport| report.members.iter().any(|m| Some(m.id) == record.member_id && !m.is_learner);
    let votes = match pass.view.configuration() {
        Some(report) => votes_still(report),
        None => true,
    };
    record.member_id.is_some() && votes && pass.view.leader.is_none()
}

pub(crate) fn start(record: &MemberRecord, pass: &Pass<'_>) -> ObjectStep {
    start_as(record, pass, StartAs::Member)
}

fn start_as(record: &MemberRecord, pass: &Pass<'_>, start: StartAs) -> ObjectStep {
    ObjectStep::StartMember {
        record: record_ref(record),
        start,
        member_id: record.member_id,
        template_hash: pass.template_hash.clone(),
    }
}

/// Stores each member's ID on its member record (StatefulSet) once the member is in the committed configuration.
pub(crate) fn record_ids(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    for record in pass.records().into_iter().filter(|r| r.member_id.is_none()) {
        let mut named = leader.report.members.iter().filter(|m| m.name == record.name && !m.is_outgoing);
        match (named.next(), named.next()) {
            (Some(_), Some(_)) => {
                return Some(Decision::Blocked(Blocked::AmbiguousMember { name: record.name.clone() }));
            }
            (Some(member), None) => {
                let seed = record.start == Some(StartAs::Seed);
                pass.operate(if seed { Operation::Bootstrap } else { Operation::ScaleOut }, Some(&record.name));
                let step = ObjectStep::RecordMemberId { record: record_ref(record), member_id: member.id }.into();
                // The other rules would mistake a voter without a recorded ID for a new member, so they must wait.
                if !member.is_learner || !pass.is_put_off(&step) {
                    return act(step);
                }
            }
            (None, _) => {}
        }
    }
    None
}

/// Recreates the missing member record (StatefulSet) of a member that the operator added. Any other member is only
/// reported.
pub(crate) fn restore_records(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    for member in leader.report.members.iter().filter(|m| !m.is_outgoing) {
        if pass.has_record(member) {
            continue;
        }
        let ours = names::is_member_of(&pass.cluster.identity.name, &member.name);
        if ours && !pass.view.records.contains_key(member.name.as_str()) {
            let decision = pass.attempt(ObjectStep::CreateMember {
                name: member.name.clone(),
                template_hash: pass.template_hash.clone(),
                purpose: RecordFor::Returning(member.id),
            });
            if decision.is_some() {
                return decision;
            }
        } else {
            pass.report.foreign.push(member.id);
        }
    }
    None
}

/// While there is no leader, recreates the member record (StatefulSet) for each volume that has none, because a quorum
/// may need that member. This is safe: such a member cannot bootstrap a cluster, and it votes with the log on its
/// volume.
pub(crate) fn remember(pass: &mut Pass<'_>) -> Next {
    if pass.view.observed.objects.bootstrapped.is_none() && pass.cluster.identity.origin != DataOrigin::Volumes {
        return None;
    }
    let config_report = pass.view.configuration();
    let is_theirs =
        |name: &str| names::is_member_of(&pass.cluster.identity.name, name) && !pass.view.records.contains_key(name);
    let left = pass.view.observed.volumes.iter().filter(|v| v.deletion == Deletion::No && is_theirs(&v.record));
    // If a member is missing from the newest reported Raft configuration, it has been removed, so do not recreate its
    // record.
    let purpose = |name: &str| match config_report {
        Some(report) => report.members.iter().find(|m| m.name == name).map(|m| RecordFor::Returning(m.id)),
        None => Some(RecordFor::Remembered),
    };
    let (name, purpose) =
        left.filter_map(|v| Some((v.record.clone(), purpose(&v.record)?))).min_by_key(|(name, _)| name.clone())?;
    act(ObjectStep::CreateMember { name, template_hash: pass.template_hash.clone(), purpose })
}
