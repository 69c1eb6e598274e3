//! Chooses the diagnosis that the operator believes.

use std::cmp::Reverse;

use quorate_api::{FindingStatus, printable_copy};
use quorate_plan::DiagnosedLink;
use quorate_proto::admin::v1::StatusResponse;
use quorate_proto::quorate::v1::ClusterFinding;
use quorate_proto::quorate::v1::cluster_finding::Severity;

/// The findings in one member's status.
#[derive(Default)]
pub(super) struct ReportedFindings {
    /// An isolated member believes that there is no quorum, so the newest leader ranks highest, and then its followers.
    rank: (u64, bool, bool, String),
    /// The member's diagnosis of the whole cluster, if it has a recent one.
    of_cluster: Option<Vec<ClusterFinding>>,
    own: Vec<ClusterFinding>,
}

impl ReportedFindings {
    pub(super) fn take_from(status: &mut StatusResponse) -> ReportedFindings {
        if status.role == "Removed" {
            return ReportedFindings::default();
        }
        let led_term = if status.leader_id == 0 { 0 } else { status.term };
        ReportedFindings {
            rank: (led_term, status.role == "Leader", status.ready, status.name.clone()),
            of_cluster: status.diagnosis.take().map(|diagnosis| diagnosis.findings),
            own: std::mem::take(&mut status.findings),
        }
    }
}

/// Returns the best diagnosis in its order, followed by what members without a diagnosis report about themselves.
/// Leaves out notices, which come and go with the load, and would cause a status write each time. Also returns the
/// links that these findings list.
pub(super) fn merged(reported: Vec<ReportedFindings>) -> (Vec<FindingStatus>, Vec<DiagnosedLink>) {
    let (diagnosing, others): (Vec<_>, Vec<_>) = reported.into_iter().partition(|member| member.of_cluster.is_some());
    let best = diagnosing.into_iter().max_by(|one, other| one.rank.cmp(&other.rank));
    let mut all = best.and_then(|member| member.of_cluster).unwrap_or_default();
    let mut own: Vec<_> = others.into_iter().flat_map(|member| member.own).collect();
    own.sort_by_key(|found| (Reverse(found.severity), found.reason.clone(), found.member.clone()));
    for found in own {
        if !all.iter().any(|known| known.reason == found.reason && known.member == found.member) {
            all.push(found);
        }
    }
    all.retain(|found| found.severity() > Severity::Notice);
    let mut links = Vec::new();
    for ClusterFinding { reason, links: listed, .. } in &mut all {
        links.extend(
            listed.drain(..).map(|link| DiagnosedLink { reason: reason.clone(), ends: [link.member, link.peer] }),
        );
    }
    let status =
        |ClusterFinding { reason, member, message, remedy, .. }| FindingStatus { reason, member, message, remedy };
    (all.into_iter().map(|found| printable_copy(&status(found))).collect(), links)
}

#[cfg(test)]
mod tests {
    use quorate_proto::quorate::v1::Diagnosis;

    use super::*;

    fn finding(severity: Severity, reason: &str) -> ClusterFinding {
        ClusterFinding { severity: severity.into(), reason: reason.to_owned(), ..ClusterFinding::default() }
    }

    fn reasons(members: &[StatusResponse]) -> Vec<String> {
        let reported = members.iter().map(|status| ReportedFindings::take_from(&mut status.clone()));
        merged(reported.collect()).0.into_iter().map(|found| found.reason).collect()
    }

    #[test]
    fn the_best_informed_member_is_believed() {
        let member = |role: &str, term, leader_id, reason: &str| {
            let findings = vec![finding(Severity::Warning, reason)];
            let diagnosis = Some(Diagnosis { findings, ..Diagnosis::default() });
            StatusResponse { role: role.to_owned(), term, leader_id, diagnosis, ..StatusResponse::default() }
        };
        let members = [
            member("Leader", 5, 1, "leader"),
            member("Follower", 5, 1, "follower"),
            member("Leader", 4, 2, "deposed"),
            member("Candidate", 6, 0, "isolated"),
            member("Removed", 5, 1, "removed"),
        ];
        assert_eq!(reasons(&members), ["leader"]);
        assert_eq!(reasons(&members[1..]), ["follower"]);
        assert_eq!(reasons(&members[3..]), ["isolated"]);
    }

    #[test]
    fn each_problem_of_members_without_a_diagnosis_appears_once_and_the_most_severe_comes_first() {
        let findings = vec![
            finding(Severity::Warning, "MemberSlow"),
            finding(Severity::Critical, "StoreFull"),
            finding(Severity::Notice, "DiskSlow"),
        ];
        let status = StatusResponse { findings, ..StatusResponse::default() };
        assert_eq!(reasons(&[status.clone(), status]), ["StoreFull", "MemberSlow"]);
    }
}
