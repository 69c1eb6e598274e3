//! What is told to the user, from the very observation the plan was made on.
//!
//! Members are joined by id. What nobody could be asked is `Unknown`, never green; numbers that are not known keep their last
//! value only where they name a committed fact (the size of the configuration), never where they name health.

use quorate_api::status::MEMBERS_MAX;
use quorate_api::{
    Condition, ConditionStatus, ConsistentClusterStatus, FailoverStatus, FailureDomainKey, LeaderStatus, MemberStatus,
    MembershipStatus, OperationStatus, ParticipantStatus, PlannedStepStatus, QuorumStatus, RaftStatus, SurvivesStatus,
    names, units,
};

use crate::concerns::volumes::expanding_from;
use crate::model::intent::Intent;
use crate::model::member::{MemberRecord, Pod};
use crate::model::member_report::{ConfigMember, MemberReport, ReplicationHealth, Role, TransactionsReport};
use crate::model::observation::{Observation, TlsReport};
use crate::model::report::{Blocked, Decision, Operation, Plan, Waiting};
use crate::participants::{FoundParticipant, Standing, participants};
use crate::topology::{VoterPlace, domain_of, majority_domain, survives};
use crate::view::{ClusterView, ConfirmedLeader, EVIDENCE_AGE_MS_MAX, quorum};

/// For so long a transaction is just on its way, in milliseconds.
const DOUBT_MS_MIN: u64 = 10_000;
/// A linearizable round older than this proves nothing about now, in milliseconds.
const PROBE_AGE_MS_MAX: u64 = 10_000;
/// After this long without an audit nothing is known of the data, in milliseconds. There is one each few seconds.
const AUDIT_AGE_MS_MAX: u64 = 300_000;

#[derive(Debug, Clone, Copy)]
pub struct StatusInput<'a> {
    pub intent: &'a Intent,
    pub observed: &'a Observation,
    pub plan: &'a Plan,
    pub previous: Option<&'a ConsistentClusterStatus>,
    pub now_ms: u64,
    /// What went wrong in carrying the plan out, if anything did.
    pub failure: Option<&'a str>,
}

/// Builds the whole status. Pure; whether it is worth a write is `quorate_api::status_differs`.
pub fn status(input: StatusInput<'_>) -> ConsistentClusterStatus {
    let identity = input.intent.identity();
    let view = ClusterView::new(input.observed);
    let participants = match input.intent {
        Intent::Run(cluster) => participants(cluster, input.observed),
        Intent::Delete(_) | Intent::Refused(_) => Vec::new(),
    };
    let facts = StatusFacts { input, leader: view.leader, told: view.configuration(), view, participants };
    let previous = input.previous;
    ConsistentClusterStatus {
        observed_generation: Some(identity.generation),
        // Of a cluster that is asleep, its objects say all there is.
        last_observed_time: if input.observed.reports.is_empty() && !facts.is_asleep() {
            previous.and_then(|p| p.last_observed_time.clone())
        } else {
            Some(units::rfc3339(input.now_ms))
        },
        operator: None,
        replicas: if facts.is_asleep() {
            0
        } else {
            facts.told.map_or(previous.map_or(0, |p| p.replicas), |w| count(voters(w).count()))
        },
        ready_replicas: count(facts.ready_voters()),
        selector: Some(names::selector(&identity.lineage)),
        cluster_id: cluster_id(&facts),
        incarnation: facts.leader.map(|l| number(l.report.incarnation)).or_else(|| previous?.incarnation),
        cluster_version: facts
            .leader
            .map(|l| l.report.cluster_version.clone())
            .filter(|version| !version.is_empty())
            .or_else(|| previous?.cluster_version.clone()),
        leader: facts.leader.map(|l| leader_status(&facts, l)),
        // Asleep, the configuration is what it was.
        membership: facts.told.map(membership).or_else(|| previous.filter(|_| facts.is_asleep())?.membership.clone()),
        raft: facts.leader.map(|l| raft(&facts, l)),
        quorum: facts.told.map(|w| quorum_status(&facts, w)),
        failover: failover(&facts),
        operation: operation(&facts),
        plan_hash: input.plan.report.plan_hash.clone(),
        plan: shown(&input.plan.upcoming),
        members: members(&facts),
        authentication_enabled: input
            .observed
            .authentication
            .map_or_else(|| previous.is_some_and(|p| p.authentication_enabled), |report| report.enabled),
        expanding_from: expanding_from(input.intent, input.observed).map(|bytes| bytes.to_string()),
        participants: facts.participants.iter().map(participant).collect(),
        conditions: conditions(&facts),
    }
}

struct StatusFacts<'a> {
    input: StatusInput<'a>,
    view: ClusterView<'a>,
    leader: Option<ConfirmedLeader<'a>>,
    /// The newest committed configuration anybody told of.
    told: Option<&'a MemberReport>,
    participants: Vec<FoundParticipant>,
}

impl<'a> StatusFacts<'a> {
    /// What was not carried out: now, or when it was tried a moment ago.
    fn failure(&self) -> Option<String> {
        self.input.failure.map(str::to_owned).or_else(|| self.input.plan.report.refused.clone())
    }

    fn fresh_reports(&self) -> impl Iterator<Item = &'a MemberReport> {
        self.input.observed.reports.iter().filter(|w| w.age_ms <= EVIDENCE_AGE_MS_MAX)
    }

    fn report_of(&self, member: &ConfigMember) -> Option<&'a MemberReport> {
        self.fresh_reports().find(|w| w.member_id == member.id)
    }

    /// Scaled to zero, and nothing runs any more.
    fn is_asleep(&self) -> bool {
        let zero = matches!(self.input.intent, Intent::Run(cluster) if cluster.replicas == 0);
        zero && self.input.plan.next == Decision::Steady
    }

    fn ready_voters(&self) -> usize {
        let ready = |m: &&ConfigMember| self.report_of(m).is_some_and(|w| w.ready);
        self.told.map_or(0, |w| voters(w).filter(ready).count())
    }
}

fn voters(report: &MemberReport) -> impl Iterator<Item = &ConfigMember> {
    report.members.iter().filter(|m| !m.is_learner && !m.is_outgoing)
}

fn number(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn count(value: usize) -> i32 {
    i32::try_from(value).unwrap_or(i32::MAX)
}

fn cluster_id(facts: &StatusFacts<'_>) -> Option<String> {
    let marked = facts.input.observed.objects.bootstrapped;
    let told = marked.or_else(|| facts.leader.map(|l| l.report.cluster_id)).map(|id| id.to_string());
    told.or_else(|| facts.input.previous.and_then(|p| p.cluster_id.clone()))
}

fn leader_status(facts: &StatusFacts<'_>, leader: ConfirmedLeader<'_>) -> LeaderStatus {
    let named = facts.view.records.values().find(|r| r.member_id == Some(leader.id()));
    LeaderStatus {
        name: named.map_or_else(|| leader.report.record.clone(), |r| r.name.clone()),
        id: leader.id().to_string(),
        term: number(leader.report.term),
        own_term_index: number(leader.report.own_term_index),
        committed: leader.report.own_term_committed,
        applied: leader.report.own_term_applied,
    }
}

fn membership(report: &MemberReport) -> MembershipStatus {
    MembershipStatus {
        config_index: number(report.config_at.index),
        voters: count(voters(report).count()),
        learners: count(report.members.iter().filter(|m| m.is_learner).count()),
    }
}

fn raft(facts: &StatusFacts<'_>, leader: ConfirmedLeader<'_>) -> RaftStatus {
    let report = leader.report;
    let followers = facts.fresh_reports().filter(|w| w.leader_id == Some(leader.id()) && w.member_id != leader.id());
    RaftStatus {
        term: number(report.term),
        commit_index: number(report.commit_index),
        last_applied: number(report.applied_index),
        pending_entries: number(report.pending_entries),
        leader_heartbeat_age_ms: number(followers.map(|w| w.leader_contact_age_ms).max().unwrap_or(0)),
        elections: number(facts.fresh_reports().map(|w| w.elections).max().unwrap_or(0)),
    }
}

fn quorum_status(facts: &StatusFacts<'_>, report: &MemberReport) -> QuorumStatus {
    let required = quorum(voters(report).count());
    let heard = |id| facts.leader.is_some_and(|l| l.is_reachable(id));
    let caught_up = facts.leader.map_or(0, |l| l.caught_up_count());
    QuorumStatus {
        required: count(required),
        reachable: count(voters(report).filter(|m| heard(m.id)).count()),
        caught_up: count(caught_up),
        tolerates: count(caught_up.saturating_sub(required)),
        survives: facts.leader.and_then(|leader| survival(facts, leader)),
    }
}

fn survival(facts: &StatusFacts<'_>, leader: ConfirmedLeader<'_>) -> Option<SurvivesStatus> {
    let node = survives(&places(facts, leader, |pod| pod.node.as_deref()));
    let zone = survives(&places(facts, leader, |pod| pod.zone.as_deref()));
    (node.is_some() || zone.is_some()).then_some(SurvivesStatus { node, zone })
}

fn places<'a>(
    facts: &StatusFacts<'a>,
    leader: ConfirmedLeader<'a>,
    of: impl Fn(&'a Pod) -> Option<&'a str>,
) -> Vec<VoterPlace<'a>> {
    let pod = |id| facts.view.records.values().find(|r| r.member_id == Some(id)).and_then(|r| r.pod.as_ref());
    let place =
        |v: &ConfigMember| VoterPlace { domain: pod(v.id).and_then(&of), is_caught_up: leader.is_caught_up(v.id) };
    leader.voters().map(place).collect()
}

fn failover(facts: &StatusFacts<'_>) -> Option<FailoverStatus> {
    let previous = facts.input.previous.and_then(|p| p.failover.clone()).unwrap_or_default();
    // Each failover was measured by the one member that took over; a restarted member forgets, the status does not.
    let told: i64 = facts.fresh_reports().map(|w| number(w.failover_count)).sum();
    let count = told.max(previous.count);
    if count == 0 {
        return None;
    }
    let measured = facts.leader.map(|l| l.report).filter(|w| w.failover_count > 0).map(|w| number(w.last_failover_ms));
    Some(FailoverStatus {
        count,
        last_duration_ms: measured.or(previous.last_duration_ms),
        last_reason: Some("LeaderUnreachable".to_owned()),
    })
}

fn operation(facts: &StatusFacts<'_>) -> Option<OperationStatus> {
    let plan = facts.input.plan;
    let step = match &plan.next {
        Decision::Act(step) => Some(step.name().to_string()),
        Decision::Wait(_) => plan.upcoming.first().map(|p| p.step.to_string()),
        Decision::Steady | Decision::Blocked(_) => None,
    };
    let kind = plan.report.operation?.as_str().to_owned();
    if plan.next == Decision::Steady {
        return None;
    }
    let member = plan.report.member.clone();
    let before = facts.input.previous.and_then(|p| p.operation.as_ref());
    let same = before.filter(|b| (&b.kind, &b.step, &b.member) == (&kind, &step, &member));
    let since = same.and_then(|b| b.since.clone()).unwrap_or_else(|| units::rfc3339(facts.input.now_ms));
    Some(OperationStatus { kind, step, member, since: Some(since) })
}

/// Steps as `status.plan` shows them.
pub fn shown(steps: &[crate::model::report::PlannedStep]) -> Vec<PlannedStepStatus> {
    steps.iter().map(planned).collect()
}

fn planned(step: &crate::model::report::PlannedStep) -> PlannedStepStatus {
    let numbers = step.waits.as_ref().and_then(Waiting::have_need);
    PlannedStepStatus {
        step: step.step.to_string(),
        member: step.member.clone(),
        waits: step.waits.as_ref().map(|w| w.reason().to_owned()),
        have: numbers.map(|(have, _)| number(have)),
        need: numbers.map(|(_, need)| number(need)),
    }
}

/// Members of the configuration first by id, then records that have no member yet; by name.
fn members(facts: &StatusFacts<'_>) -> Vec<MemberStatus> {
    let inside = facts.told.map_or(&[][..], |w| w.members.as_slice()).iter().filter(|m| !m.is_outgoing);
    let mut all: Vec<MemberStatus> = inside.map(|m| member(facts, m)).collect();
    let alone = |r: &&&MemberRecord| !all.iter().any(|m| m.name == r.name);
    let outside: Vec<_> = facts.view.records.values().filter(alone).map(|r| lone_record(facts, r)).collect();
    all.extend(outside);
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all.dedup_by(|a, b| a.name == b.name);
    all.truncate(MEMBERS_MAX);
    all
}

fn member(facts: &StatusFacts<'_>, member: &ConfigMember) -> MemberStatus {
    let record = facts.view.records.values().find(|r| r.member_id == Some(member.id));
    let report = facts.report_of(member);
    let progress = facts.leader.and_then(|l| l.progress(member.id));
    // One leader per status: another one's claim is of the past.
    let role = report
        .map(|w| w.role)
        .filter(|role| *role != Role::Leader || facts.leader.is_some_and(|l| l.id() == member.id));
    MemberStatus {
        name: record.map_or_else(|| member.name.clone(), |r| r.name.clone()),
        id: Some(member.id.to_string()),
        role: role.map_or("Unknown", Role::as_str).to_owned(),
        ready: report.is_some_and(|w| w.ready),
        version: report.map(|w| w.version.clone()),
        match_lag: facts.leader.and_then(|l| l.lag(member.id)).map(number),
        lag_bytes: progress.and_then(|p| p.behind_bytes).map(number),
        lag_seconds: progress.and_then(|p| p.behind_ms).map(|ms| number(ms / 1_000)),
        heartbeat_age_seconds: facts.leader.and_then(|l| l.heartbeat_age_ms(member.id)).map(|ms| number(ms / 1_000)),
        zone: record.and_then(|r| r.pod.as_ref()?.zone.clone()),
        source: if report.is_some() { "Direct" } else { "Leader" }.to_owned(),
    }
}

fn lone_record(facts: &StatusFacts<'_>, record: &MemberRecord) -> MemberStatus {
    let report = facts.view.report(record);
    MemberStatus {
        name: record.name.clone(),
        id: record.member_id.map(|id| id.to_string()),
        role: report.map_or("Unknown", |w| w.role.as_str()).to_owned(),
        ready: false,
        version: report.map(|w| w.version.clone()),
        match_lag: None,
        lag_bytes: None,
        lag_seconds: None,
        heartbeat_age_seconds: None,
        zone: record.pod.as_ref().and_then(|p| p.zone.clone()),
        source: if report.is_some() { "Direct" } else { "None" }.to_owned(),
    }
}

/// Status, reason, message: what a condition says, before it is dated.
type ConditionText = (ConditionStatus, &'static str, String);

fn yes(reason: &'static str, message: impl Into<String>) -> ConditionText {
    (ConditionStatus::True, reason, message.into())
}
fn no(reason: &'static str, message: impl Into<String>) -> ConditionText {
    (ConditionStatus::False, reason, message.into())
}
fn unknown(reason: &'static str, message: impl Into<String>) -> ConditionText {
    (ConditionStatus::Unknown, reason, message.into())
}

/// Everything is as it was asked to be, and nothing serves.
fn asleep() -> [(&'static str, ConditionText); 13] {
    const WHY: &str = "ScaledToZero";
    let none = "all members are stopped because spec.replicas is 0; their volumes are kept";
    [
        ("Ready", yes(WHY, none)),
        ("Available", no(WHY, none)),
        ("Progressing", no(WHY, none)),
        ("Degraded", no(WHY, none)),
        ("LeaderServing", no(WHY, none)),
        ("FailoverReady", no(WHY, none)),
        ("MembershipStable", unknown(WHY, "no member is running")),
        ("TopologySatisfied", unknown(WHY, "no member is running")),
        ("StorageHealthy", unknown(WHY, "no member is running")),
        ("DataConsistent", unknown(WHY, "no member is running")),
        ("ReplicationSatisfied", unknown(WHY, "no member is running")),
        ("TransactionsInDoubt", unknown(WHY, "no member is running")),
        ("Stalled", no(WHY, none)),
    ]
}

fn conditions(facts: &StatusFacts<'_>) -> Vec<Condition> {
    let tls = facts.input.observed.tls.as_ref().map(|report| ("TLSReady", tls_ready(report)));
    let tls = tls.into_iter().chain(participants_ready(facts).map(|said| ("ParticipantsReady", said)));
    if facts.is_asleep() && facts.failure().is_none() {
        return asleep().into_iter().chain(tls).map(|(kind, said)| dated(facts, kind, said)).collect();
    }
    let available = available(facts);
    let said = [
        ("Ready", ready(facts, &available)),
        ("Available", available),
        ("Progressing", progressing(facts)),
        ("Degraded", degraded(facts)),
        ("LeaderServing", leader_serving(facts)),
        ("FailoverReady", failover_ready(facts)),
        ("MembershipStable", membership_stable(facts)),
        ("TopologySatisfied", topology_satisfied(facts)),
        ("StorageHealthy", storage_healthy(facts)),
        ("DataConsistent", data_consistent(facts)),
        ("ReplicationSatisfied", replication_satisfied(facts)),
        ("TransactionsInDoubt", transactions_in_doubt(facts)),
        ("Stalled", stalled(facts)),
    ];
    said.into_iter().chain(tls).map(|(kind, said)| dated(facts, kind, said)).collect()
}

fn tls_ready(report: &TlsReport) -> ConditionText {
    let until = report.not_after.and_then(|at| u64::try_from(at).ok()).map(|at| units::rfc3339(at * 1_000));
    match (&report.fault, &report.waits) {
        (Some(fault), _) => no("CertificateFault", fault.clone()),
        (None, Some(waits)) => yes("Rotating", waits.clone()),
        (None, None) => yes(
            "CertificatesValid",
            until.map_or_else(String::new, |until| format!("the first certificate expires at {until}")),
        ),
    }
}

fn dated(facts: &StatusFacts<'_>, kind: &str, (status, reason, message): ConditionText) -> Condition {
    let before = facts.input.previous.and_then(|p| p.condition(kind)).filter(|c| c.status == status);
    Condition {
        kind: kind.to_owned(),
        status,
        observed_generation: Some(facts.input.intent.identity().generation),
        last_transition_time: before
            .map_or_else(|| units::rfc3339(facts.input.now_ms), |c| c.last_transition_time.clone()),
        reason: reason.to_owned(),
        message,
    }
}

fn ready(facts: &StatusFacts<'_>, available: &ConditionText) -> ConditionText {
    let (status, _, why) = available;
    match (&facts.input.plan.next, status) {
        (_, _) if facts.failure().is_some() => no("ReconcileFailed", facts.failure().unwrap_or_default()),
        (Decision::Blocked(blocked), _) => no(blocked.reason(), blocked.to_string()),
        (_, ConditionStatus::Unknown) => unknown("Unreachable", why.clone()),
        // Whoever waits for this condition connects next.
        (Decision::Steady, ConditionStatus::True)
            if !facts.view.records.values().any(|r| r.pod.as_ref().is_some_and(Pod::is_behind_service)) =>
        {
            no(
                "NoEndpoints",
                "the members serve, and Kubernetes holds none of their pods to be ready, so the Services lead nowhere",
            )
        }
        (Decision::Steady, ConditionStatus::True) => {
            let voters = format!("{} voters, all caught up", facts.told.map_or(0, |w| voters(w).count()));
            let notes = facts.input.plan.report.notes.iter().cloned();
            yes("Reconciled", std::iter::once(voters).chain(notes).collect::<Vec<_>>().join("; "))
        }
        (Decision::Steady, ConditionStatus::False) => no("Unavailable", why.clone()),
        (_, ConditionStatus::False) if facts.input.plan.report.operation.is_none() => no("Unavailable", why.clone()),
        (Decision::Act(step), _) => no("OperationInProgress", format!("next step: {}", step.name())),
        (Decision::Wait(waiting), _) => no("OperationInProgress", waiting.to_string()),
    }
}

fn available(facts: &StatusFacts<'_>) -> ConditionText {
    if let Decision::Blocked(blocked @ Blocked::QuorumLost { .. }) = &facts.input.plan.next {
        return no("QuorumLost", blocked.to_string());
    }
    let has_pods = facts.view.records.values().any(|record| record.pod.is_some());
    if !has_pods && facts.input.plan.report.operation == Some(Operation::Recover) {
        return no("Recovering", "no member runs while the cluster is being recovered");
    }
    if let Some((status, reason, message)) = not_led(facts) {
        return (status, if status == ConditionStatus::False { "NoLeader" } else { reason }, message);
    }
    match facts.input.observed.probe.as_ref().filter(|p| p.age_ms <= PROBE_AGE_MS_MAX).map(|p| &p.outcome) {
        Some(Ok(_)) => yes("QuorumHealthy", "a linearizable read succeeded"),
        Some(Err(error)) => no("ProbeFailed", format!("a linearizable read failed: {error}")),
        None => unknown("Unreachable", "the operator could not try a linearizable read"),
    }
}

/// With the reason where a member runs and something keeps the operator from it.
fn no_answer(facts: &StatusFacts<'_>) -> String {
    let text = "no member answers the operator";
    let reason = |r: &MemberRecord| {
        Some(format!("{text}; the admin port of {}: {}", r.name, r.pod.as_ref()?.out_of_reach.as_ref()?))
    };
    facts.view.records.values().find_map(|r| reason(r)).unwrap_or_else(|| text.to_owned())
}

/// Why no confirmed leader is known; nothing when one is.
fn not_led(facts: &StatusFacts<'_>) -> Option<ConditionText> {
    if facts.leader.is_some() {
        return None;
    }
    let answering = facts.fresh_reports().count();
    let leads = facts.fresh_reports().filter(|w| w.role == Role::Leader).max_by_key(|w| w.term);
    Some(match leads {
        _ if answering == 0 && !facts.input.observed.unread.is_empty() => {
            unknown("Unreachable", format!("could not be read: {}", facts.input.observed.unread.join("; ")))
        }
        _ if answering == 0 && facts.view.records.is_empty() => {
            no("ElectionInProgress", "the cluster has no member yet")
        }
        _ if answering == 0 => unknown("Unreachable", no_answer(facts)),
        Some(w) if w.own_term_committed && !w.own_term_applied => no(
            "ReplayingLog",
            format!("the new leader has applied {} of {} log entries", w.applied_index, w.own_term_index),
        ),
        Some(w) if w.own_term_committed => no(
            "ElectionInProgress",
            format!("the leader has not reached a majority for {} ms", w.quorum_confirmed_age_ms),
        ),
        Some(_) | None => no("ElectionInProgress", format!("{answering} members answer, and none is the leader")),
    })
}

fn leader_serving(facts: &StatusFacts<'_>) -> ConditionText {
    not_led(facts).unwrap_or_else(|| {
        let term = facts.leader.map_or(0, |l| l.report.term);
        yes("OwnTermApplied", format!("the leader of term {term} serves requests"))
    })
}

fn failover_ready(facts: &StatusFacts<'_>) -> ConditionText {
    let Some(leader) = facts.leader else {
        return unknown("NoLeader", "there is no leader, so it is not known which members are caught up");
    };
    let voters: Vec<_> = leader.voters().collect();
    let others = || voters.iter().filter(|v| v.id != leader.id());
    let reachable = others().filter(|v| leader.is_reachable(v.id)).count();
    let caught_up = others().filter(|v| leader.is_caught_up(v.id)).count();
    let required = quorum(voters.len());
    let told = format!(
        "besides the leader, {reachable} voters are reachable and {caught_up} caught up; {required} are needed"
    );
    match (voters.len(), reachable >= required, caught_up > 0) {
        (1, _, _) => no("SingleMember", "no other voter can take over from the only one; set spec.replicas to 3"),
        (_, false, _) => no("NoMargin", told),
        (_, true, false) => no("NoCaughtUpFollower", told),
        (_, true, true) => yes("CaughtUpFollower", told),
    }
}

fn membership_stable(facts: &StatusFacts<'_>) -> ConditionText {
    let Some(leader) = facts.leader else {
        return unknown("NoLeader", "there is no leader, so the current membership is not known");
    };
    let inside = |r: &MemberRecord| leader.report.members.iter().any(|m| r.member_id == Some(m.id));
    let leaving = facts.view.records.values().filter(|r| r.retirement.is_some() && inside(r)).count();
    let learners = leader.learners().count();
    let foreign = &facts.input.plan.report.foreign;
    if !foreign.is_empty() {
        let ids: Vec<_> = foreign.iter().map(ToString::to_string).collect();
        no(
            "ConfigDrift",
            format!(
                "these members were not added by the operator: {}. Remove them, or keep them if they are meant to be there",
                ids.join(", ")
            ),
        )
    } else if learners > 0 {
        no("LearnerCatchingUp", format!("{learners} learner(s) are catching up"))
    } else if leader.is_changing() || leaving > 0 {
        no("RemovalPending", format!("{leaving} member(s) are being removed"))
    } else {
        yes("Stable", format!("the last membership change is the log entry {}", leader.config_at().index))
    }
}

/// No failure domain holds a majority.
fn topology_satisfied(facts: &StatusFacts<'_>) -> ConditionText {
    let Some(leader) = facts.leader else {
        return unknown("NoLeader", "there is no leader, so the current voters are not known");
    };
    let keys = match facts.input.intent {
        Intent::Run(cluster) => cluster.domains.clone(),
        // What is refused is not known; what is deleted is judged as by default.
        Intent::Delete(_) | Intent::Refused(_) => FailureDomainKey::all(),
    };
    let of = |key| places(facts, leader, move |pod| domain_of(pod, key));
    for key in &keys {
        let places = of(*key);
        if let Some((domain, inside)) = majority_domain(&places) {
            let reason = match key {
                FailureDomainKey::Zone => "ZoneMajority",
                FailureDomainKey::Hostname => "NodeMajority",
            };
            return no(reason, format!("{domain} holds {inside} of {} voters", places.len()));
        }
    }
    let domain_kind = |key: &FailureDomainKey| match key {
        FailureDomainKey::Zone => "zone",
        FailureDomainKey::Hostname => "node",
    };
    match keys.iter().find(|key| of(**key).iter().any(|p| p.domain.is_none())) {
        Some(key) => unknown("TopologyUnknown", format!("the {}s of some voters are not known", domain_kind(key))),
        None if keys.is_empty() => yes("Spread", "spec.topology names no failure domains"),
        None => {
            let kinds: Vec<_> = keys.iter().map(domain_kind).collect();
            yes("Spread", format!("the cluster survives the loss of any one {}", kinds.join(" or ")))
        }
    }
}

fn storage_healthy(facts: &StatusFacts<'_>) -> ConditionText {
    let told = |is: fn(&MemberReport) -> bool| {
        let mut names: Vec<_> = facts.fresh_reports().filter(|w| is(w)).map(|w| w.record.as_str()).collect();
        names.sort_unstable();
        (!names.is_empty()).then(|| names.join(", "))
    };
    if let Some(names) = told(|w| w.rot_open > 0) {
        return no(
            "CorruptionDetected",
            format!(
                "parts of the log are damaged and not repaired yet on {names}; if this lasts, use kubectl quorate replace"
            ),
        );
    }
    if let Some(names) = told(|w| w.disk_low) {
        return no("SpaceAlarm", format!("the disk is nearly full on {names}; raise spec.storage.size"));
    }
    let shortfall = match facts.input.intent {
        Intent::Run(cluster) => cluster.memory_shortfall(),
        Intent::Delete(_) | Intent::Refused(_) => None,
    };
    match told(|_| true) {
        Some(_) if shortfall.is_some() => yes("MemoryBelowQuota", shortfall.unwrap_or_default()),
        Some(_) => yes("Healthy", "every member that answers has free disk space and an undamaged log"),
        None => unknown("Unreachable", "no member answers the operator"),
    }
}

/// Whether writes reach everybody whom `spec.replication` asks for.
fn replication_satisfied(facts: &StatusFacts<'_>) -> ConditionText {
    let Some(leader) = facts.leader else {
        return unknown("NoLeader", "there is no leader, so nothing is written");
    };
    let Some(ReplicationHealth { policy, is_satisfied, is_degraded, missing }) = &leader.report.replication else {
        return unknown("NotTold", "the leader does not say whom its writes reach");
    };
    let missing = missing.join(", ");
    match (is_satisfied, is_degraded) {
        (true, _) => yes("PolicyMet", format!("every write reaches the members that {policy} asks for")),
        (false, true) => no(
            "Degraded",
            format!(
                "writes are acknowledged without {missing}, as spec.replication.onUnavailable is Degrade; {policy} asks for it"
            ),
        ),
        (false, false) => no(
            "WritesWait",
            format!("writes wait for {missing}, which {policy} asks for; bring it back, or change spec.replication"),
        ),
    }
}

/// What was prepared for another cluster, and waits for its word for longer than it takes while all is well.
fn transactions_in_doubt(facts: &StatusFacts<'_>) -> ConditionText {
    let Some(leader) = facts.leader else {
        return unknown("NoLeader", "there is no leader, so nobody settles transactions");
    };
    let Some(TransactionsReport { in_doubt, in_doubt_since_ms, .. }) = &leader.report.transactions else {
        return unknown("NotTold", "the leader does not tell of transactions with other clusters");
    };
    let is_long = |since: &u64| facts.input.now_ms.saturating_sub(*since) >= DOUBT_MS_MIN;
    match in_doubt_since_ms.filter(is_long) {
        None => no("NoneInDoubt", "no transaction with another cluster waits for its outcome"),
        Some(since) => yes(
            "OutcomeUnknown",
            format!(
                "{in_doubt} transactions wait for another cluster to tell their outcome, the oldest since {} ({} s); their keys are \
                 locked. Bring that cluster back; `kubectl quorate tx list` shows them",
                units::rfc3339(since),
                facts.input.now_ms.saturating_sub(since) / 1_000
            ),
        ),
    }
}

fn participant(found: &FoundParticipant) -> ParticipantStatus {
    let FoundParticipant { name, standing } = found;
    let message = match standing {
        Standing::Ready(_) => None,
        Standing::NotSeenYet => Some("the operator has not looked at this cluster yet".to_owned()),
        Standing::Lacks(_, why) => Some(why.clone()),
    };
    ParticipantStatus { name: name.clone(), ready: message.is_none(), message }
}

/// Nothing for a cluster that has no transactions with others.
fn participants_ready(facts: &StatusFacts<'_>) -> Option<ConditionText> {
    let all = &facts.participants;
    let lacking = all.iter().filter_map(|one| match &one.standing {
        Standing::Lacks(reason, why) => Some((*reason, why.as_str())),
        Standing::Ready(_) | Standing::NotSeenYet => None,
    });
    let lacking: Vec<_> = lacking.collect();
    let names: Vec<_> = all.iter().map(|one| one.name.as_str()).collect();
    match lacking.first() {
        _ if all.is_empty() => None,
        Some((reason, _)) => Some(no(reason, lacking.iter().map(|(_, why)| *why).collect::<Vec<_>>().join("; "))),
        None if all.iter().any(|one| one.standing == Standing::NotSeenYet) => {
            Some(unknown("NotSeenYet", "the operator has not looked at all of these clusters yet"))
        }
        None => Some(yes("Known", format!("transactions with {} are possible", names.join(", ")))),
    }
}

/// What the auditor inside the cluster found.
fn data_consistent(facts: &StatusFacts<'_>) -> ConditionText {
    match facts.fresh_reports().find(|report| !report.consistency_violation.is_empty()) {
        Some(report) => no(
            "ViolationFound",
            format!(
                "{}; stop writing to the cluster, keep its volumes, and replace the member that is named",
                report.consistency_violation
            ),
        ),
        None => match facts.leader {
            Some(leader) if is_audited(facts, leader.report) => {
                yes("NoViolation", "the members agree, and reads see what was written before them")
            }
            Some(leader) if leader.report.led_ms <= AUDIT_AGE_MS_MAX => {
                unknown("NotAudited", "the first audit of this leader has not ended yet")
            }
            Some(_) => unknown(
                "NotAudited",
                format!(
                    "no audit has ended for {} min; audits need all members on a version that has them, and --audit-interval above 0",
                    AUDIT_AGE_MS_MAX / 60_000
                ),
            ),
            None => unknown("NoLeader", "there is no leader, so nothing is audited"),
        },
    }
}

/// What the leader before this one found still holds for a while. Members of earlier versions audit and do not tell when.
fn is_audited(facts: &StatusFacts<'_>, leader: &MemberReport) -> bool {
    let before = facts.input.previous.and_then(|p| p.condition("DataConsistent"));
    let was_audited = before.is_some_and(|c| c.status == ConditionStatus::True);
    let is_new = leader.led_ms <= AUDIT_AGE_MS_MAX;
    leader.audit_age_ms.is_none_or(|age| age <= AUDIT_AGE_MS_MAX) || (is_new && was_audited)
}

/// The first member whose pod is refused or cannot start, and why.
fn refused(facts: &StatusFacts<'_>) -> Option<String> {
    let record = facts.view.records.values().find(|r| ClusterView::refusal(r).is_some())?;
    Some(format!("{}: {}", record.name, ClusterView::why_down(record)))
}

fn degraded(facts: &StatusFacts<'_>) -> ConditionText {
    if let Some(failure) = facts.failure() {
        return yes("ReconcileFailed", failure);
    }
    if let Decision::Blocked(blocked @ (Blocked::CanaryFailed { .. } | Blocked::QuorumLost { .. })) =
        &facts.input.plan.next
    {
        return yes("MemberUnhealthy", blocked.to_string());
    }
    if let Some(refused) = refused(facts) {
        return yes("PodRejected", refused);
    }
    let Some(leader) = facts.leader else {
        return match not_led(facts) {
            Some((ConditionStatus::Unknown, reason, message)) => unknown(reason, message),
            _ if facts.input.observed.objects.bootstrapped.is_none() => {
                no("Bootstrapping", "the cluster is being created")
            }
            _ => yes("MemberUnhealthy", "the cluster has no leader"),
        };
    };
    let behind: Vec<_> = leader.voters().filter(|v| !leader.is_caught_up(v.id)).map(|v| v.name.as_str()).collect();
    if !behind.is_empty() {
        return yes("MemberUnhealthy", format!("these members are not caught up: {}", behind.join(", ")));
    }
    if let (ConditionStatus::False, reason, message) = storage_healthy(facts) {
        return yes(reason, message);
    }
    // They serve on today. Nobody looks at the certificates again before the day on which nobody can connect.
    match facts.input.observed.tls.as_ref().and_then(|report| report.fault.clone()) {
        Some(fault) => yes("CertificateFault", fault),
        None => no("AllCaughtUp", "every voter is caught up"),
    }
}

fn progressing(facts: &StatusFacts<'_>) -> ConditionText {
    let plan = facts.input.plan;
    let moving = match plan.report.operation {
        Some(Operation::Bootstrap) => "Bootstrapping",
        Some(Operation::ScaleOut | Operation::ScaleIn) => "Scaling",
        Some(Operation::Upgrade) => "Upgrading",
        Some(Operation::ReplaceMember) => "Replacing",
        Some(Operation::ScaleToZero) => "ScalingToZero",
        Some(Operation::Delete) => "Deleting",
        Some(Operation::Recover) => "Recovering",
        Some(Operation::ExpandVolume) | None => "Reconciling",
    };
    match &plan.next {
        Decision::Steady => no("Idle", "there is nothing to do"),
        Decision::Act(step) => yes(moving, format!("next step: {}", step.name())),
        Decision::Wait(waiting) => yes(moving, waiting.to_string()),
        Decision::Blocked(blocked) => no(blocked.reason(), blocked.to_string()),
    }
}

/// How long the step at hand has been the next one, if that is too long.
fn overdue_ms(facts: &StatusFacts<'_>) -> Option<u64> {
    let Intent::Run(cluster) = facts.input.intent else { return None };
    let since = operation(facts)?.since.as_deref().and_then(units::unix_ms)?;
    let age = facts.input.now_ms.saturating_sub(since);
    (age > cluster.progress_deadline_ms).then_some(age)
}

fn stalled(facts: &StatusFacts<'_>) -> ConditionText {
    match &facts.input.plan.next {
        // What was asked for.
        Decision::Blocked(
            blocked @ (Blocked::Paused { .. } | Blocked::MemberFenced { .. } | Blocked::ApprovalNeeded { .. }),
        ) => no(blocked.reason(), blocked.to_string()),
        Decision::Blocked(blocked) => yes(blocked.reason(), blocked.to_string()),
        Decision::Act(_) | Decision::Wait(_) if overdue_ms(facts).is_some() => {
            let minutes = overdue_ms(facts).unwrap_or_default() / 60_000;
            yes(
                "DeadlineExceeded",
                format!("the current step has taken {minutes} min; the condition Progressing says what it waits for"),
            )
        }
        Decision::Wait(Waiting::NoLeader { .. }) if refused(facts).is_some() => yes(
            "PodRejected",
            format!("{}; correct or revert the setting that causes this", refused(facts).unwrap_or_default()),
        ),
        Decision::Wait(waiting @ Waiting::StepRefused { .. }) => yes(waiting.reason(), waiting.to_string()),
        Decision::Steady | Decision::Act(_) | Decision::Wait(_) => no("NotStalled", "the operator needs no help"),
    }
}
