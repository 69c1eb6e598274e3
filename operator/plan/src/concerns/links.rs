//! Keeps a voter running while the others need it to form a quorum, because they cannot reach each other.
//!
//! The leader's replication progress does not show a broken link between two followers, but the members' diagnosis
//! does.

use quorate_findings::FindingReason;

use crate::model::finding::{is_about_link, separates};
use crate::model::member::MemberRecord;
use crate::model::report::Waiting;
use crate::pass::Pass;
use crate::view::{ConfirmedLeader, quorum};

/// Returns a reason to wait if, without this member, no voter could reach a quorum.
///
/// If the findings leave no quorum even with this member, the cluster runs on connections that cannot be opened again.
/// No order of restarts is then safer than another, and a restart may bring the cure, so it is allowed.
pub(super) fn needed_as_link(pass: &Pass<'_>, leader: ConfirmedLeader<'_>, record: &MemberRecord) -> Option<Waiting> {
    let (findings, links) = (&pass.view.observed.findings, &pass.view.observed.broken_links);
    // A diagnosis from before a voter's return says nothing about that voter's links.
    let is_back =
        |name: &str| name != record.name && leader.voters().any(|v| v.name == name && leader.is_caught_up(v.id));
    if let Some(outdated) =
        findings.iter().find(|found| found.reason == FindingReason::MemberDown && is_back(&found.member))
    {
        return Some(Waiting::OneAtATime { member: record.name.clone(), other: outdated.member.clone() });
    }
    let broken: Vec<_> = findings.iter().filter(|found| is_about_link(found)).collect();
    let why = format!("the other voters cannot all reach each other ({})", broken.first()?.reason);
    let needed = quorum(leader.voters().count());
    let all: Vec<&str> = leader.voters().filter(|v| leader.is_caught_up(v.id)).map(|v| v.name.as_str()).collect();
    let rest: Vec<&str> = all.iter().copied().filter(|name| *name != record.name).collect();
    let reaches = |from: &str, to: &str| from == to || !broken.iter().any(|found| separates(found, links, from, to));
    let can_elect =
        |voters: &[&str]| voters.iter().any(|from| voters.iter().filter(|to| reaches(from, to)).count() >= needed);
    (rest.len() >= needed && can_elect(&all) && !can_elect(&rest))
        .then(|| Waiting::LinkDown { member: record.name.clone(), why })
}
