//! Remembers which Events were published about a cluster, so that none is repeated.

use quorate_api::{ConditionStatus, ConsistentClusterStatus, EventReason, LeaderStatus, units};

use super::changes::changes;
use super::draft::{EventDraft, EventInput, EventSeverity};
use super::outages::{ENDINGS, UNAVAILABLE, is_planned, outages};
use super::steps::{skipped_restore_note, step_note};
use crate::concerns::repair::RESTART_MS_MAX;
use crate::model::report::{Decision, Operation, Waiting};
use crate::model::step::{ObjectStep, Step};
use crate::view::ClusterView;

/// Maximum number of published Events that are remembered until the status is written, and of remembered faults.
const REMEMBERED_MAX: usize = 32;
/// A fault that returns after the cluster was healthy for this long counts as a new one.
const HEALTHY_MS: u64 = 300_000;

/// Tracks the Events that were published about a cluster. The stored status is not enough for this purpose: it omits
/// the leader and the operation during an election, it shows only the current symptom of a fault, and its write can
/// fail.
#[derive(Debug, Default)]
pub struct Published {
    /// The Events published since the status was last written, newest first.
    ahead: Vec<EventDraft>,
    /// `None` until the first pass, which initializes it from the status.
    emitted: Option<LastPublished>,
    found: LastPublished,
    /// When the operator last interrupted the service on request, unless the cluster has been ready since.
    planned_ms: Option<u64>,
}

#[derive(Debug, Default, Clone)]
struct LastPublished {
    leader: Option<LeaderStatus>,
    is_upgrading: bool,
    /// The reason and the cause of each reported fault, oldest first.
    faults: Vec<(EventReason, String)>,
}

impl LastPublished {
    fn of(status: &ConsistentClusterStatus) -> LastPublished {
        let operation = status.operation.as_ref().map(|operation| operation.kind.as_str());
        let reported = outages(status).into_iter().filter(|_| operation != Some(Operation::Recover.as_str()));
        LastPublished {
            leader: status.leader.clone(),
            is_upgrading: operation == Some(Operation::Upgrade.as_str()),
            faults: reported.map(|(note, cause)| (note.reason, cause.to_owned())).collect(),
        }
    }

    /// Records a fault, and returns whether it is new.
    fn add_fault(&mut self, reason: EventReason, cause: String) -> bool {
        let fault = (reason, cause);
        let is_new = !self.faults.contains(&fault);
        self.faults.extend(is_new.then_some(fault));
        self.faults.drain(..self.faults.len().saturating_sub(REMEMBERED_MAX));
        is_new
    }
}

impl Published {
    /// Returns the Events of one pass, oldest first. `status` is the stored status.
    pub fn events_of(&mut self, status: Option<&ConsistentClusterStatus>, pass: &EventInput<'_>) -> Vec<EventDraft> {
        let mut before = status.cloned().unwrap_or_default();
        self.found = self.emitted.get_or_insert_with(|| LastPublished::of(&before)).clone();
        before.leader = self.found.leader.take().or(before.leader);
        self.found.leader = pass.status.leader.clone().or_else(|| before.leader.clone());
        if has_been_healthy(&before, pass.now_ms) {
            self.found.faults.retain(|(reason, _)| ENDINGS.iter().any(|(warning, ..)| warning == reason));
        }
        let mut drafts = changes(&before, pass);
        drafts.retain(|note| {
            note.severity == EventSeverity::Normal || self.found.add_fault(note.reason, cause(note, pass))
        });
        drafts.retain(|note| !self.ahead.contains(note));
        if pass.plan.report.operation != Some(Operation::Delete) {
            drafts.extend(self.begun_outages(pass));
            drafts.extend(self.ended_outages(&before, pass));
        }
        drafts.extend(self.upgrade_note(pass));
        step_note(pass).into_iter().chain(skipped_restore_note(pass)).chain(drafts).collect()
    }

    fn begun_outages(&mut self, pass: &EventInput<'_>) -> Vec<EventDraft> {
        if is_planned(pass) {
            self.planned_ms = Some(pass.now_ms);
        } else if pass.status.condition("Ready").is_some_and(|ready| ready.status == ConditionStatus::True) {
            self.planned_ms = None;
        }
        let is_excused = self.planned_ms.is_some_and(|at_ms| pass.now_ms.saturating_sub(at_ms) < RESTART_MS_MAX)
            && pass.observed.records.iter().all(|record| ClusterView::refusal(record).is_none());
        let faults = outages(pass.status).into_iter().filter(|(_, cause)| !(is_excused && *cause == UNAVAILABLE));
        faults
            .filter(|(note, cause)| self.found.add_fault(note.reason, (*cause).to_owned()))
            .map(|(note, _)| note)
            .collect()
    }

    fn ended_outages(&mut self, before: &ConsistentClusterStatus, pass: &EventInput<'_>) -> Vec<EventDraft> {
        let ended = |(warning, kind, ending): (EventReason, &str, EventReason)| {
            let now = pass.status.condition(kind).filter(|c| c.status == ConditionStatus::True)?;
            let was_reported = self.found.faults.iter().any(|(reason, _)| *reason == warning);
            self.found.faults.retain(|(reason, _)| *reason != warning);
            let (text, is_first) = match ending {
                EventReason::QuorumRestored => ("the cluster serves linearizable requests again", false),
                EventReason::WritesResumed => ("the cluster accepts writes again", false),
                _ => (now.message.as_str(), before.condition(kind).is_none_or(|before| before.status != now.status)),
            };
            (was_reported || (is_first && self.ahead.iter().all(|note| note.reason != ending)))
                .then(|| EventDraft::new(ending, text))
        };
        ENDINGS.into_iter().filter_map(ended).collect()
    }

    fn upgrade_note(&mut self, pass: &EventInput<'_>) -> Option<EventDraft> {
        if !self.found.is_upgrading {
            self.found.is_upgrading = updates_a_pod(pass);
            let text = "members are being updated one at a time to apply the changed spec";
            return self.found.is_upgrading.then(|| EventDraft::new(EventReason::UpgradeStarted, text));
        }
        // Another operation may interrupt the update, and its progress is unknown while there is no leader.
        let mut hashes = pass
            .observed
            .records
            .iter()
            .filter(|record| record.retirement.is_none())
            .map(|record| &record.template_hash);
        let is_uniform = hashes.next().is_none_or(|first| hashes.all(|hash| hash == first));
        let text = match &pass.plan.next {
            _ if pass.plan.report.operation.is_some() => return None,
            Decision::Steady => "all members run with the current spec".to_owned(),
            Decision::Wait(Waiting::MemberStarting { member, .. } | Waiting::PodStopping { member }) if is_uniform => {
                format!("all members have the current spec; {member} is starting")
            }
            Decision::Wait(_) | Decision::Act(_) | Decision::Blocked(_) => return None,
        };
        self.found.is_upgrading = false;
        Some(EventDraft::new(EventReason::UpgradeFinished, text))
    }

    /// Records that the Event was delivered.
    pub fn is_published(&mut self, note: EventDraft) {
        let emitted = self.emitted.get_or_insert_default();
        match note.reason {
            EventReason::LeaderChanged => emitted.leader.clone_from(&self.found.leader),
            EventReason::UpgradeStarted | EventReason::UpgradeFinished => {
                emitted.is_upgrading = self.found.is_upgrading
            }
            reason => {
                let warning =
                    ENDINGS.iter().find(|(.., ending)| *ending == reason).map_or(reason, |(warning, ..)| *warning);
                emitted.faults.retain(|(reason, _)| *reason != warning);
                emitted.faults.extend(self.found.faults.iter().filter(|(reason, _)| *reason == warning).cloned());
            }
        }
        self.ahead.truncate(REMEMBERED_MAX - 1);
        self.ahead.insert(0, note);
    }

    /// Records that the stored status is up to date.
    pub fn is_in_status(&mut self) {
        self.emitted = Some(self.found.clone());
        self.ahead.clear();
    }
}

/// Whether the pass has begun to bring a pod to another template. Repairing an edited StatefulSet does not count.
fn updates_a_pod(pass: &EventInput<'_>) -> bool {
    let changes_pod = match pass.done {
        Some(Step::Object(ObjectStep::RestartMember { .. } | ObjectStep::ResizeMember { .. })) => true,
        Some(Step::Object(ObjectStep::ApplyTemplate { record, template_hash })) => {
            let pod = pass.observed.records.iter().find(|own| own.uid == record.uid).and_then(|own| own.pod.as_ref());
            pod.is_some_and(|pod| pod.template_hash != *template_hash)
        }
        _ => false,
    };
    changes_pod && pass.plan.report.operation == Some(Operation::Upgrade)
}

fn has_been_healthy(status: &ConsistentClusterStatus, now_ms: u64) -> bool {
    [("Ready", ConditionStatus::True), ("Degraded", ConditionStatus::False)].into_iter().all(|(kind, healthy)| {
        let since_ms = status
            .condition(kind)
            .filter(|c| c.status == healthy)
            .and_then(|c| units::unix_ms(&c.last_transition_time));
        since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= HEALTHY_MS)
    })
}

/// Identifies the fault behind a warning by the spec, the members that it names and, unless they vary, its words.
fn cause(note: &EventDraft, pass: &EventInput<'_>) -> String {
    let members = pass.status.members.iter().map(|member| member.name.as_str()).filter(|name| note.text.contains(name));
    let words = match note.reason {
        EventReason::UpgradePaused | EventReason::MemberDown | EventReason::MemberSlow | EventReason::Stalled => {
            String::new()
        }
        _ => note.text.replace(|c: char| c.is_ascii_digit(), ""),
    };
    format!("{:?} {} {words}", pass.status.observed_generation, Vec::from_iter(members).join(" "))
}
