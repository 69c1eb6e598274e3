//! The findings about limits that a member is about to reach.

use quorate_findings::FindingReason as Reason;
use quorate_member::health::NEARLY_FULL_PERCENT;
use quorate_process::size;
use quorate_proto::quorate::v1::ClusterFinding;
use quorate_proto::quorate::v1::cluster_finding::Severity::{Notice, Warning};

use super::finding;
use super::space::FREE_VOLUME;

const HOURS_AHEAD: u64 = 24;

#[derive(Clone, Copy, Debug)]
pub(in crate::api::quorate) enum LimitKind {
    Data,
    Memory,
    Inodes,
    ClientConnections,
    /// The memory budget with this name.
    Budget(&'static str),
    Leases,
    Sessions,
    Transactions,
}

impl LimitKind {
    pub fn name(self) -> String {
        match self {
            LimitKind::Data => "data_bytes",
            LimitKind::Memory => "memory_bytes",
            LimitKind::Inodes => "volume_inodes",
            LimitKind::ClientConnections => "client_connections",
            LimitKind::Budget(name) => return format!("{name}_budget_bytes"),
            LimitKind::Leases => "leases",
            LimitKind::Sessions => "sessions",
            LimitKind::Transactions => "transactions",
        }
        .to_owned()
    }

    /// Returns `None` if other findings cover the limit, or if bursts of requests reach it in normal operation.
    fn remedy(self) -> Option<&'static str> {
        match self {
            LimitKind::Inodes => Some(FREE_VOLUME),
            LimitKind::ClientConnections => Some(
                "raise its limit on open files, or find the clients that hold the connections with `quoratectl top`",
            ),
            LimitKind::Budget("connections" | "streams" | "watchers") => {
                Some("raise its memory limit, or find the clients that hold them with `quoratectl top`")
            }
            LimitKind::Leases | LimitKind::Sessions => Some(
                "find the client that creates them with `quoratectl top`, and make it reuse its leases or shorten their TTL",
            ),
            LimitKind::Transactions => Some("find out what they wait for with `quoratectl tx list`"),
            LimitKind::Data | LimitKind::Memory | LimitKind::Budget(_) => None,
        }
    }
}

/// Returns the finding for the limit that is nearest to being reached.
pub(super) fn nearest(name: &str, limits: &[(LimitKind, u64, u64)]) -> Option<ClusterFinding> {
    let judged = limits.iter().filter_map(|&(kind, used, limit)| {
        Some((kind.remedy()?, kind, used.saturating_mul(100).checked_div(limit)?, limit))
    });
    let (remedy, kind, percent, limit) = judged.max_by_key(|one| one.2).filter(|one| one.2 >= NEARLY_FULL_PERCENT)?;
    let is_own = matches!(kind, LimitKind::Inodes | LimitKind::ClientConnections | LimitKind::Budget(_));
    let (member, subject) = if is_own { (name, name) } else { ("", "the cluster") };
    let message = format!("{subject} is at {percent}% of its limit {}, which is {limit}", kind.name());
    Some(finding(Warning, Reason::LimitNear, member, message, remedy))
}

/// How fast the data has grown in the last hour.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::api::quorate) struct DataGrowth {
    pub bytes_per_hour: u64,
    /// Whether automatic compaction is enabled but has not run in that hour, so that it may end the growth.
    pub awaits_compaction: bool,
}

impl DataGrowth {
    /// Returns the growth that every quarter of an hour's `sizes` shows. It compares their minimums, so that neither a
    /// single import nor the history between two compactions counts.
    pub fn sustained_in(sizes: &[u64]) -> u64 {
        let quarters = sizes.chunks(sizes.len().div_ceil(4).max(1)).filter_map(|quarter| quarter.iter().min());
        let floors = Vec::from_iter(quarters.chain(sizes.last()).copied());
        floors.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).min().unwrap_or(0) * 4
    }

    pub(super) fn finding(self, free_bytes: u64) -> Option<ClusterFinding> {
        let hours = free_bytes.checked_div(self.bytes_per_hour).filter(|hours| *hours < HOURS_AHEAD)? + 1;
        let rate = size(self.bytes_per_hour);
        let message = format!("the data grows by {rate} an hour; at this rate, puts are refused within {hours} h");
        let remedy =
            "find what grows with `quoratectl du`. If it is history, compact more often; otherwise raise the quota";
        Some(finding(if self.awaits_compaction { Notice } else { Warning }, Reason::StoreFilling, "", message, remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sustained_growth_is_projected() {
        let growth = |size_at: fn(u64) -> u64| DataGrowth::sustained_in(&Vec::from_iter((0..360).map(size_at)));
        assert_eq!(growth(|at| at * 100), 35_600);
        assert_eq!(growth(|at| at + at % 30 * 1_000), 360, "the history between compactions");
        assert_eq!(growth(|at| if at > 100 { 1 << 30 } else { 0 }), 0, "an import");
        assert_eq!(growth(|at| (at + 60) % 360), 0, "an hourly compaction");
        assert_eq!(DataGrowth::sustained_in(&[]), 0);
    }
}
