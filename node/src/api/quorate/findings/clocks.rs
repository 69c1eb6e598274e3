//! The finding about members whose wall clocks differ.

use quorate_findings::FindingReason as Reason;
use quorate_proto::quorate::v1::cluster_finding::Severity::{Notice, Warning};
use quorate_proto::quorate::v1::{ClusterFinding, MemberState};

use super::{SurveyFacts, finding};

const NOTICE_MS: u64 = 1_000;
const WARNING_MS: u64 = 5_000;

fn skew(member: &str, distance_ms: u64, message: String) -> ClusterFinding {
    let remedy = "synchronize the clocks of the machines, for example with NTP; no restart is needed";
    finding(if distance_ms >= WARNING_MS { Warning } else { Notice }, Reason::ClockSkew, member, message, remedy)
}

impl SurveyFacts<'_> {
    /// How far the member's clock is ahead of that of the member that has asked.
    pub(super) fn clock_offset_ms(self, member: &MemberState) -> Option<i64> {
        if member.id == self.own.id {
            return Some(0);
        }
        self.own.peers.iter().find(|peer| peer.id == member.id)?.clock_offset_ms
    }

    /// Names the members whose clocks differ from the majority's. Without such a majority, any clock may be wrong.
    pub(super) fn clock_skew(self) -> Vec<ClusterFinding> {
        let mut clocks =
            Vec::from_iter(self.answered().filter_map(|one| Some((self.clock_offset_ms(one)?, &one.name))));
        clocks.sort();
        let [(first_ms, first), .., (last_ms, last)] = clocks[..] else { return Vec::new() };
        let median_ms = clocks[clocks.len() / 2].0;
        let apart = Vec::from_iter(clocks.iter().filter(|(ms, _)| ms.abs_diff(median_ms) >= NOTICE_MS));
        let seconds = |ms: u64| (ms + 500) / 1_000;
        if apart.len() * 2 >= clocks.len() {
            let ms = last_ms.abs_diff(first_ms);
            return vec![skew("", ms, format!("the clock of {last} is {} s ahead of that of {first}", seconds(ms)))];
        }
        let found = apart.into_iter().map(|(ms, name)| {
            let (direction, ms) = (if *ms > median_ms { "ahead of" } else { "behind" }, ms.abs_diff(median_ms));
            skew(name, ms, format!("the clock of {name} is {} s {direction} those of most members", seconds(ms)))
        });
        found.collect()
    }
}
