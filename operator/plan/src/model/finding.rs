//! What the planner reads from a finding of the members' diagnosis.

use quorate_api::FindingStatus;
use quorate_findings::FindingReason;

/// Whether the finding says that members cannot connect to each other.
pub(crate) fn is_about_link(found: &FindingStatus) -> bool {
    matches!(
        FindingReason::parse(&found.reason),
        Some(
            FindingReason::LinkDown
                | FindingReason::PeerTlsFailed
                | FindingReason::PeerNameUnresolved
                | FindingReason::PeerRejected
        )
    )
}

/// A link that the members' diagnosis reports as broken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiagnosedLink {
    /// The reason of the finding that lists the link.
    pub reason: String,
    /// The names of the two members, in any order.
    pub ends: [String; 2],
}

impl DiagnosedLink {
    fn touches(&self, member: &str) -> bool {
        self.ends.iter().any(|end| end == member)
    }
}

/// Whether the finding is about this member or one of its links.
pub(crate) fn involves(found: &FindingStatus, links: &[DiagnosedLink], member: &str) -> bool {
    found.member == member || links.iter().any(|link| link.reason == found.reason && link.touches(member))
}

/// Whether a finding about links may concern the one between two members. The diagnosis may lack the report of the
/// finding's subject, so all links of that member count as broken.
pub(crate) fn separates(found: &FindingStatus, links: &[DiagnosedLink], one: &str, other: &str) -> bool {
    [one, other].contains(&found.member.as_str())
        || links.iter().any(|link| link.reason == found.reason && link.touches(one) && link.touches(other))
}
