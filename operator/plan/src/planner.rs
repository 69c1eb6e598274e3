//! One planning pass: concerns in order of precedence, the first that has something to do decides.
//!
//! A concern returns nothing when it has nothing to do, a step, or why it must wait. A wait that need not stop the rest (a pod
//! that takes long to end) is kept aside and becomes the answer only when nobody else has one.

use quorate_api::{PodDisruptionBudget, names};

use crate::approval::hold_for_approval;
use crate::bootstrap::{bootstrap, seal_and_activate};
use crate::delete::{let_go, plan_deletion};
use crate::intent::{Intent, ValidatedCluster};
use crate::manual_requests::{fence_asked, report_fenced, restart_asked, transfer_asked};
use crate::membership::{
    clean_up_removed, grow, leads_alone_and_leaves, mark_leavers, move_volumes, record_ids, remember, remove_retiring,
    restore_records, shrink, shrink_down, start_stopped, successor,
};
use crate::observation::{MemberId, MemberRecord, Observation, Presence, Running, Volume};
use crate::preview::preview;
use crate::recovery::adoption::adopt;
use crate::recovery::rebuild::{rebuild, report_committed};
use crate::recovery::restore::{delete_superseded, finish_restore};
use crate::repair::{RESTART_MS_MAX, Replaced, awaited};
use crate::report::{Blocked, Decision, Operation, Plan, Report, Waiting};
use crate::rollout::{heal_without_leader, roll};
use crate::scale_to_zero::scale_to_zero;
use crate::settings::configure;
use crate::step::{MemberStep, ObjectStep, RecordRef, Step, VolumeRef};
use crate::view::{ClusterView, ConfirmedLeader, DiskState, quorum};
use crate::volumes::{await_growth, finish_volumes, grow_volumes};

/// What a concern has to say; nothing when it has nothing to do.
pub(crate) type Next = Option<Decision>;

/// One pass over one observation.
pub(crate) struct Pass<'a> {
    pub cluster: &'a ValidatedCluster,
    pub view: ClusterView<'a>,
    pub now_ms: u64,
    pub seed: u64,
    pub template_hash: String,
    /// The voter that is being replaced while it stays.
    pub replaced: Option<Replaced<'a>>,
    /// Waits that stop nothing else.
    pub aside: Vec<Waiting>,
    pub report: Report,
}

/// Chooses at most one step that moves the cluster toward the intent.
///
/// Pure: equal arguments give equal plans. `now_ms` counts milliseconds since the Unix epoch; `seed` is
/// `quorate_api::names::seed(uid)`, from which new members' names follow, so that two planners with one observation ask for the
/// same name and the second gets a conflict.
pub fn plan(intent: &Intent, observed: &Observation, now_ms: u64, seed: u64) -> Plan {
    match intent {
        _ if observed.objects.namespace_ends => let_go(observed),
        Intent::Delete(policy) => plan_deletion(policy, observed, now_ms),
        Intent::Refused(refused) => {
            let next = Decision::Blocked(Blocked::InvalidSpec { problems: refused.problems.clone() });
            Plan { next, upcoming: Vec::new(), report: Report::default() }
        }
        Intent::Run(cluster) => plan_run(cluster, observed, now_ms, seed),
    }
}

fn plan_run(cluster: &ValidatedCluster, observed: &Observation, now_ms: u64, seed: u64) -> Plan {
    // A caller may have filled them in already, which changes nothing.
    let cluster = &cluster.clone().with_defaults(observed);
    let mut pass = Pass {
        cluster,
        view: ClusterView::new(observed),
        now_ms,
        seed,
        template_hash: cluster.template_hash(),
        replaced: None,
        aside: Vec::new(),
        report: Report::default(),
    };
    let decided = decide(&mut pass);
    note_transactions(&mut pass);
    let held = hold_if_paused(cluster, decided);
    let next = hold_for_approval(&mut pass, held);
    report_committed(&mut pass, &next);
    let upcoming = preview(&pass, &next);
    Plan { next, upcoming, report: pass.report }
}

/// Fewer members hold what other clusters wait for. It is safe as long as a majority of them stays, and worth a word before.
fn note_transactions(pass: &mut Pass<'_>) {
    let report = pass.view.leader.and_then(|leader| leader.report.transactions.as_ref());
    let count = report.map_or(0, |report| report.in_doubt + report.open);
    if count > 0 && pass.report.operation == Some(Operation::ScaleIn) {
        pass.report.notes.push(format!(
            "{count} transactions with other clusters are not over, and fewer members will hold them; `kubectl quorate tx list` shows them"
        ));
    }
}

fn hold_if_paused(cluster: &ValidatedCluster, decided: Decision) -> Decision {
    match decided {
        Decision::Act(step) if cluster.paused => Decision::Blocked(Blocked::Paused { step: step.name() }),
        other => other,
    }
}

fn decide(pass: &mut Pass<'_>) -> Decision {
    if let Some(what) = pass.view.observed.unread.first() {
        return Decision::Wait(Waiting::ObservationIncomplete { what: what.clone() });
    }
    let first: [fn(&mut Pass<'_>) -> Next; 10] = [
        adopt,
        shared_objects,
        delete_superseded,
        rebuild,
        finish_restore,
        budget,
        scale_to_zero,
        bootstrap,
        start_stopped,
        grow_volumes,
    ];
    if let Some(decision) = first.iter().find_map(|concern| concern(pass)) {
        return decision;
    }
    let Some(leader) = pass.view.leader else { return without_leader(pass) };
    let then: [fn(&mut Pass<'_>, ConfirmedLeader<'_>) -> Next; 20] = [
        record_ids,
        seal_and_activate,
        restore_records,
        mark_leavers,
        clean_up_removed,
        configure,
        change_in_flight,
        transfer_asked,
        fence_asked,
        restart_asked,
        remove_retiring,
        grow,
        shrink_down,
        roll,
        shrink,
        move_volumes,
        finish_volumes,
        await_members,
        await_growth,
        report_fenced,
    ];
    let decided = then.iter().find_map(|concern| {
        let decision = concern(pass, leader)?;
        let is_put_off = matches!(&decision, Decision::Act(step) if pass.is_put_off(step));
        (!is_put_off).then_some(decision)
    });
    decided.unwrap_or_else(|| pass.aside.first().cloned().map_or(Decision::Steady, Decision::Wait))
}

fn shared_objects(pass: &mut Pass<'_>) -> Next {
    let objects = &pass.view.observed.objects;
    if objects.finalizer == Presence::Absent {
        return act(ObjectStep::AddFinalizer);
    }
    let (hash, policy) = (pass.cluster.objects_hash(), pass.cluster.policy_hash(&objects.home));
    let is_there =
        objects.applied_hash.as_ref() == Some(&hash) && objects.policy_hash == policy && objects.unserved.is_empty();
    // Nobody founds a cluster before it is known who may reach it.
    let is_founded = objects.bootstrapped.is_some();
    let step = ObjectStep::ApplyObjects { hash, policy, unserved: objects.unserved.clone() }.into();
    if is_there || (is_founded && pass.is_put_off(&step)) {
        return None;
    }
    act(step)
}

/// The floor of voters that evictions by others must leave: raised before growth, lowered after the shrink.
///
/// An integer, since `maxUnavailable: 1` of a size that changes has let drains take more; never below the quorum.
pub fn budget_floor(voters: usize) -> u32 {
    let floor = quorum(voters).max(voters.saturating_sub(1));
    u32::try_from(floor).expect("at most nine voters are wanted, and a configuration is smaller than 2^32")
}

fn budget(pass: &mut Pass<'_>) -> Next {
    let current = pass.view.observed.objects.budget_min_available;
    let beside = |leader| usize::from(leads_alone_and_leaves(pass, leader));
    let active = pass.view.leader.map(|leader| leader.voters().count() + beside(leader));
    let replicas = pass.cluster.replicas;
    // Whoever wakes without a budget may be more than are wanted now.
    let is_waking = active.is_none() && current.is_none() && replicas > 0;
    let waking = if is_waking { pass.view.records.values().filter(|r| r.member_id.is_some()).count() } else { 0 };
    let wanted = match pass.cluster.budget {
        PodDisruptionBudget::Disabled => None,
        PodDisruptionBudget::Enabled => {
            let voters = active.unwrap_or(waking).max(if is_growth_stuck(pass) { 0 } else { replicas });
            (voters > 0).then(|| budget_floor(voters))
        }
    };
    // Without a leader the active size is unknown: the budget may be raised, never lowered. Asleep there is nobody to evict, and a
    // budget would be broken for ever.
    let raises = wanted > current;
    let has_pods = pass.view.records.values().any(|record| record.pod.is_some());
    let is_asleep = replicas == 0 && !has_pods && !pass.cluster.paused;
    let known = active.is_some() || is_asleep || pass.cluster.budget == PodDisruptionBudget::Disabled;
    let step = ObjectStep::SetBudget { min_available: wanted }.into();
    (wanted != current && (raises || known) && !pass.is_put_off(&step)).then_some(Decision::act(step))
}

/// A new member cannot start. A budget for the larger size would block all drains; it is raised again before the member is promoted.
fn is_growth_stuck(pass: &Pass<'_>) -> bool {
    let Some(leader) = pass.view.leader.filter(|leader| !leader.is_changing()) else { return false };
    let voters = pass.voter_records(leader);
    let mut joining = pass.records().into_iter().filter(|r| r.retirement.is_none() && !voters.contains(r)).peekable();
    let is_stuck = |r: &MemberRecord| pass.view.is_idle(r) && pass.now_ms.saturating_sub(r.created_ms) > RESTART_MS_MAX;
    joining.peek().is_some() && joining.all(is_stuck)
}

/// Nobody may be asked about membership: only what cannot hurt is done.
fn without_leader(pass: &mut Pass<'_>) -> Decision {
    if let Some(decision) = heal_without_leader(pass).or_else(|| remember(pass)) {
        return decision;
    }
    let lost = |r: &&MemberRecord| pass.view.disk(r) == DiskState::Lost;
    let records = pass.records();
    let answering = records.iter().filter(|r| pass.view.report(r).is_some()).count();
    let Some(report) = pass.view.configuration() else {
        // The voters are not known. At most one member is a learner, and it may be among the lost ones.
        let may_vote = |r: &&MemberRecord| r.start.is_some() && !(r.retirement.is_some() && lost(r));
        let started: Vec<_> = records.iter().copied().filter(may_vote).collect();
        let with_disk = started.iter().filter(|r| !lost(r)).count();
        let fewest_voters = started.len().saturating_sub(usize::from(started.len() != pass.cluster.replicas));
        if with_disk < quorum(fewest_voters) {
            let voters = if started.is_empty() { pass.cluster.replicas } else { started.len() };
            return Decision::Blocked(Blocked::QuorumLost { with_disk, quorum: quorum(voters) });
        }
        return Decision::Wait(Waiting::NoLeader { answering, voters: started.len() });
    };
    let voters: Vec<_> = report.members.iter().filter(|m| !m.is_learner && !m.is_outgoing).collect();

    let has_vanished = |name: &str| {
        names::is_member_of(&pass.cluster.identity.name, name)
            && !pass.view.records.contains_key(name)
            && pass.view.observed.volumes.iter().all(|volume| volume.record != name)
    };
    let gone =
        voters.iter().filter(|m| pass.record_of(m.id).map_or_else(|| has_vanished(&m.name), |r| lost(&r))).count();
    let (with_disk, quorum) = (voters.len() - gone, quorum(voters.len()));
    if with_disk < quorum {
        return Decision::Blocked(Blocked::QuorumLost { with_disk, quorum });
    }
    Decision::Wait(Waiting::NoLeader { answering, voters: voters.len() })
}

fn change_in_flight(_: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    leader.is_changing().then_some(Decision::Wait(Waiting::ChangeInFlight))
}

/// Members that are not back yet.
fn await_members(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    for record in pass.view.records.values() {
        let serves = pass.view.report(record).is_some_and(|w| w.ready);
        let back = serves && record.member_id.is_some_and(|id| leader.is_caught_up(id));
        let stays = pass.is_fenced(record) && record.running == Running::Stopped;
        if !back && !stays && record.retirement.is_none() {
            return Some(Decision::Wait(awaited(pass, leader, record)));
        }
    }
    None
}

impl<'a> Pass<'a> {
    /// By name.
    pub fn records(&self) -> Vec<&'a MemberRecord> {
        self.view.records.values().copied().collect()
    }

    /// Our records that are voters of the committed configuration and stay.
    pub fn keepers(&self, leader: ConfirmedLeader<'_>) -> Vec<&'a MemberRecord> {
        self.voter_records(leader).into_iter().filter(|r| r.retirement.is_none()).collect()
    }

    /// Our records that are voters of the committed configuration, leaving or not.
    pub fn voter_records(&self, leader: ConfirmedLeader<'_>) -> Vec<&'a MemberRecord> {
        let is_voter = |r: &&&MemberRecord| r.member_id.and_then(|id| leader.member(id)).is_some_and(|m| !m.is_learner);
        self.view.records.values().filter(is_voter).copied().collect()
    }

    pub fn record_of(&self, id: MemberId) -> Option<&'a MemberRecord> {
        self.view.records.values().find(|r| r.member_id == Some(id)).copied()
    }

    /// A name nobody has or had: it follows from the configuration's index, which only grows.
    pub fn fresh_name(&self) -> String {
        let index = self.view.leader.map_or(0, |leader| leader.config_at().index);
        let taken = |name: &str| {
            let observed = self.view.observed;
            self.view.records.contains_key(name)
                || observed.volumes.iter().any(|v| v.record == name)
                || observed.reports.iter().any(|w| w.members.iter().any(|m| m.name == name))
        };
        // Released volumes of earlier incarnations still hold their names.
        let seed = self.seed.wrapping_add(self.cluster.identity.incarnation).wrapping_sub(names::FIRST_INCARNATION);
        (0..)
            .map(|attempt| names::member(&self.cluster.identity.name, seed, index, attempt))
            .find(|name| !taken(name))
            .expect("eleven million names are more than one cluster can take")
    }

    /// What did not last a moment ago is told, and keeps nobody else from going on.
    pub fn is_put_off(&mut self, step: &Step) -> bool {
        let tried =
            self.view.observed.put_off.iter().find(|tried| tried.step.without_versions() == step.without_versions());
        let Some(tried) = tried.filter(|_| step.may_be_put_off()) else { return false };
        let waiting = Waiting::StepRefused { step: step.name(), why: tried.why.clone() };
        self.report.refused.get_or_insert(waiting.to_string());
        self.aside.push(waiting);
        // What this was part of does not go on now.
        self.leave_operation();
        true
    }

    /// What comes next is no part of the operation that was begun.
    pub fn leave_operation(&mut self) {
        (self.replaced, self.report.operation, self.report.member) = (None, None, None);
    }

    pub fn operate(&mut self, operation: Operation, member: Option<&str>) {
        self.report.operation = Some(operation);
        self.report.member = member.map(str::to_owned);
    }

    /// Moves leadership away from a member that is about to leave or restart.
    pub fn transfer_away(&self, leader: ConfirmedLeader<'_>) -> Decision {
        match successor(self, leader) {
            Some(to) => {
                Decision::act(MemberStep::TransferLeader { leader: leader.id(), to, expect_term: leader.report.term })
            }
            None => Decision::Wait(Waiting::NoSuccessor { leader: leader.id() }),
        }
    }
}

#[allow(clippy::unnecessary_wraps, reason = "every concern answers with an Option, and this is its short form")]
pub(crate) fn act(step: impl Into<Step>) -> Next {
    Some(Decision::act(step))
}

pub(crate) fn record_ref(record: &MemberRecord) -> RecordRef {
    RecordRef { name: record.name.clone(), uid: record.uid.clone(), resource_version: record.resource_version.clone() }
}

pub(crate) fn volume_ref(volume: &Volume) -> VolumeRef {
    VolumeRef { name: volume.name.clone(), uid: volume.uid.clone(), resource_version: volume.resource_version.clone() }
}
