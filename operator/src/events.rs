//! Derives Events from the step that a pass executed and from changes in the status.
//!
//! This module does no I/O. On Kubernetes the results are published as Events, and local mode prints them.

mod replica;

use std::collections::BTreeMap;

use quorate_api::{
    Condition, ConditionStatus, ConsistentClusterStatus, DataOrigin, EventReason, LeaderStatus, printable,
};
use quorate_plan::recovery::RecoveryStep;
use quorate_plan::{
    Blocked, Decision, HeldEdit, MemberStep, ObjectStep, Operation, Report, RetireReason, Step, Waiting,
};

use crate::reconcile::{Acted, PassResult};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventDraft {
    pub severity: Severity,
    pub reason: EventReason,
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    Normal,
    Warning,
}

impl EventDraft {
    pub fn new(reason: EventReason, text: impl Into<String>) -> EventDraft {
        let severity = if reason.tags() == ["Warning"] { Severity::Warning } else { Severity::Normal };
        EventDraft { severity, reason, text: printable(&text.into()) }
    }
}

/// Maximum number of published Events that are remembered until the status is written.
const AHEAD_MAX: usize = 32;

/// Tracks the Events that were published about a cluster, to avoid duplicates. The stored status is not enough for this purpose: it
/// omits the leader and the operation during an election, and a status write can fail.
#[derive(Debug, Default)]
pub struct Published {
    /// The Events published since the status was last written, newest first.
    ahead: Vec<EventDraft>,
    emitted: LastPublished,
    found: LastPublished,
}

#[derive(Debug, Default, Clone)]
struct LastPublished {
    /// The last known leader.
    leader: Option<LeaderStatus>,
    /// Whether a rolling update is in progress. `None` until the first pass, which initializes it from the status.
    upgrading: Option<bool>,
}

impl Published {
    /// Returns the Events of one pass, oldest first. They describe the step that the pass executed and the differences from the stored
    /// status.
    pub fn events_of(&mut self, status: Option<&ConsistentClusterStatus>, pass: &PassResult) -> Vec<EventDraft> {
        let mut before = status.cloned().unwrap_or_default();
        before.leader = self.emitted.leader.take().or(before.leader);
        let upgrading = self.emitted.upgrading.unwrap_or_else(|| upgrades(&before));
        self.emitted = LastPublished { leader: before.leader.clone(), upgrading: Some(upgrading) };
        let leader = pass.status.leader.clone().or_else(|| before.leader.clone());
        self.found = LastPublished { leader, upgrading: Some(still_upgrades(upgrading, pass)) };
        let mut drafts = changes(&before, pass);
        drafts.extend(upgrade_note(&self.emitted, &self.found, pass));
        drafts.retain(|note| !self.ahead.contains(note));
        let done = match &pass.acted {
            Acted::Done(step) => step_note(step, &pass.plan.report),
            Acted::Nothing | Acted::Refused(..) => None,
        };
        done.into_iter().chain(drafts).collect()
    }

    /// Records that the Event was delivered.
    pub fn is_published(&mut self, note: EventDraft) {
        match note.reason {
            EventReason::LeaderChanged => self.emitted.leader.clone_from(&self.found.leader),
            EventReason::UpgradeStarted | EventReason::UpgradeFinished => self.emitted.upgrading = self.found.upgrading,
            _ => {}
        }
        self.ahead.truncate(AHEAD_MAX - 1);
        self.ahead.insert(0, note);
    }

    /// Records that the stored status is up to date.
    pub fn is_in_status(&mut self) {
        self.emitted = self.found.clone();
        self.ahead.clear();
    }
}

fn changes(before: &ConsistentClusterStatus, pass: &PassResult) -> Vec<EventDraft> {
    let mut notes: Vec<EventDraft> = restore_note(before, &pass.status).into_iter().collect();
    notes.extend(leader_note(before, &pass.status));
    notes.extend(violation_note(before, &pass.status));
    notes.extend(transactions_notes(before, pass));
    if pass.plan.report.operation != Some(Operation::Delete) {
        notes.extend(quorum_note(before, &pass.status));
        notes.extend(writable_note(before, &pass.status));
        notes.extend(health_notes(before, &pass.status));
        notes.extend(replica::following_changed(before, &pass.status));
    }
    let rotated = pass.seen.observation.tls.iter().flat_map(|tls| &tls.rotated);
    notes.extend(rotated.map(|text| EventDraft::new(EventReason::CertificateRotated, text.clone())));
    notes.extend(blocked_note(before, pass));
    notes.extend(failure_note(before, pass));
    notes
}

fn step_note(step: &Step, report: &Report) -> Option<EventDraft> {
    let member = step.member().unwrap_or_default();
    match step {
        Step::Member(step) => member_step_note(step, member),
        Step::Object(step) => object_step_note(step, member, report),
    }
}

fn member_step_note(step: &MemberStep, member: &str) -> Option<EventDraft> {
    Some(match step {
        MemberStep::AddLearner { .. } => {
            EventDraft::new(EventReason::MemberAdded, format!("{member} was added as a learner"))
        }
        MemberStep::Promote { .. } => {
            EventDraft::new(EventReason::MemberPromoted, format!("{member} caught up and became a voter"))
        }
        MemberStep::SwapVoter { old, .. } => {
            EventDraft::new(EventReason::MemberReplaced, format!("{member} took the place of voter {old}"))
        }
        MemberStep::RemoveMember { member_id, .. } => {
            EventDraft::new(EventReason::MemberRemoved, format!("{member} ({member_id}) is no longer a member"))
        }
        MemberStep::TransferLeader { leader, to, .. } => EventDraft::new(
            EventReason::LeaderTransferred,
            format!("leader {leader} was asked to transfer leadership to {to}"),
        ),
        MemberStep::Configure { settings, .. } => {
            EventDraft::new(EventReason::SettingsChanged, changed_settings(settings))
        }
        MemberStep::SetAuthentication { enabled: true, .. } => {
            EventDraft::new(EventReason::AuthenticationEnabled, "clients must authenticate".to_owned())
        }
        MemberStep::SetAuthentication { enabled: false, .. } => EventDraft::new(
            EventReason::AuthenticationDisabled,
            "authentication is disabled, so every client has full access".to_owned(),
        ),
        MemberStep::Activate { .. } => return None,
        MemberStep::ChangeRole { change, .. } => replica::role_changed(change),
    })
}

fn changed_settings(settings: &BTreeMap<String, String>) -> String {
    let each = settings.iter().map(|(name, value)| match value.as_str() {
        domain if let Some(id) = name.strip_prefix("failure-domain/") => match domain {
            "" => format!("member {id} no longer belongs to a failure domain"),
            domain => format!("member {id} is in the failure domain {domain}"),
        },
        "" => format!("{name} is back at its default"),
        // Omit the value, because PEM data would make the Event unreadable.
        value if value.contains("-----BEGIN") => format!("{name} has new certificates"),
        value => format!("{name} is {value} now"),
    });
    each.collect::<Vec<_>>().join("; ")
}

fn object_step_note(step: &ObjectStep, member: &str, report: &Report) -> Option<EventDraft> {
    Some(match step {
        ObjectStep::RecordBootstrap { cluster_id } => EventDraft::new(
            EventReason::Bootstrapped,
            format!("the first member of cluster {cluster_id} has become the leader"),
        ),
        ObjectStep::MarkRetiring { reason: RetireReason::Abandoned, .. } => EventDraft::new(
            EventReason::LearnerAbandoned,
            format!(
                "{member} is removed because {}",
                report.abandonment.as_deref().unwrap_or("the learner is no longer needed")
            ),
        ),
        ObjectStep::MarkRetiring { reason, .. } => {
            EventDraft::new(EventReason::MemberRetiring, format!("{member} will be removed: {}", reason.as_str()))
        }
        ObjectStep::GrowVolume { size, .. } => {
            EventDraft::new(EventReason::VolumeGrown, format!("the volume of {member} is being expanded to {size}"))
        }
        ObjectStep::ResizeMember { .. } => EventDraft::new(
            EventReason::MemberResized,
            format!("{member} gets its new CPU and memory in place; it is restarted only if Kubernetes refuses"),
        ),
        ObjectStep::DeleteVolume { .. } => {
            EventDraft::new(EventReason::VolumeDeleted, format!("the volume of {member} was deleted"))
        }
        ObjectStep::Recovery(RecoveryStep::SetIdentity(identity)) => match &identity.origin {
            DataOrigin::Spec => EventDraft::new(
                EventReason::NoVolumesRetained,
                "no volumes remain from an earlier cluster with this name; a new cluster is created with the earlier cluster's CA",
            ),
            DataOrigin::Empty => EventDraft::new(
                EventReason::NoBackupFound,
                "the repository has no data of this cluster, so it starts empty",
            ),
            // A bootstrap from a backup also sets the origin to `Volumes` when it finishes. No volumes are adopted in that case, so no
            // Event is emitted.
            DataOrigin::Volumes if report.operation != Some(Operation::Recover) => return None,
            DataOrigin::Volumes => {
                EventDraft::new(EventReason::VolumesAdopted, "the cluster continues with the data on its volumes")
            }
            DataOrigin::Copies => EventDraft::new(
                EventReason::VolumesFound,
                "the retained volumes may be copies of the original volumes, so the cluster is rebuilt from their data",
            ),
            DataOrigin::Restore(source) => EventDraft::new(
                EventReason::RecoveryStarted,
                format!("the cluster is rebuilt from {}; old volumes are kept", source.name()),
            ),
        },
        ObjectStep::AddFinalizer
        | ObjectStep::ApplyObjects { .. }
        | ObjectStep::SetEndpoints { .. }
        | ObjectStep::SetBudget { .. }
        | ObjectStep::CreateMember { .. }
        | ObjectStep::RecordMemberId { .. }
        | ObjectStep::StartMember { .. }
        | ObjectStep::SealSeed { .. }
        | ObjectStep::ApplyTemplate { .. }
        | ObjectStep::RestartMember { .. }
        | ObjectStep::StopMember { .. }
        | ObjectStep::DeletePod { .. }
        | ObjectStep::DeleteRecord { .. }
        | ObjectStep::CreateVolume { .. }
        | ObjectStep::AdoptVolume { .. }
        | ObjectStep::ReleaseVolume { .. }
        | ObjectStep::Recovery(_)
        | ObjectStep::CreateFollower(_)
        | ObjectStep::DeleteFollower { .. }
        | ObjectStep::RemoveFinalizer => return None,
    })
}

fn restore_note(before: &ConsistentClusterStatus, now: &ConsistentClusterStatus) -> Option<EventDraft> {
    let restore = now.last_restore.as_ref().filter(|_| before.incarnation != now.incarnation)?;
    let loss = restore.data.possible_loss.as_ref().map(|loss| format!("; {loss}")).unwrap_or_default();
    Some(EventDraft::new(EventReason::Restored, format!("the cluster was restored from {}{loss}", restore.data)))
}

fn leader_note(before: &ConsistentClusterStatus, now: &ConsistentClusterStatus) -> Option<EventDraft> {
    let new = now.leader.as_ref()?;
    let old = before.leader.as_ref();
    if old.is_some_and(|old| old.id == new.id && old.term == new.term) {
        return None;
    }
    let count = |s: &ConsistentClusterStatus| s.failover.as_ref().map_or(0, |f| f.count);
    let took = now.failover.as_ref().and_then(|f| f.last_duration_ms).filter(|_| count(now) > count(before));
    let took = took.map_or(String::new(), |ms| format!("; the cluster had no leader for {ms} ms"));
    let from = old.filter(|old| old.id != new.id).map_or(String::new(), |old| format!(" after {}", old.name));
    Some(EventDraft::new(EventReason::LeaderChanged, format!("{} leads term {}{from}{took}", new.name, new.term)))
}

/// Warns when `DataConsistent` becomes False.
fn violation_note(before: &ConsistentClusterStatus, now: &ConsistentClusterStatus) -> Option<EventDraft> {
    let is_violated = |status: &ConsistentClusterStatus| {
        status.condition("DataConsistent").is_some_and(|condition| condition.status == ConditionStatus::False)
    };
    let message = now.condition("DataConsistent")?.message.clone();
    (is_violated(now) && !is_violated(before)).then(|| EventDraft::new(EventReason::ConsistencyViolated, message))
}

/// Returns a warning Event when transactions become in doubt, when participants become unready, or when a cluster that is stopping
/// begins to wait for its transactions.
fn transactions_notes(before: &ConsistentClusterStatus, pass: &PassResult) -> Vec<EventDraft> {
    let on_transition = |kind: &str, bad: ConditionStatus, reason: EventReason| {
        let is_bad = |status: &ConsistentClusterStatus| status.condition(kind).filter(|c| c.status == bad).cloned();
        is_bad(&pass.status)
            .filter(|_| is_bad(before).is_none())
            .map(|condition| EventDraft::new(reason, condition.message))
    };
    let doubt = on_transition("TransactionsInDoubt", ConditionStatus::True, EventReason::TransactionsInDoubt);
    let participants = on_transition("ParticipantsReady", ConditionStatus::False, EventReason::ParticipantsNotReady);
    let waited_for = before.plan.first().and_then(|step| step.waits.as_deref());
    let waits = match &pass.plan.next {
        Decision::Wait(waiting @ Waiting::TransactionsOpen { .. }) if waited_for != Some(waiting.reason()) => {
            Some(EventDraft::new(EventReason::TransactionsOpen, waiting.to_string()))
        }
        Decision::Wait(_) | Decision::Steady | Decision::Act(_) | Decision::Blocked(_) => None,
    };
    doubt.into_iter().chain(participants).chain(waits).collect()
}

fn quorum_note(before: &ConsistentClusterStatus, now: &ConsistentClusterStatus) -> Option<EventDraft> {
    let message = now.condition("Available")?.message.clone();
    use ConditionStatus::{False, True, Unknown};
    let available = |s: &ConsistentClusterStatus| s.condition("Available").map(|c| c.status);
    match (available(before), available(now)) {
        // Report a lost quorum only if `Available` is False. `Unknown` means that no member could be reached, which does not prove that
        // the quorum is lost.
        (Some(True | Unknown), Some(False)) if lacks_quorum(now) => {
            Some(EventDraft::new(EventReason::QuorumLost, message))
        }
        (Some(False), Some(True)) if lacks_quorum(before) => {
            Some(EventDraft::new(EventReason::QuorumRestored, "the cluster serves linearizable requests again"))
        }
        _ => None,
    }
}

/// Returns the condition `Writable` if it is False because of a fault. Returns `None` if the refusal of writes is intended or only
/// brief.
fn write_refusal(status: &ConsistentClusterStatus) -> Option<&Condition> {
    let is_expected = |reason: &str| {
        matches!(reason, "Interrupted" | "Bootstrapping" | "Starting" | "ScaledToZero" | "Replica" | "Demoted")
    };
    status.condition("Writable").filter(|c| c.status == ConditionStatus::False && !is_expected(&c.reason))
}

fn writable_note(before: &ConsistentClusterStatus, now: &ConsistentClusterStatus) -> Option<EventDraft> {
    let is_writable = now.condition("Writable")?.status == ConditionStatus::True;
    match (write_refusal(before), write_refusal(now)) {
        (before, Some(now)) if before.is_none_or(|before| before.reason != now.reason) => {
            Some(EventDraft::new(EventReason::WritesRefused, now.message.clone()))
        }
        (Some(_), None) if is_writable => {
            Some(EventDraft::new(EventReason::WritesResumed, "the cluster accepts writes again"))
        }
        _ => None,
    }
}

/// Warns when a storage fault begins, when a member becomes slow or is kept down by its node or DNS, and when the progress deadline passes.
fn health_notes(before: &ConsistentClusterStatus, now: &ConsistentClusterStatus) -> impl Iterator<Item = EventDraft> {
    let with_new_reason = |kind: &str| {
        now.condition(kind).filter(|now| before.condition(kind).is_none_or(|before| before.reason != now.reason))
    };
    let storage = with_new_reason("StorageHealthy").filter(|c| c.status == ConditionStatus::False);
    let stalled = with_new_reason("Stalled").filter(|c| c.reason == "DeadlineExceeded");
    let storage = storage.map(|c| EventDraft::new(EventReason::StorageUnhealthy, c.message.clone()));
    let slow = with_new_reason("Degraded").filter(|c| c.reason == "MemberSlow");
    let slow = slow.map(|c| EventDraft::new(EventReason::MemberSlow, c.message.clone()));
    let down =
        with_new_reason("Degraded").filter(|c| ["NodeNotReady", "NodeCordoned", "DNSFailure"].contains(&&*c.reason));
    let down = down.map(|c| EventDraft::new(EventReason::MemberDown, c.message.clone()));
    let stalled = stalled.map(|c| EventDraft::new(EventReason::Stalled, c.message.clone()));
    [storage, slow, down, stalled].into_iter().flatten()
}

/// Whether fewer members answered than an election needs.
fn lacks_quorum(status: &ConsistentClusterStatus) -> bool {
    let answered = status.members.iter().filter(|m| m.source == "Direct").count();
    let required = status.replicas / 2 + 1;
    status.replicas > 0 && i32::try_from(answered).is_ok_and(|answered| answered < required)
}

fn upgrades(status: &ConsistentClusterStatus) -> bool {
    status.operation.as_ref().is_some_and(|o| o.kind == "Upgrade")
}

/// Returns whether a rolling update is still in progress. The current operation is not enough to decide this, because another operation
/// may interrupt the update, and because the update's progress is unknown while there is no leader.
fn still_upgrades(upgrading: bool, pass: &PassResult) -> bool {
    let is_over = pass.plan.report.operation.is_none() && last_member(pass).is_some();
    upgrades(&pass.status) || (upgrading && !is_over)
}

/// Returns `None` until every member's pod template is current. After that, returns `Some` with the member that is still restarting, or
/// `Some(None)` if no member is restarting.
fn last_member(pass: &PassResult) -> Option<Option<&str>> {
    match &pass.plan.next {
        Decision::Steady => Some(None),
        Decision::Wait(Waiting::MemberStarting { member, .. } | Waiting::PodStopping { member }) => Some(Some(member)),
        Decision::Wait(_) | Decision::Act(_) | Decision::Blocked(_) => None,
    }
}

fn upgrade_note(emitted: &LastPublished, found: &LastPublished, pass: &PassResult) -> Option<EventDraft> {
    match (emitted.upgrading, found.upgrading) {
        (Some(false), Some(true)) => Some(EventDraft::new(
            EventReason::UpgradeStarted,
            "members are being updated one at a time to apply the changed spec; the leader is updated last",
        )),
        (Some(true), Some(false)) => Some(EventDraft::new(
            EventReason::UpgradeFinished,
            match last_member(pass)? {
                None => "all members run with the changed spec".to_owned(),
                Some(member) => {
                    format!("all members have the changed spec; {member}, the last member to be updated, is starting")
                }
            },
        )),
        _ => None,
    }
}

fn blocked_note(before: &ConsistentClusterStatus, pass: &PassResult) -> Option<EventDraft> {
    if let Some(id) = pass.plan.report.foreign.first()
        && before.condition("MembershipStable").is_none_or(|c| c.reason != "ConfigDrift")
    {
        return Some(EventDraft::new(EventReason::ForeignMember, format!("member {id} was not added by the operator")));
    }
    let blocked =
        if let Decision::Blocked(blocked) = &pass.plan.next { blocked } else { pass.plan.report.held.as_ref()? };
    let text = printable(&blocked.to_string());
    // Sizes and counts in a message change while its cause stays the same.
    let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    let is_known = |c: &Condition| {
        let has_figures =
            matches!(blocked, Blocked::EditHeld(_) | Blocked::MemberWorse { .. } | Blocked::CanaryFailed { .. });
        let is_same_edit = has_figures && c.observed_generation == pass.status.observed_generation;
        c.message == text || (is_same_edit && words(&c.message) == words(&text))
    };
    if ["Ready", "Stalled"].into_iter().filter_map(|kind| before.condition(kind)).any(is_known) {
        return None;
    }
    let reason = match blocked {
        Blocked::InvalidSpec { .. } | Blocked::EditHeld(HeldEdit::Invalid(_)) => EventReason::InvalidSpec,
        Blocked::EditHeld(HeldEdit::Unsafe(_)) => EventReason::UnsafeEdit,
        Blocked::CanaryFailed { .. } | Blocked::MemberWorse { .. } => EventReason::UpgradePaused,
        Blocked::ApprovalNeeded { .. } => EventReason::ApprovalNeeded,
        Blocked::AdoptionAmbiguous { .. } => EventReason::AdoptionAmbiguous,
        Blocked::RecoveryBlocked { .. } => EventReason::RecoveryBlocked,
        Blocked::RecoveryUnapproved { .. } => EventReason::RecoveryUnapproved,
        Blocked::RestoreFailed { .. } => EventReason::RestoreFailed,
        Blocked::Paused { .. }
        | Blocked::BootstrapRefused { .. }
        | Blocked::QuorumLost { .. }
        | Blocked::AmbiguousMember { .. }
        | Blocked::ForeignLearner { .. }
        | Blocked::MemberFenced { .. }
        | Blocked::RoleConflict { .. }
        | Blocked::RequestRefused { .. } => EventReason::StepBlocked,
    };
    Some(EventDraft::new(reason, text))
}

fn failure_note(before: &ConsistentClusterStatus, pass: &PassResult) -> Option<EventDraft> {
    let failure = pass.failure()?;
    let known = before.condition("Ready").is_some_and(|c| c.reason == "ReconcileFailed");
    (!known).then(|| EventDraft::new(EventReason::ReconcileFailed, failure))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_api::{FailoverStatus, OperationStatus};
    use quorate_plan::Plan;

    fn led(name: &str, term: i64) -> ConsistentClusterStatus {
        let leader = LeaderStatus { name: name.into(), id: name.into(), term, ..LeaderStatus::default() };
        ConsistentClusterStatus { leader: Some(leader), replicas: 3, ..ConsistentClusterStatus::default() }
    }

    fn available(status: ConditionStatus) -> ConsistentClusterStatus {
        let condition = Condition {
            kind: "Available".into(),
            status,
            observed_generation: None,
            last_transition_time: String::new(),
            reason: "X".into(),
            message: "why".into(),
        };
        ConsistentClusterStatus { conditions: vec![condition], replicas: 3, ..ConsistentClusterStatus::default() }
    }

    #[test]
    fn a_new_leader_is_reported_once_with_the_failover_time() {
        let mut now = led("b", 5);
        assert_eq!(leader_note(&led("b", 5), &now), None);
        now.failover = Some(FailoverStatus { count: 1, last_duration_ms: Some(412), last_reason: None });
        let text = leader_note(&led("a", 4), &now).unwrap().text;
        assert!(text.contains("b leads term 5 after a") && text.contains("412 ms"), "{text}");
    }

    fn answering(count: usize, mut status: ConsistentClusterStatus) -> ConsistentClusterStatus {
        let direct = quorate_api::MemberStatus { source: "Direct".into(), ..Default::default() };
        status.members = vec![direct; count];
        status
    }

    #[test]
    fn the_loss_and_the_return_of_a_quorum_are_reported() {
        let up = answering(3, available(ConditionStatus::True));
        let down = answering(1, available(ConditionStatus::False));
        assert_eq!(quorum_note(&up, &down).unwrap().reason.as_str(), "QuorumLost");
        assert_eq!(quorum_note(&down, &up).unwrap().reason.as_str(), "QuorumRestored");
        assert_eq!(quorum_note(&up, &up), None);
        let never = ConsistentClusterStatus::default();
        assert_eq!(quorum_note(&never, &up), None, "the first status must not emit QuorumRestored");
        let unread = answering(0, available(ConditionStatus::Unknown));
        assert_eq!(quorum_note(&up, &unread), None, "unreachable members do not prove a lost quorum");
        assert_eq!(quorum_note(&unread, &down).unwrap().reason.as_str(), "QuorumLost");
        let electing = answering(2, available(ConditionStatus::False));
        assert_eq!(quorum_note(&up, &electing), None, "two of three members can elect a leader");
    }

    fn with_condition(kind: &str, status: ConditionStatus, reason: &str) -> ConsistentClusterStatus {
        let mut cluster = available(status);
        (cluster.conditions[0].kind, cluster.conditions[0].reason) = (kind.to_owned(), reason.to_owned());
        cluster
    }

    #[test]
    fn each_cause_of_refused_writes_emits_one_event_but_an_election_emits_none() {
        use ConditionStatus::{False, True};
        let mut before = ConsistentClusterStatus::default();
        for (status, reason, expected) in [
            (False, "Bootstrapping", &[][..]),
            (True, "WritesAccepted", &[]),
            (False, "Interrupted", &[]),
            (True, "WritesAccepted", &[]),
            (False, "NoSpace", &["WritesRefused"]),
            (False, "NoSpace", &[]),
            (False, "NoLeader", &["WritesRefused"]),
            (True, "WritesAccepted", &["WritesResumed"]),
        ] {
            let pass = found(with_condition("Writable", status, reason), Decision::Steady);
            assert_eq!(reasons(&changes(&before, &pass)), expected, "{reason}");
            before = pass.status;
        }
    }

    #[test]
    fn an_exceeded_progress_deadline_and_a_storage_fault_each_emit_one_event() {
        for (status, event) in [
            (with_condition("Stalled", ConditionStatus::True, "DeadlineExceeded"), "Stalled"),
            (with_condition("StorageHealthy", ConditionStatus::False, "DiskStalled"), "StorageUnhealthy"),
            (with_condition("Degraded", ConditionStatus::True, "MemberSlow"), "MemberSlow"),
            (with_condition("Degraded", ConditionStatus::True, "NodeNotReady"), "MemberDown"),
        ] {
            let pass = found(status, Decision::Steady);
            assert_eq!(reasons(&changes(&ConsistentClusterStatus::default(), &pass)), [event]);
            assert_eq!(changes(&pass.status, &pass), []);
        }
    }

    fn found(status: ConsistentClusterStatus, next: Decision) -> PassResult {
        let plan = Plan { next, upcoming: Vec::new(), report: Report::default() };
        PassResult { seen: crate::platform::ObservedCluster::default(), plan, status, acted: Acted::Nothing }
    }

    fn reasons(drafts: &[EventDraft]) -> Vec<&'static str> {
        drafts.iter().map(|note| note.reason.as_str()).collect()
    }

    /// Publishes all Events and returns their reasons.
    fn published(tracker: &mut Published, status: &ConsistentClusterStatus, pass: &PassResult) -> Vec<&'static str> {
        let drafts = tracker.events_of(Some(status), pass);
        let reasons = reasons(&drafts);
        drafts.into_iter().for_each(|note| tracker.is_published(note));
        reasons
    }

    const NOTHING: [&str; 0] = [];

    #[test]
    fn a_failed_status_write_does_not_repeat_events() {
        let mut tracker = Published::default();
        let (old, new) = (led("a", 4), found(led("b", 5), Decision::Steady));
        tracker.events_of(Some(&old), &new);
        assert_eq!(
            published(&mut tracker, &old, &new),
            ["LeaderChanged"],
            "an Event that was drafted but not published must be drafted again"
        );
        assert_eq!(
            published(&mut tracker, &old, &new),
            NOTHING,
            "the Event is not repeated while the status is outdated"
        );
        let drafts = tracker.events_of(Some(&old), &found(led("c", 6), Decision::Steady));
        assert!(drafts[0].text.contains("c leads term 6 after b"), "{drafts:?}");
        tracker.events_of(Some(&old), &new);
        tracker.is_in_status();
        assert_eq!(published(&mut tracker, &new.status, &found(led("a", 6), Decision::Steady)), ["LeaderChanged"]);
    }

    #[test]
    fn a_reconcile_pass_without_a_leader_does_not_cause_a_leader_change_event() {
        let mut tracker = Published::default();
        let (led_by_a, leaderless) = (led("a", 4), ConsistentClusterStatus::default());
        assert_eq!(published(&mut tracker, &led_by_a, &found(leaderless.clone(), Decision::Steady)), NOTHING);
        tracker.is_in_status();
        assert_eq!(published(&mut tracker, &leaderless, &found(led_by_a, Decision::Steady)), NOTHING);
        let led_by_b = found(led("b", 5), Decision::Steady);
        let lost = tracker.events_of(Some(&leaderless), &led_by_b);
        assert!(lost[0].text.contains("b leads term 5 after a"), "{lost:?}");
        assert_eq!(
            published(&mut tracker, &leaderless, &led_by_b),
            ["LeaderChanged"],
            "the Event must be drafted again if neither it nor the status was written"
        );
        assert_eq!(published(&mut tracker, &leaderless, &led_by_b), NOTHING);
    }

    #[test]
    fn an_upgrade_emits_one_start_and_one_finish_event() {
        let upgrading = ConsistentClusterStatus {
            operation: Some(OperationStatus { kind: "Upgrade".to_owned(), ..OperationStatus::default() }),
            ..ConsistentClusterStatus::default()
        };
        let steady = ConsistentClusterStatus::default();
        let starting =
            || Decision::Wait(Waiting::MemberStarting { member: "orders-c".to_owned(), reason: "starts".to_owned() });
        let no_leader = || Decision::Wait(Waiting::NoLeader { answering: 1, voters: 3 });
        let passes = [
            (&steady, found(upgrading.clone(), starting()), vec!["UpgradeStarted"]),
            (&upgrading, found(steady.clone(), no_leader()), vec![]),
            (&steady, found(upgrading.clone(), starting()), vec![]),
            (&upgrading, found(steady.clone(), no_leader()), vec![]),
            (&steady, found(steady.clone(), starting()), vec!["UpgradeFinished"]),
            (&steady, found(steady.clone(), Decision::Steady), vec![]),
        ];
        let mut tracker = Published::default();
        for (at, (before, pass, wanted)) in passes.iter().enumerate() {
            assert_eq!(published(&mut tracker, before, pass), *wanted, "pass {at}");
            tracker.is_in_status();
        }
        let mut after_a_restart = Published::default();
        assert_eq!(
            published(&mut after_a_restart, &upgrading, &found(steady.clone(), starting())),
            ["UpgradeFinished"]
        );
        let end = found(steady.clone(), Decision::Steady);
        assert_eq!(
            published(&mut after_a_restart, &upgrading, &end),
            NOTHING,
            "the Event must not be repeated, even if the status was not written in between"
        );
        let mut asleep = found(steady, Decision::Steady);
        asleep.plan.report.operation = Some(Operation::ScaleToZero);
        assert_eq!(
            published(&mut Published::default(), &upgrading, &asleep),
            NOTHING,
            "a cluster without running members has not finished its upgrade"
        );
    }

    #[test]
    fn a_restore_is_reported_once_with_its_source_revision_and_time() {
        let restore = serde_json::json!({
            "source": "s3://backups/shop/orders", "revision": 159, "time": "2026-03-01T14:05:00Z",
            "completionTime": "2026-03-01T15:00:00Z", "incarnation": 7,
        });
        let status = serde_json::json!({"incarnation": 7, "lastRestore": restore});
        let pass = found(serde_json::from_value(status).unwrap(), Decision::Steady);
        let text = "the cluster was restored from s3://backups/shop/orders (revision 159, as of 2026-03-01T14:05:00Z)";
        assert_eq!(changes(&ConsistentClusterStatus::default(), &pass), [EventDraft::new(EventReason::Restored, text)]);
        assert_eq!(changes(&pass.status, &pass), []);
    }

    #[test]
    fn finishing_a_restore_emits_no_volumes_adopted_event() {
        let identity = serde_json::json!({"resource": "a", "lineage": "a", "incarnation": 1, "origin": "volumes"});
        let step = RecoveryStep::SetIdentity(serde_json::from_value(identity).unwrap()).into();
        assert_eq!(step_note(&step, &Report::default()), None);
        let adopting = Report { operation: Some(Operation::Recover), ..Report::default() };
        assert_eq!(step_note(&step, &adopting).unwrap().reason, EventReason::VolumesAdopted);
    }

    #[test]
    fn every_executed_step_emits_its_event() {
        let mut tracker = Published::default();
        let steady = ConsistentClusterStatus::default();
        let mut pass = found(steady.clone(), Decision::Steady);
        pass.acted = Acted::Done(ObjectStep::RecordBootstrap { cluster_id: quorate_plan::ClusterId(7) }.into());
        for _ in 0..2 {
            assert_eq!(published(&mut tracker, &steady, &pass), ["Bootstrapped"]);
        }
    }
}
