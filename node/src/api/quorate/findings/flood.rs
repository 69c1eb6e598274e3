//! The notice about a user who causes most of the load.

use quorate_findings::FindingReason as Reason;
use quorate_proto::quorate::v1::cluster_finding::Severity::Notice;
use quorate_proto::quorate::v1::{ClusterFinding, Load, TopResponse};

use super::finding;

/// A user floods the cluster if it causes this share of the load, and the load per second reaches one of the two rates.
const FLOOD_PERCENT: u64 = 80;
const FLOOD_REQUESTS: u64 = 500;
const FLOOD_KEYS: u64 = 50_000;

pub(super) fn finding_of(top: &TopResponse) -> Option<ClusterFinding> {
    let (users, total) = (&top.users.as_ref()?.rows, top.total?);
    let dominates =
        |own: u64, all: u64, rate: u64| own * 100 >= all * FLOOD_PERCENT && own * 1_000 >= rate * top.window_ms;
    let floods = |load: Load| {
        dominates(load.requests, total.requests, FLOOD_REQUESTS)
            || dominates(load.keys_visited, total.keys_visited, FLOOD_KEYS)
    };
    let user = users.iter().find(|user| users.len() > 1 && !user.name.is_empty() && user.load.is_some_and(floods))?;
    let (load, per_second) = (user.load?, |count: u64| count * 1_000 / top.window_ms.max(1));
    let message = format!(
        "the user {} causes most of the load: {} and {} per second",
        user.name.escape_ascii(),
        quorate_units::counted(per_second(load.requests), "request"),
        quorate_units::counted(per_second(load.keys_visited), "key")
    );
    let remedy = "inspect it with `quoratectl top`, and limit it with `quoratectl quota set`";
    Some(finding(Notice, Reason::UserFloods, "", message, remedy))
}

#[cfg(test)]
mod tests {
    use quorate_proto::quorate::v1::{Ranking, TopRow};

    use super::*;

    #[test]
    fn only_a_user_that_dominates_others_floods() {
        let floods = |requests: &[u64]| {
            let load = |requests| Some(Load { requests, ..Load::default() });
            let row = |requests: &u64| TopRow { name: "user".into(), load: load(*requests), ..TopRow::default() };
            let users = Some(Ranking { rows: requests.iter().map(row).collect(), is_approximate: false });
            finding_of(&TopResponse {
                users,
                total: load(requests.iter().sum()),
                window_ms: 1_000,
                ..Default::default()
            })
            .is_some()
        };
        assert!(floods(&[9_000, 10]));
        assert!(!floods(&[9_000]) && !floods(&[9_000, 9_000]) && !floods(&[90, 1]));
    }
}
