//! Orders the findings of a diagnosis, so that the first remedy is the one to begin with.

use std::cmp::Reverse;

use quorate_findings::{CauseRank, FindingReason as Reason};
use quorate_proto::quorate::v1::ClusterFinding;
use quorate_proto::quorate::v1::cluster_finding::Severity::{self, Critical, Notice};

use super::needs_action;

/// The place of a finding. The fields are compared in this order, and `false` comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FindingPlace {
    is_notice: bool,
    is_effect: bool,
    urgency: FindingUrgency,
    severity: Reverse<Severity>,
    rank: CauseRank,
    /// A finding without a start comes last.
    since_ms: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum FindingUrgency {
    ExplainsOutage,
    Outage,
    Other,
}

/// Puts the most severe findings first, except that causes precede their effects.
pub(super) fn sort(all: &mut [ClusterFinding], has_running_majority: bool) {
    let is_stuck = has_running_majority && all.iter().any(|found| CauseRank::of(&found.reason) == CauseRank::Outage);
    let unsorted = all.to_vec();
    all.sort_by_cached_key(|found| place(found, &unsorted, is_stuck));
}

/// `is_stuck` says that a majority of the members is running, but has no quorum.
fn place(found: &ClusterFinding, all: &[ClusterFinding], is_stuck: bool) -> FindingPlace {
    let member_has = |reason: Reason| {
        all.iter().any(|other| other.reason == reason && other.member == found.member && other.severity() > Notice)
    };
    let reason = Reason::parse(&found.reason);
    let rank = match reason {
        // The certificate has expired.
        Some(Reason::CertificateExpiring) if found.severity() == Critical => Reason::CertificateInvalid.rank(),
        // A full volume that does not delay its member explains no other finding.
        Some(Reason::DiskFull) if !member_has(Reason::DiskStalled) && !member_has(Reason::MemberSlow) => {
            CauseRank::Independent
        }
        // The member was removed.
        Some(Reason::MemberFailed) if !needs_action(found) => CauseRank::Independent,
        _ => CauseRank::of(&found.reason),
    };
    FindingPlace {
        is_notice: found.severity() == Notice,
        is_effect: match reason {
            Some(Reason::MemberSlow) => !needs_action(found),
            Some(Reason::CertificateExpiring | Reason::CertificateInvalid) => member_has(Reason::ClockSkew),
            _ => rank == CauseRank::Effect,
        },
        urgency: match rank {
            CauseRank::Cause(_) if is_stuck => FindingUrgency::ExplainsOutage,
            // The remedies of these allow for an outage, and a failing disk also makes a volume count as full.
            CauseRank::Cause(_) if matches!(reason, Some(Reason::DiskError | Reason::MemberFailed)) => {
                FindingUrgency::ExplainsOutage
            }
            CauseRank::Outage => FindingUrgency::Outage,
            _ => FindingUrgency::Other,
        },
        severity: Reverse(found.severity()),
        rank,
        since_ms: if found.since_ms == 0 { u64::MAX } else { found.since_ms },
    }
}
