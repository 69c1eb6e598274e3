//! Previews the current step and those expected after it. The preview is only displayed.

use crate::concerns::manual_requests::restart_is_asked;
use crate::concerns::rollout::resize;
use crate::edits::policy::needs_member;
use crate::model::member::{MemberRecord, Running};
use crate::model::report::{Decision, Operation, PlannedStep, UPCOMING_MAX, Waiting};
use crate::model::step::StepName::{
    self, Activate, AddLearner, ApplyTemplate, CreateMember, CreateVolume, DeleteRecord, DeleteVolume, MarkRetiring,
    Observe, Promote, RecordBootstrap, RecordMemberId, RemoveFinalizer, RemoveMember, ResizeMember, RestartMember,
    SealSeed, StartMember, StopMember, SwapVoter,
};
use crate::pass::Pass;
use crate::view::ConfirmedLeader;

/// The steps of each operation, in order.
const SEED: [StepName; 7] =
    [CreateMember, CreateVolume, StartMember, RecordBootstrap, RecordMemberId, SealSeed, Activate];
const ADD: [StepName; 6] = [CreateMember, CreateVolume, AddLearner, RecordMemberId, StartMember, Promote];
const REPLACE: [StepName; 10] = [
    MarkRetiring,
    CreateMember,
    CreateVolume,
    AddLearner,
    RecordMemberId,
    StartMember,
    SwapVoter,
    StopMember,
    DeleteVolume,
    DeleteRecord,
];
/// The steps for replacing a member that keeps serving. It is marked for removal only after its replacement has caught
/// up.
const REPLACE_BESIDE: [StepName; 10] = [
    CreateMember,
    CreateVolume,
    AddLearner,
    RecordMemberId,
    StartMember,
    MarkRetiring,
    SwapVoter,
    StopMember,
    DeleteVolume,
    DeleteRecord,
];
const REMOVE: [StepName; 5] = [MarkRetiring, RemoveMember, StopMember, DeleteVolume, DeleteRecord];

/// The steps that bring a member to the current template.
fn roll_of(pass: &Pass<'_>, member: &str) -> &'static [StepName] {
    match pass.view.records.get(member).and_then(|record| resize(pass, record)) {
        Some(_) => &[ApplyTemplate, ResizeMember],
        None => &[ApplyTemplate, RestartMember],
    }
}

pub(crate) fn preview(pass: &Pass<'_>, next: &Decision) -> Vec<PlannedStep> {
    let mut lines = Vec::new();
    match next {
        Decision::Act(step) => {
            lines.push(PlannedStep { step: step.name(), member: step.member().map(str::to_owned), waits: None });
        }
        Decision::Wait(waiting) => lines.push(PlannedStep {
            step: if matches!(waiting, Waiting::Resizing { .. }) {
                ResizeMember
            } else {
                waiting_step(pass.report.operation)
            },
            member: pass.report.member.clone(),
            waits: Some(waiting.clone()),
        }),
        Decision::Steady | Decision::Blocked(_) => return lines,
    }
    rest_of_operation(pass, &mut lines);
    if let Some(leader) = pass.view.leader {
        operations_after(pass, leader, &mut lines);
    }
    lines.truncate(UPCOMING_MAX);
    lines
}

/// Warns if the replication policy cannot be met while one of the members restarts.
pub(crate) fn restart_warning(pass: &Pass<'_>, upcoming: &[PlannedStep]) -> Option<String> {
    let restarted = upcoming.iter().filter(|line| line.step == RestartMember).filter_map(|line| line.member.as_deref());
    let needed = Vec::from_iter(restarted.filter(|name| needs_member(pass.cluster, &pass.view, name)));
    (!needed.is_empty()).then(|| {
        format!(
            "warning: writes fail during each restart of {}, because spec.replication.synchronous needs their failure \
             domains; to avoid that, first add a voter to each, or require fewer domains",
            needed.join(", ")
        )
    })
}

/// Returns the step that the given operation will take next when its wait is over.
fn waiting_step(operation: Option<Operation>) -> StepName {
    match operation {
        Some(Operation::Bootstrap) => RecordBootstrap,
        Some(Operation::ScaleOut) => Promote,
        Some(Operation::ReplaceMember) => SwapVoter,
        Some(Operation::ScaleIn) => RemoveMember,
        Some(Operation::Upgrade) => RestartMember,
        Some(Operation::ScaleToZero) => StopMember,
        Some(Operation::Delete) => RemoveFinalizer,
        Some(Operation::Recover | Operation::ExpandVolume | Operation::ChangeRole) | None => Observe,
    }
}

fn rest_of_operation(pass: &Pass<'_>, lines: &mut Vec<PlannedStep>) {
    let Some(first) = lines.first().cloned() else { return };
    let chains: &[&[StepName]] = match pass.report.operation {
        Some(Operation::Bootstrap) => &[&SEED],
        Some(Operation::ReplaceMember) if pass.replaced.is_some() => &[&REPLACE_BESIDE],
        Some(Operation::ReplaceMember) => &[&REPLACE],
        Some(Operation::ScaleToZero) => {
            let running = pass.view.records.values().filter(|r| r.running == Running::Started);
            let later = running.filter(|r| Some(&r.name) != first.member.as_ref());
            later.for_each(|r| push(lines, &[StopMember], Some(&r.name)));
            &[]
        }
        Some(Operation::ScaleOut | Operation::ScaleIn | Operation::Upgrade | Operation::Delete) => {
            &[&ADD, &REMOVE, roll_of(pass, first.member.as_deref().unwrap_or_default())]
        }
        // These operations have a single step, such as stopping a fenced member or recreating a StatefulSet, so there
        // is nothing to preview.
        Some(Operation::Recover | Operation::ExpandVolume | Operation::ChangeRole) | None => return,
    };
    for chain in chains {
        if let Some(at) = chain.iter().position(|step| *step == first.step) {
            chain[at + 1..].iter().for_each(|step| push(lines, &[*step], member_of(pass, &first, *step)));
        }
    }
}

/// The member that a previewed step concerns. A replacement involves both an old and a new member.
fn member_of<'a>(pass: &'a Pass<'_>, first: &'a PlannedStep, step: StepName) -> Option<&'a str> {
    if pass.report.operation != Some(Operation::ReplaceMember) {
        return first.member.as_deref();
    }
    if let Some(replaced) = pass.replaced.map(|r| r.record) {
        let leaves = [MarkRetiring, StopMember, DeleteVolume, DeleteRecord].contains(&step);
        return if leaves {
            Some(&replaced.name)
        } else {
            pass.report.member.as_deref().filter(|name| *name != replaced.name)
        };
    }
    let marking = first.step == MarkRetiring;
    if [StopMember, DeleteVolume, DeleteRecord].contains(&step) {
        let leaving = pass.view.records.values().find(|r| r.retirement.is_some()).map(|r| r.name.as_str());
        return if marking { first.member.as_deref() } else { leaving };
    }
    first.member.as_deref().filter(|_| !marking)
}

/// Appends the operations that follow the current one: additions, restarts, template changes and removals.
fn operations_after(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, lines: &mut Vec<PlannedStep>) {
    if pass.cluster.replicas == 0 {
        return;
    }
    let kept_voters = pass.kept_voters(leader);
    let coming = pass.view.records.values().filter(|r| r.retirement.is_none() && !kept_voters.contains(r)).count();
    let creating = usize::from(lines.first().is_some_and(|f| f.step == CreateMember));
    let missing = pass.cluster.replicas.saturating_sub(kept_voters.len() + coming + creating);
    (0..missing).for_each(|_| push(lines, &ADD, None));
    let named = lines.first().and_then(|f| f.member.clone());
    let asked = |r: &&&MemberRecord| restart_is_asked(pass, r) && Some(&r.name) != named.as_ref();
    kept_voters.iter().filter(asked).for_each(|r| push(lines, &[RestartMember], Some(&r.name)));
    let later = |r: &&&MemberRecord| r.template_hash != pass.template_hash && Some(&r.name) != named.as_ref();
    kept_voters.iter().filter(later).for_each(|r| push(lines, roll_of(pass, &r.name), Some(&r.name)));
    let marking =
        lines.first().is_some_and(|f| f.step == MarkRetiring) && pass.report.operation == Some(Operation::ScaleIn);
    let surplus = kept_voters.len().saturating_sub(pass.cluster.replicas + usize::from(marking));
    (0..surplus).for_each(|_| push(lines, &REMOVE, None));
}

fn push(lines: &mut Vec<PlannedStep>, steps: &[StepName], member: Option<&str>) {
    lines.extend(steps.iter().map(|step| PlannedStep { step: *step, member: member.map(str::to_owned), waits: None }));
}
