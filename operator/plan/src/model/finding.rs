//! What the planner reads from a finding of the members' diagnosis.

use quorate_api::FindingStatus;

/// Whether the finding says that members cannot connect to each other.
pub(crate) fn is_about_link(found: &FindingStatus) -> bool {
    matches!(found.reason.as_str(), "LinkDown" | "PeerTlsFailed" | "PeerNameUnresolved" | "PeerRejected")
}

/// Whether the finding names this member. A finding about a link has the link's ends only in its message.
pub(crate) fn involves(found: &FindingStatus, member: &str) -> bool {
    found.member == member || found.message.contains(member)
}

/// Whether a finding about links may concern the one between two members. Its message has one clause for each of the
/// first few links, so all links of its subject count as broken.
pub(crate) fn separates(found: &FindingStatus, one: &str, other: &str) -> bool {
    [one, other].contains(&found.member.as_str())
        || found.message.split("; ").any(|link| link.contains(one) && link.contains(other))
}
