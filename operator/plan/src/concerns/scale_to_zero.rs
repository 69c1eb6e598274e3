//! Scales to zero by stopping every member, the leader last. Volumes, IDs and the configuration are kept.
//!
//! The planner rule `start_stopped` starts the members again.

use super::bootstrap::seal_and_activate;
use super::delete::TRANSACTIONS_WAIT_MS;
use super::records::record_ids;
use super::settings::refuse_transactions;
use crate::model::member::{Deletion, MemberRecord, Running, Termination, record_ref};
use crate::model::member_report::{Role, TransactionsReport};
use crate::model::report::{Decision, Operation, Waiting};
use crate::model::step::ObjectStep;
use crate::pass::{Next, Pass, act};
use crate::view::ConfirmedLeader;

pub(crate) fn scale_to_zero(pass: &mut Pass<'_>) -> Next {
    if pass.cluster.replicas > 0 {
        return None;
    }
    pass.operate(Operation::ScaleToZero, None);
    // Finish any membership change or bootstrap before stopping members. Both are quick, and both are harder to resume
    // if they are interrupted.
    if let Some(leader) = pass.view.leader {
        let first = record_ids(pass, leader).or_else(|| finish_bootstrap(pass));
        if first.is_some() {
            return first;
        }
        if leader.is_changing() {
            return Some(Decision::Wait(Waiting::ChangeInFlight));
        }
        if let Some(step) = refuse_transactions(leader).filter(|step| !pass.is_put_off(step)) {
            return Some(Decision::Act(step));
        }
        if let Some(waiting) = open_transactions(leader, pass.now_ms) {
            return Some(Decision::Wait(waiting));
        }
    }
    // A member whose claim was deleted comes first, so that no other member stops while this one must keep running.
    let next = pass
        .records()
        .into_iter()
        .filter(|r| is_to_stop(r))
        .min_by_key(|r| (!pass.view.has_deleted_claim(r), stop_rank(pass, r)));
    if let Some(record) = next {
        pass.operate(Operation::ScaleToZero, Some(&record.name));
        return stop(record);
    }
    if let Some(ending) = pass.view.records.values().find(|r| r.pod.is_some()) {
        return Some(Decision::Wait(Waiting::PodStopping { member: ending.name.clone() }));
    }
    Some(pass.view.estimate_lost_quorum(None).map_or(Decision::Steady, Decision::Blocked))
}

/// Waits for open transactions, because a stopped cluster can neither send nor receive their outcomes. The wait ends
/// `TRANSACTIONS_WAIT_MS` after the start of the newest transaction. A transaction that is still open by then is
/// waiting for an unavailable cluster, and can resume later.
fn open_transactions(leader: ConfirmedLeader<'_>, now_ms: u64) -> Option<Waiting> {
    let TransactionsReport { in_doubt, in_doubt_since_ms, open, open_since_ms, newest_ms, .. } =
        leader.report.transactions.as_ref()?;
    let newest = in_doubt_since_ms.iter().chain(open_since_ms).chain(newest_ms).max()?;
    let left_ms = (newest + TRANSACTIONS_WAIT_MS).checked_sub(now_ms).filter(|left| *left > 0)?;
    Some(Waiting::TransactionsOpen { in_doubt: *in_doubt, open: *open, left_ms })
}

fn finish_bootstrap(pass: &mut Pass<'_>) -> Next {
    let leader = pass.view.leader?;
    match pass.view.observed.objects.bootstrapped {
        Some(_) => seal_and_activate(pass, leader),
        None => act(ObjectStep::RecordBootstrap { cluster_id: leader.report.cluster_id }),
    }
}

fn is_to_stop(record: &MemberRecord) -> bool {
    let running = record.running == Running::Started && record.deletion == Deletion::No;
    // The StatefulSet controller ignores `replicas: 0` on a StatefulSet that is being deleted, so its pod must be
    // deleted directly.
    let orphaned = record.deletion == Deletion::Requested
        && record.pod.as_ref().is_some_and(|pod| pod.termination == Termination::No);
    running || orphaned
}

fn stop(record: &MemberRecord) -> Next {
    match &record.pod {
        Some(pod) if record.deletion == Deletion::Requested => {
            act(ObjectStep::DeletePod { record: record_ref(record), pod_uid: pod.uid.clone() })
        }
        _ => act(ObjectStep::StopMember { record: record_ref(record) }),
    }
}

/// The current or last leader stops last, so that clients are served for as long as possible.
fn stop_rank(pass: &Pass<'_>, record: &MemberRecord) -> (bool, bool, u64, u64, String) {
    let leads = pass.view.leader.is_some_and(|leader| record.member_id == Some(leader.id()));
    let report = pass.view.report(record);
    let claims = report.is_some_and(|w| w.role == Role::Leader);
    let (term, last) = report.map_or((0, 0), |w| (w.term, w.last_index));
    (leads, claims, term, last, record.name.clone())
}
