//! The reasons of the findings in a cluster's diagnosis, which the member, the operator and the command line share.
//!
//! Messages, metrics and the status of a resource carry a reason as a string, because a newer member can report one
//! that this release does not know. Pass that string on unchanged. To act on a reason, compare the string with a
//! [`FindingReason`], or match on the result of [`FindingReason::parse`].

mod table;
#[cfg(test)]
mod tests;

pub use table::FindingReason;

/// How a reason relates to others, which determines its place in a diagnosis. The most fundamental rank is the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CauseRank {
    /// It can keep running members from working together, and can cause the reasons with a higher number.
    Cause(u8),
    /// The cluster does not serve. Many other remedies cannot be followed until it does.
    Outage,
    /// It is ordered only by its severity and age. Unknown reasons have this rank.
    Independent,
    /// It usually follows from another finding.
    Effect,
}

impl CauseRank {
    /// Returns the rank of a reason that a member has reported.
    pub fn of(reason: &str) -> CauseRank {
        FindingReason::parse(reason).map_or(CauseRank::Independent, FindingReason::rank)
    }
}

/// What the manual says about a reason.
#[derive(Clone, Copy, Debug)]
pub struct ReasonDescription {
    pub meaning: &'static str,
    /// The general remedy. Each finding carries one that fits its circumstances.
    pub remedy: &'static str,
    /// The section that says more, as a path below `docs/` with an anchor. It must mention the reason.
    pub page: &'static str,
}

impl FindingReason {
    /// Returns `None` for a reason that this release does not know.
    pub fn parse(reason: &str) -> Option<FindingReason> {
        FindingReason::ALL.iter().copied().find(|known| known.as_str() == reason)
    }
}

impl From<FindingReason> for String {
    fn from(reason: FindingReason) -> String {
        reason.as_str().to_owned()
    }
}

impl PartialEq<FindingReason> for String {
    fn eq(&self, reason: &FindingReason) -> bool {
        self == reason.as_str()
    }
}
