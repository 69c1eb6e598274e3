//! Applies `spec.authentication.enabled`. A new cluster serves no clients until this setting is applied.

use super::rollout::fix_template;
use crate::model::report::{Decision, Operation, Waiting};
use crate::model::step::MemberStep;
use crate::pass::{Next, Pass};
use crate::view::ConfirmedLeader;

pub(crate) fn set_authentication(pass: &mut Pass<'_>, leader: ConfirmedLeader<'_>) -> Next {
    let enabled = pass.cluster.authentication.as_ref()?.enabled;
    if !super::replica::is_primary(leader.report) {
        if pass.view.observed.authentication.is_some_and(|report| report.enabled != enabled) {
            let note = "a replica copies its authentication settings from its source, so spec.authentication.enabled applies only after a promotion";
            pass.report.notes.push(note.to_owned());
        }
        return None;
    }
    let why = match pass.view.observed.authentication {
        Some(report) if report.enabled == enabled => {
            if enabled {
                warn(pass);
            }
            return None;
        }
        Some(_) => {
            let step = MemberStep::SetAuthentication { member_id: leader.id(), enabled }.into();
            if !pass.is_put_off(&step) {
                return Some(Decision::Act(step));
            }
            "the members refused the change".to_owned()
        }
        None => "the members did not report their authentication status".to_owned(),
    };
    let waiting = Waiting::AuthenticationPending { why };
    if enabled && leader.voters().count() == 1 && !leader.report.activated {
        pass.operate(Operation::Bootstrap, Some(&leader.report.record));
        let corrected = pass.record_of(leader.id()).and_then(|seed| fix_template(pass, seed));
        return corrected.or(Some(Decision::Wait(waiting)));
    }
    // Report the wait without blocking the other planner rules, because another rule may have to repair the members
    // before authentication can be changed.
    pass.aside.push(waiting);
    None
}

fn warn(pass: &mut Pass<'_>) {
    if pass.cluster.tls.peer.mode != quorate_api::TlsMode::Required {
        let note =
            "connections to the peer or admin port can bypass authentication until spec.tls.peer.mode is Required";
        pass.report.notes.push(note.to_owned());
    }
    let grants = pass.cluster.authentication.iter().flat_map(|authentication| &authentication.participants);
    for participant in crate::participants::participants(pass.cluster, pass.view.observed) {
        if grants.clone().all(|grant| grant.name != participant.name) {
            pass.report.notes.push(format!(
                "spec.authentication.participants grants no keys to transactions that {} coordinates",
                participant.name
            ));
        }
    }
}
