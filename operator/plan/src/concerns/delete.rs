//! Deletes a cluster. Deletion completes even without a quorum, while paused, with an invalid spec, or with an
//! unreachable node.

use std::collections::BTreeMap;

use quorate_api::ReclaimPolicy;

use super::settings::{refuse_transactions, refuses_transactions};
use crate::model::intent::DeletionPolicy;
use crate::model::inventory::ObjectOwner;
use crate::model::member::{Deletion, MemberRecord, Running, Termination, record_ref, volume_ref};
use crate::model::member_report::TransactionsReport;
use crate::model::observation::{Observation, Presence};
use crate::model::report::{Decision, Operation, Plan, PlannedStep, Report, Waiting};
use crate::model::step::recovery::RecoveryStep;
use crate::model::step::{ObjectStep, Step, StepName};
use crate::view::ClusterView;

/// How long deletion waits for processes to exit. Longer than a pod's grace period.
pub const STOP_WAIT_MS: u64 = 60_000;

/// How long a stopping cluster waits for cross-cluster transactions. Transactions that are still open after that time
/// remain in doubt in the other clusters.
pub(crate) const TRANSACTIONS_WAIT_MS: u64 = 600_000;

impl DeletionPolicy {
    /// Whether the deletion uses `--cascade=orphan`. Checking for the `orphan` finalizer is not enough, because the
    /// garbage collector removes that finalizer as soon as it has removed the owner references.
    pub fn orphans(&self, observed: &Observation) -> bool {
        let group = self.identity.group();
        let mut records = observed.inventory.iter().flat_map(|inventory| &inventory.records);
        let mut shared = observed.inventory.iter().flat_map(|inventory| &inventory.shared);
        self.is_orphaning
            || shared.any(|found| found.is_service && found.group == group && found.owner == ObjectOwner::Absent)
            || records.any(|found| found.group == group && found.owner == ObjectOwner::Absent)
    }
}

pub(crate) fn plan_deletion(policy: &DeletionPolicy, observed: &Observation, now_ms: u64) -> Plan {
    let records: BTreeMap<&str, &MemberRecord> = observed.records.iter().map(|r| (r.name.as_str(), r)).collect();
    let next = decide(policy, observed, &records, now_ms);
    let mut upcoming = if policy.orphans(observed) { Vec::new() } else { remaining(policy, observed, &records) };
    if let (Decision::Wait(waiting @ Waiting::TransactionsOpen { .. }), Some(first)) = (&next, upcoming.first_mut()) {
        first.waits = Some(waiting.clone());
    }
    let report = Report { operation: Some(Operation::Delete), ..Report::default() };
    Plan { next, upcoming, report }
}

/// Removes the finalizers immediately when the namespace is being deleted, because the operator may soon lose its
/// permissions there. An orderly shutdown would preserve nothing, since the volumes are deleted too.
pub(crate) fn plan_finalizer_removal(observed: &Observation) -> Plan {
    let next = match observed.records.iter().min_by_key(|r| r.name.as_str()) {
        Some(record) => Decision::act(ObjectStep::DeleteRecord { record: record_ref(record) }),
        None if observed.objects.finalizer == Presence::Present => Decision::act(ObjectStep::RemoveFinalizer),
        None => Decision::Steady,
    };
    Plan { next, upcoming: Vec::new(), report: Report { operation: Some(Operation::Delete), ..Report::default() } }
}

fn decide(
    policy: &DeletionPolicy,
    observed: &Observation,
    records: &BTreeMap<&str, &MemberRecord>,
    now_ms: u64,
) -> Decision {
    if observed.objects.finalizer == Presence::Absent {
        return Decision::Steady;
    }
    if let Some(what) = observed.unread.first() {
        return Decision::Wait(Waiting::ObservationIncomplete { what: what.clone() });
    }
    if policy.orphans(observed) {
        let mut found = observed.inventory.iter().flat_map(|inventory| &inventory.records);
        return match found.find(|found| found.has_finalizer && found.group.lineage == policy.identity.lineage) {
            Some(found) => Decision::act(RecoveryStep::ReleaseRecord(found.record.clone())),
            None => Decision::act(ObjectStep::RemoveFinalizer),
        };
    }
    if let Some(decision) = unfinished_transactions(policy, observed, now_ms) {
        return decision;
    }
    if let Some(step) = records.values().find_map(|r| stop(r)) {
        return Decision::act(step);
    }
    let may_wait = now_ms.saturating_sub(policy.since_ms) < STOP_WAIT_MS;
    if let Some(record) = records.values().find(|r| r.pod.is_some()).filter(|_| may_wait) {
        return Decision::Wait(Waiting::PodStopping { member: record.name.clone() });
    }
    // Skip the volume of a pod that is stuck terminating. The volume cannot be deleted until the pod is gone, and the
    // cluster's deletion does not wait for that pod.
    let is_deletable = |volume: &&crate::model::member::Volume| {
        policy.volumes == ReclaimPolicy::Delete && volume.deletion == Deletion::No
    };
    if let Some(volume) = observed.volumes.iter().filter(is_deletable).min_by_key(|v| v.name.as_str()) {
        return Decision::act(ObjectStep::DeleteVolume { volume: volume_ref(volume) });
    }
    if let Some(record) = records.values().next() {
        return Decision::act(ObjectStep::DeleteRecord { record: record_ref(record) });
    }
    Decision::act(ObjectStep::RemoveFinalizer)
}

/// Waits for open cross-cluster transactions. New transactions are disabled first, because they could delay the
/// deletion indefinitely. Does not wait if there is no leader, because no transaction can finish then.
fn unfinished_transactions(policy: &DeletionPolicy, observed: &Observation, now_ms: u64) -> Option<Decision> {
    let leader = ClusterView::new(observed).leader?;
    let left_ms = (policy.since_ms + TRANSACTIONS_WAIT_MS).checked_sub(now_ms).filter(|left| *left > 0)?;
    let is_put_off = |step: &Step| observed.deferred.iter().any(|tried| tried.step == *step);
    if let Some(step) = refuse_transactions(leader).filter(|step| !is_put_off(step)) {
        return Some(Decision::Act(step));
    }
    let TransactionsReport { in_doubt, in_doubt_since_ms, open, open_since_ms, .. } =
        leader.report.transactions.as_ref()?;
    // If the members cannot reject new transactions, wait only for transactions that began before the deletion.
    let counts =
        |since: &Option<u64>| since.is_some_and(|since| refuses_transactions(leader) || since <= policy.since_ms);
    let waits = counts(in_doubt_since_ms) || counts(open_since_ms);
    let waiting = Waiting::TransactionsOpen { in_doubt: *in_doubt, open: *open, left_ms };
    waits.then_some(Decision::Wait(waiting))
}

fn stop(record: &MemberRecord) -> Option<ObjectStep> {
    if record.deletion == Deletion::No {
        return (record.running == Running::Started).then(|| ObjectStep::StopMember { record: record_ref(record) });
    }
    let pod = record.pod.as_ref().filter(|p| p.termination == Termination::No)?;
    Some(ObjectStep::DeletePod { record: record_ref(record), pod_uid: pod.uid.clone() })
}

fn remaining(
    policy: &DeletionPolicy,
    observed: &Observation,
    records: &BTreeMap<&str, &MemberRecord>,
) -> Vec<PlannedStep> {
    let line = |step, member: Option<&str>| PlannedStep { step, member: member.map(str::to_owned), waits: None };
    let stops = records.values().filter_map(|r| stop(r)).map(Step::from).map(|s| line(s.name(), s.member()));
    let volumes =
        observed.volumes.iter().filter(|v| policy.volumes == ReclaimPolicy::Delete && v.deletion == Deletion::No);
    let volumes = volumes.map(|v| line(StepName::DeleteVolume, Some(&v.record)));
    let drops = records.keys().map(|name| line(StepName::DeleteRecord, Some(name)));
    let all = stops.chain(volumes).chain(drops).chain([line(StepName::RemoveFinalizer, None)]);
    all.take(crate::model::report::UPCOMING_MAX).collect()
}
