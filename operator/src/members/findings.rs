//! Selects the members' findings for the status.

use std::cmp::Reverse;

use quorate_api::status::MEMBERS_MAX;
use quorate_api::{FindingStatus, printable_copy};
use quorate_proto::quorate::v1::ClusterFinding;
use quorate_proto::quorate::v1::cluster_finding::Severity;

/// Leaves out notices, which come and go with the load, and would cause a status write each time.
pub(super) fn for_status(mut findings: Vec<ClusterFinding>) -> Vec<FindingStatus> {
    findings.retain(|found| found.severity() > Severity::Notice);
    findings.sort_by_key(|found| (Reverse(found.severity), found.reason.clone(), found.member.clone()));
    findings.dedup_by(|one, other| (&one.reason, &one.member) == (&other.reason, &other.member));
    let status =
        |ClusterFinding { reason, member, message, remedy, .. }| FindingStatus { reason, member, message, remedy };
    findings.into_iter().take(MEMBERS_MAX).map(|found| printable_copy(&status(found))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_appears_once_and_the_most_severe_comes_first() {
        let reported = [
            (Severity::Warning, "MemberSlow"),
            (Severity::Critical, "StoreFull"),
            (Severity::Notice, "DiskSlow"),
            (Severity::Critical, "StoreFull"),
        ];
        let finding = |(severity, reason): (Severity, &str)| ClusterFinding {
            severity: severity.into(),
            reason: reason.to_owned(),
            ..ClusterFinding::default()
        };
        let reasons: Vec<String> = for_status(reported.map(finding).into()).into_iter().map(|one| one.reason).collect();
        assert_eq!(reasons, ["StoreFull", "MemberSlow"]);
    }
}
