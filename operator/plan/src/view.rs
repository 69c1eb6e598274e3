//! Derives facts from an observation: the leader, the caught-up members, and the state of each member record
//! (StatefulSet).
//!
//! The planner decides whether a disruption is safe only from the leader's replication progress and from recent member
//! reports, never from pod readiness. A member whose state is unknown does not count as available.
//!
//! A terminating pod never counts toward a quorum, even if it responds, because it will be gone
//! before the next step finishes.

use std::collections::BTreeMap;

use quorate_api::ConditionReason;
use quorate_api::units::counted;

use crate::model::host::{NodeHealth, NodeState};
use crate::model::member::{
    ClusterId, ConfigId, Deletion, MemberId, MemberRecord, PodPhase, PodReadiness, Termination, Volume,
};
use crate::model::member_report::{ConfigMember, MemberProgress, MemberReport, Role};
use crate::model::observation::Observation;
use crate::model::pod_fault::{ExitCause, RefusalCause, Unreachable};

/// Maximum age of a member report on which a step may be based. With WAN timing, this allows a leader to miss two
/// confirmations of its leadership.
pub const EVIDENCE_AGE_MS_MAX: u64 = 3_000;
/// A leader that no majority has confirmed for longer than this may have been replaced.
pub const CONFIRMED_AGE_MS_MAX: u64 = 2_000;
/// The largest lag, in entries, at which a member counts as caught up and a learner is promoted. A follower under full
/// load has a few hundred entries in flight, and sending a thousand entries takes well under a second.
pub const LAG_ENTRIES_MAX: u64 = 1_000;

/// A pod that is still terminating this long after its grace period is stuck.
const HANGS_AFTER_MS: u64 = 60_000;

/// An observation with its member records indexed by name and its leader identified.
#[derive(Debug)]
pub struct ClusterView<'a> {
    pub observed: &'a Observation,
    /// The member records, by name.
    pub records: BTreeMap<&'a str, &'a MemberRecord>,
    pub leader: Option<ConfirmedLeader<'a>>,
}

/// A leader that a majority has confirmed recently, and that has committed and applied an entry of its own term.
#[derive(Debug, Clone, Copy)]
pub struct ConfirmedLeader<'a> {
    pub report: &'a MemberReport,
    records: &'a [MemberRecord],
}

/// What is known about a started member's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskState {
    /// The member has never run, so its disk is empty.
    Fresh,
    Sound,
    /// The volume is missing or being deleted, or the member reports that it is unusable.
    Lost,
}

impl<'a> ClusterView<'a> {
    pub fn new(observed: &'a Observation) -> ClusterView<'a> {
        let records = observed.records.iter().map(|r| (r.name.as_str(), r)).collect();
        let leader = confirmed_leader(observed);
        ClusterView { observed, records, leader }
    }

    /// Returns the report from the member's current pod, if that report is recent enough.
    pub fn report(&self, record: &MemberRecord) -> Option<&'a MemberReport> {
        let pod = record.pod.as_ref()?;
        let fresh =
            |w: &&MemberReport| w.record == record.name && w.pod_uid == pod.uid && w.age_ms <= EVIDENCE_AGE_MS_MAX;
        self.observed.reports.iter().find(fresh)
    }

    /// Returns the volume that is annotated with the UID of this member record (StatefulSet).
    pub fn volume(&self, record: &MemberRecord) -> Option<&'a Volume> {
        self.observed.volumes.iter().find(|v| v.record == record.name && v.record_uid == record.uid)
    }

    pub fn disk(&self, record: &MemberRecord) -> DiskState {
        if self.report(record).is_some_and(|w| !w.fault.is_empty()) {
            return DiskState::Lost;
        }
        match (record.start, self.volume(record)) {
            (None, _) => DiskState::Fresh,
            (Some(_), Some(volume)) if volume.deletion == Deletion::No => DiskState::Sound,
            (Some(_), _) => DiskState::Lost,
        }
    }

    /// Returns the report with the newest committed configuration. That is the leader's report, if there is a leader.
    pub fn configuration(&self) -> Option<&'a MemberReport> {
        // A member that restarts without a quorum reports the configuration of its last checkpoint, which may be from
        // before its peers joined. A report is therefore used only if it lists every member that has been started and
        // is not marked for removal.
        let joined = || self.records.values().filter(|r| r.start.is_some() && r.retirement.is_none());
        let is_current = |w: &&MemberReport| joined().all(|r| w.members.iter().any(|m| m.name == r.name));
        let with_config =
            || self.observed.reports.iter().filter(|w| w.age_ms <= EVIDENCE_AGE_MS_MAX && !w.members.is_empty());
        self.leader
            .map(|l| l.report)
            .or_else(|| with_config().max_by_key(|w| (w.config_at, w.record.as_str())).filter(is_current))
    }

    /// Returns whether the pod's status proves that the member's process is not running, and no other member has heard
    /// from this member. Being unreachable is not proof by itself.
    pub fn is_proven_down(&self, record: &MemberRecord) -> bool {
        let Some(pod) = &record.pod else { return false };
        let is_heard = |leader: &ConfirmedLeader<'_>| record.member_id.is_some_and(|id| leader.is_reachable(id));
        if self.report(record).is_some() || self.leader.as_ref().is_some_and(is_heard) {
            return false;
        }
        let idle = match pod.phase {
            PodPhase::Pending | PodPhase::Ended => true,
            PodPhase::Running => pod.waiting_reason.is_some(),
            PodPhase::Unknown => false,
        };
        idle && pod.readiness == PodReadiness::NotReady
    }

    /// Whether the member is certainly not running, so that changing its template interrupts nothing.
    pub fn is_idle(&self, record: &MemberRecord) -> bool {
        record.pod.is_none() || self.is_proven_down(record)
    }

    /// Whether the pod is stuck terminating.
    pub fn hangs(record: &MemberRecord, now_ms: u64) -> bool {
        let ends_ms = record.pod.as_ref().and_then(|pod| pod.ends_ms);
        ends_ms.is_some_and(|at| now_ms.saturating_sub(at) > HANGS_AFTER_MS)
    }

    /// Explains why the pod [`hangs`](ClusterView::hangs).
    pub fn why_stuck(record: &MemberRecord) -> String {
        match record.pod.as_ref().and_then(|pod| pod.finalizer.as_ref()) {
            Some(finalizer) => format!("the finalizer {finalizer} holds the pod; check the controller that has set it"),
            None => "the pod's node is not responding".to_owned(),
        }
    }

    /// Whether the pod is terminating. The member may still answer for a while.
    pub fn is_ending(record: &MemberRecord) -> bool {
        record.pod.as_ref().is_some_and(|pod| pod.termination == Termination::Terminating)
    }

    /// Returns the reason why the pod cannot be created or cannot start. Returns `None` during a normal start.
    pub fn refusal(record: &MemberRecord) -> Option<&str> {
        match &record.pod {
            Some(pod) => pod.waiting_reason.as_deref(),
            None => record.refused.as_ref().map(|refusal| refusal.message.as_str()),
        }
    }

    /// Returns the cause if a node, and not the spec, keeps the member down.
    pub fn node_fault(record: &MemberRecord) -> Option<(ConditionReason, String)> {
        let pod = record.pod.as_ref()?;
        match (&pod.node, &pod.node_state) {
            (Some(_), Some(NodeState { name, health: NodeHealth::Deleted })) => {
                Some((ConditionReason::NodeNotReady, format!("its node {name} no longer exists")))
            }
            (Some(node), _) => (pod.phase == PodPhase::Unknown).then(|| {
                (
                    ConditionReason::NodeNotReady,
                    format!("its node {node} is not ready; see kubectl describe node {node}"),
                )
            }),
            (None, Some(node)) => awaited_node_fault(node),
            (None, None) => unknown_node_fault(record),
        }
    }

    /// Returns the cause if the member's surroundings keep it from serving: its node, or DNS.
    pub fn outside_fault(&self, record: &MemberRecord) -> Option<(ConditionReason, String)> {
        let Some(report) = self.report(record) else { return ClusterView::node_fault(record) };
        let url = report.unresolved_peer_url.as_ref().filter(|_| !report.ready)?;
        Some((
            ConditionReason::DNSFailure,
            format!("DNS does not resolve its peers, such as {url}; check the DNS service of Kubernetes"),
        ))
    }

    /// Uses the pod's status to explain why a member does not answer.
    pub fn why_down(record: &MemberRecord) -> String {
        if let Some((_, cause)) = ClusterView::node_fault(record) {
            return cause;
        }
        match &record.pod {
            None => match &record.refused {
                Some(refusal) => format!("its pod was refused: {}", refusal.message),
                None => "the pod does not exist yet".to_owned(),
            },
            Some(pod) => {
                let reason = pod.waiting_reason.clone().unwrap_or_else(|| match pod.phase {
                    PodPhase::Pending => "its pod is pending".to_owned(),
                    PodPhase::Ended => "its process ended".to_owned(),
                    PodPhase::Unknown => "the pod's node is not responding".to_owned(),
                    PodPhase::Running => match &pod.out_of_reach {
                        Some(Unreachable { message: why, .. }) => {
                            format!("its admin port does not answer, although its pod was last seen running: {why}")
                        }
                        None => "it is starting".to_owned(),
                    },
                });
                let reason = match &record.refused {
                    Some(refusal) => format!("{reason}: {}", refusal.message),
                    None => reason,
                };
                // A clean exit does not explain why the member is down.
                let Some(exit) = pod.last_exit.as_ref().filter(|exit| exit.cause != ExitCause::Completed) else {
                    return reason;
                };
                let message = exit.message.as_ref().map(|message| format!(" ({message})")).unwrap_or_default();
                format!("{reason}, last exit {}{message}, {}", exit.reason, counted(pod.restarts, "restart"))
            }
        }
    }
}

/// Returns the fault of the node for which a pending pod waits, because its volume is there.
fn awaited_node_fault(NodeState { name, health }: &NodeState) -> Option<(ConditionReason, String)> {
    let (reason, fault) = match health {
        NodeHealth::Ready => return None,
        NodeHealth::Cordoned => {
            (ConditionReason::NodeCordoned, "is cordoned; uncordon the node when its maintenance is over".to_owned())
        }
        NodeHealth::NotReady => {
            (ConditionReason::NodeNotReady, format!("is not ready; see kubectl describe node {name}"))
        }
        NodeHealth::Deleted => (ConditionReason::NodeNotReady, "no longer exists".to_owned()),
    };
    Some((reason, format!("its volume is on node {name}, which {fault}")))
}

/// Returns the fault of a pending pod whose node is not known. The scheduler's summary covers all nodes, so a cordon
/// counts only if no node fails the pod's own demands.
fn unknown_node_fault(record: &MemberRecord) -> Option<(ConditionReason, String)> {
    let summary = &record.refused.as_ref()?.message;
    let may_be_spec =
        record.is_refused_for(RefusalCause::Resources) || record.is_refused_for(RefusalCause::NodeAffinity);
    let cause = "it waits for a cordoned node; uncordon the node when its maintenance is over";
    (record.is_refused_for(RefusalCause::Cordon) && !may_be_spec)
        .then(|| (ConditionReason::NodeCordoned, format!("{cause} (the scheduler reports: {summary})")))
}

/// Returns the confirmed leader with the highest term. If there is no confirmed leader, the current membership is
/// unknown.
fn confirmed_leader(observed: &Observation) -> Option<ConfirmedLeader<'_>> {
    let ours = |id: ClusterId| observed.objects.bootstrapped.is_none_or(|bootstrapped| bootstrapped == id);
    let confirmed = |w: &&MemberReport| {
        w.role == Role::Leader
            && w.own_term_committed
            && w.own_term_applied
            && w.age_ms <= EVIDENCE_AGE_MS_MAX
            && w.quorum_confirmed_age_ms <= CONFIRMED_AGE_MS_MAX
            && w.fault.is_empty()
            && ours(w.cluster_id)
            && w.members.iter().any(|m| m.id == w.member_id)
    };
    observed
        .reports
        .iter()
        .filter(confirmed)
        .max_by_key(|w| w.term)
        .map(|report| ConfirmedLeader { report, records: &observed.records })
}

impl<'a> ConfirmedLeader<'a> {
    pub fn id(&self) -> MemberId {
        self.report.member_id
    }

    pub fn config_at(&self) -> ConfigId {
        self.report.config_at
    }

    /// Whether the leader chooses among several successors, and honors a preference for a zone.
    pub fn chooses_successor(&self) -> bool {
        crate::parse::major_and_minor(&self.report.cluster_version) >= Some(quorate_member::ClusterVersion::V0_8)
    }

    /// Whether a membership change is uncommitted or joint. No further change is decided until it is complete.
    pub fn is_changing(&self) -> bool {
        self.report.change_in_flight || self.report.joint
    }

    pub fn member(&self, id: MemberId) -> Option<&'a ConfigMember> {
        self.report.members.iter().find(|m| m.id == id && !m.is_outgoing)
    }

    pub fn voters(&self) -> impl Iterator<Item = &'a ConfigMember> {
        self.report.members.iter().filter(|m| !m.is_learner && !m.is_outgoing)
    }

    pub fn learners(&self) -> impl Iterator<Item = &'a ConfigMember> {
        self.report.members.iter().filter(|m| m.is_learner)
    }

    /// The leader's replication progress for this member.
    pub fn progress(&self, id: MemberId) -> Option<&'a MemberProgress> {
        self.report.progress.iter().find(|p| p.member_id == id)
    }

    /// The number of committed entries that the member lacks. None if it has not answered the leader recently.
    pub fn lag(&self, id: MemberId) -> Option<u64> {
        if id == self.id() {
            return Some(0);
        }
        let progress = self.progress(id)?;
        let heard =
            progress.active && progress.last_ack_age_ms.saturating_add(self.report.age_ms) <= EVIDENCE_AGE_MS_MAX;
        heard.then(|| self.report.commit_index.saturating_sub(progress.matched))
    }

    /// Whether the member is caught up. A member whose pod is terminating does not count, although it may still serve
    /// for a while.
    pub fn is_caught_up(&self, id: MemberId) -> bool {
        self.lag(id).is_some_and(|lag| lag <= LAG_ENTRIES_MAX) && !self.is_ending(id)
    }

    fn is_ending(&self, id: MemberId) -> bool {
        self.records.iter().any(|r| r.member_id == Some(id) && ClusterView::is_ending(r))
    }

    /// A lower bound on the time since the member last responded to the leader. The leader's clock measures it, so the
    /// operator's restarts and clock do not affect it. A new leader counts from the start of its term.
    pub fn silence_ms(&self, id: MemberId) -> u64 {
        let progress = self.progress(id);
        progress.filter(|p| !p.active).map_or(0, |p| p.last_ack_age_ms.min(self.report.led_ms))
    }

    /// Time since the member last answered the leader, or since the start of the term if it never did.
    pub fn heartbeat_age_ms(&self, id: MemberId) -> Option<u64> {
        let progress = self.progress(id)?;
        Some(if progress.last_ack_age_ms == u64::MAX { self.report.led_ms } else { progress.last_ack_age_ms })
    }

    pub fn is_reachable(&self, id: MemberId) -> bool {
        self.lag(id).is_some()
    }

    /// The highest log index that is durable at the member, as verified by the leader.
    pub fn matched(&self, id: MemberId) -> u64 {
        self.progress(id).map_or(0, |p| p.matched)
    }

    pub fn caught_up_count(&self) -> usize {
        self.voters().filter(|v| self.is_caught_up(v.id)).count()
    }
}

/// The size of a majority.
pub fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the disruption budget's `minAvailable` for this number of voters. The value is the number of voters minus
/// one, but at least a quorum.
///
/// The disruption budget uses an absolute `minAvailable`, because `maxUnavailable: 1` allows further evictions while
/// the number of pods changes.
pub fn budget_floor(voters: usize) -> u32 {
    let floor = quorum(voters).max(voters.saturating_sub(1));
    u32::try_from(floor).expect("a configuration has fewer than 2^32 voters")
}
