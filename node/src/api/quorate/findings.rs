//! Decides what is wrong with a member and with the cluster, and what to do about it. No I/O.

mod space;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_proto::admin::v1::StatusResponse;
use quorate_proto::quorate::v1::cluster_finding::Severity::{self, Critical, Notice, Warning};
use quorate_proto::quorate::v1::diagnosis::Verdict;
use quorate_proto::quorate::v1::replica_source::Kind;
use quorate_proto::quorate::v1::replica_status::{Halt, Role};
use quorate_proto::quorate::v1::{ClusterFinding, Load, MemberState, TopResponse};

use crate::features::load::OLDER_RELEASE;

pub(super) use space::SpaceFacts;

/// A delay that is worth a notice even if all members have it.
const DELAY_US_MAX: u64 = 100_000;
const FOLLOWER_SILENT_MS_MAX: u64 = 2_000;
const FOLLOWER_BEHIND_MS_MAX: u64 = 5_000;
/// Every transaction is in doubt briefly, between its vote and its decision.
const IN_DOUBT_MS_MAX: u64 = 10_000;
const REPLICA_LAG_MS_MAX: u64 = 30_000;
/// A certificate is about to expire in the last fifth of its lifetime, but not earlier than this.
const EXPIRY_SECONDS_MAX: i64 = 30 * 86_400;
/// A user floods the cluster if it causes this share of the load, and the load per second reaches one of the two rates.
const FLOOD_PERCENT: u64 = 80;
const FLOOD_REQUESTS: u64 = 500;
const FLOOD_KEYS: u64 = 50_000;

const REPLACE: &str = "replace the member: run `quoratectl member remove` and then `quoratectl member add`, or \
                       `kubectl quorate replace` if the operator manages the cluster";

fn finding(severity: Severity, reason: &str, member: &str, message: String, remedy: &str) -> ClusterFinding {
    let (reason, member, remedy) = (reason.to_owned(), member.to_owned(), remedy.to_owned());
    ClusterFinding { severity: severity.into(), reason, member, message, remedy, since_ms: 0 }
}

fn member_down(name: &str, evidence: &str) -> ClusterFinding {
    let remedy = format!("start it, or check its network. If its disk is lost, {REPLACE}");
    finding(Warning, "MemberDown", name, format!("{name} is unreachable: {evidence}"), &remedy)
}

/// What one member knows.
pub(super) struct OwnFacts<'a> {
    pub status: &'a StatusResponse,
    pub space: SpaceFacts,
    pub is_corrupt: bool,
    pub flush_us: u64,
    pub lateness_us: u64,
    pub now_ms: u64,
}

impl OwnFacts<'_> {
    pub fn findings(&self) -> Vec<ClusterFinding> {
        let mut all = self.faults();
        all.extend(self.slowness().into_iter().chain(self.space.findings(&self.status.name)).chain(self.expiry()));
        // A member without a leader may have an outdated state.
        if self.status.role == "Leader" {
            all.extend(self.followers().into_iter().chain(self.in_doubt()).chain(self.replica()));
        }
        all
    }

    fn lasting(&self, for_ms: u64, finding: ClusterFinding) -> ClusterFinding {
        ClusterFinding { since_ms: self.now_ms.saturating_sub(for_ms), ..finding }
    }

    fn faults(&self) -> Vec<ClusterFinding> {
        let (status, name) = (self.status, &self.status.name);
        let violation = &status.consistency_violation;
        let checks = [
            (!status.fault.is_empty(), Warning, "MemberFailed", status.fault.clone(), REPLACE),
            (
                self.is_corrupt,
                Critical,
                "CorruptAlarm",
                "a CORRUPT alarm stops requests".to_owned(),
                "run `quoratectl alarm list`, and follow docs/operate/corruption.md",
            ),
            (!violation.is_empty(), Warning, "Inconsistent", violation.clone(), "follow docs/operate/corruption.md"),
            (
                status.rot_open > 0,
                Warning,
                "LogDamaged",
                "its log is damaged".to_owned(),
                "take a backup, and replace the member; do not restart the only member",
            ),
            (
                !status.ready && status.role != "Learner",
                Warning,
                "MemberNotReady",
                status.not_ready_reason.clone(),
                "check its log, and its network to the other members",
            ),
        ];
        let found = checks.into_iter().filter(|check| check.0);
        found
            .map(|(_, level, reason, why, remedy)| finding(level, reason, name, format!("{name}: {why}"), remedy))
            .collect()
    }

    fn slowness(&self) -> Option<ClusterFinding> {
        let name = &self.status.name;
        if let Some(slow) = &self.status.slow {
            let remedy = match self.status.role.as_str() {
                "Leader" => "move leadership with `quoratectl move-leader MEMBER`, and repair the cause".to_owned(),
                _ => format!("repair the cause, or {REPLACE}"),
            };
            let message = format!("{name} is slow: {}", slow.description);
            return Some(self.lasting(slow.for_ms, finding(Warning, "MemberSlow", name, message, &remedy)));
        }
        if self.flush_us >= DELAY_US_MAX {
            let message = format!("the log writes of {name} take {} ms", self.flush_us / 1_000);
            return Some(finding(Notice, "DiskSlow", name, message, "use a faster disk, or remove other load from it"));
        }
        let message = format!("{name} waits for the processor for {} ms", self.lateness_us / 1_000);
        let remedy = "raise its CPU limit, or remove other load from its machine";
        (self.lateness_us >= DELAY_US_MAX).then(|| finding(Notice, "CpuStarved", name, message, remedy))
    }

    fn expiry(&self) -> Option<ClusterFinding> {
        let (name, now) = (&self.status.name, (self.now_ms / 1_000).cast_signed());
        let due = self.status.tls.iter().filter(|listener| {
            let lifetime = listener.not_after - listener.not_before;
            listener.not_after > 0 && listener.not_after - now < (lifetime / 5).min(EXPIRY_SECONDS_MAX)
        });
        let first = due.min_by_key(|listener| listener.not_after)?;
        let (severity, when) = match first.not_after - now {
            ..=0 => (Critical, "has expired".to_owned()),
            left => (Warning, format!("expires in {} h", left / 3_600)),
        };
        let message = format!("the {} certificate of {name} {when}", first.role);
        let remedy = "renew the certificate; the member reloads its files without a restart";
        Some(finding(severity, "CertificateExpiring", name, message, remedy))
    }

    fn followers(&self) -> Vec<ClusterFinding> {
        let mut all = Vec::new();
        for peer in &self.status.progress {
            let Some(member) = self.status.members.iter().find(|member| member.id == peer.member_id) else { continue };
            let name = if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() };
            let silent_ms = peer.last_ack_age_ms.min(self.status.led_ms);
            if !peer.active && silent_ms >= FOLLOWER_SILENT_MS_MAX {
                all.push(if member.name.is_empty() {
                    member_down(&name, "it was added, but has never started")
                } else {
                    self.lasting(silent_ms, member_down(&name, "it does not respond to the leader"))
                });
            } else if let Some(behind_ms) = peer.behind_ms.filter(|ms| *ms >= FOLLOWER_BEHIND_MS_MAX) {
                let message = format!("{name} is {} s behind the leader", behind_ms / 1_000);
                all.push(finding(Warning, "MemberBehind", &name, message, "wait, or check its disk and network"));
            }
        }
        all.extend(self.status.replication.iter().filter(|policy| !policy.satisfied).map(|policy| {
            let message = format!("the replication policy {} lacks {}", policy.policy, policy.missing.join(", "));
            let remedy = "restore those members, or relax the setting `synchronous` with `quoratectl settings`";
            finding(if policy.degraded { Warning } else { Critical }, "ReplicationUnsatisfied", "", message, remedy)
        }));
        all
    }

    fn in_doubt(&self) -> Option<ClusterFinding> {
        let counts = self.status.transactions.as_ref().filter(|counts| counts.in_doubt > 0)?;
        let for_ms = Some(self.now_ms.saturating_sub(counts.in_doubt_since_ms)).filter(|ms| *ms >= IN_DOUBT_MS_MAX)?;
        let message = format!("{} transaction(s) in doubt lock their keys", counts.in_doubt);
        let remedy = "find the coordinator with `quoratectl tx list`, and make it reachable";
        Some(self.lasting(for_ms, finding(Warning, "TransactionsInDoubt", "", message, remedy)))
    }

    /// The follower's own error is left out, because it can name keys.
    fn replica(&self) -> Option<ClusterFinding> {
        let replica = self.status.replica.as_ref().filter(|replica| replica.role() == Role::Replica)?;
        let late_ms = replica.lag_ms.map(|lag| lag.saturating_sub(replica.delay_ms));
        let message = match (replica.halt(), late_ms) {
            (Halt::None, _) if !replica.problem.is_empty() => {
                "the follower of this replica reports an error".to_owned()
            }
            (Halt::None, Some(ms @ REPLICA_LAG_MS_MAX..)) => format!("this replica is {} s behind", ms / 1_000),
            (Halt::None, None) if replica.position.is_some() => {
                format!(
                    "this replica has its source's data up to revision {}, but no follower is keeping it current",
                    replica.revision
                )
            }
            (Halt::None, None) => "this replica has no complete copy of its source yet".to_owned(),
            (Halt::None, Some(_)) => return None,
            (halt, _) => format!("this replica has halted: {}", halt.as_str_name()),
        };
        let remedy = if replica.source.is_some_and(|source| source.kind() == Kind::Etcd) {
            "run `quoratectl replica status`, and check that `replica follow --source-kind etcd` or `quoratectl migrate` runs. \
             If you have moved back to etcd permanently, stop this cluster"
        } else {
            "run `quoratectl replica status`, and check that `replica follow` runs"
        };
        Some(finding(Warning, "ReplicaStuck", "", message, remedy))
    }
}

fn flood(top: &TopResponse) -> Option<ClusterFinding> {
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
        "the user {} causes most of the load: {} requests and {} keys per second",
        user.name.escape_ascii(),
        per_second(load.requests),
        per_second(load.keys_visited)
    );
    let remedy = "inspect it with `quoratectl top`, and limit it with `quoratectl quota set`";
    Some(finding(Notice, "UserFloods", "", message, remedy))
}

/// Takes the findings out of the members' states, and adds those that only a comparison shows. The most severe come first.
pub(super) fn of_cluster(members: &mut [MemberState], top: &TopResponse) -> Vec<ClusterFinding> {
    let mut all: Vec<_> = members.iter_mut().flat_map(|member| std::mem::take(&mut member.findings)).collect();
    let (silent, answered): (Vec<_>, Vec<_>) = members.iter().partition(|member| !member.error.is_empty());
    for member in &silent {
        all.push(if member.error == OLDER_RELEASE {
            let message = format!("{} was not examined: {OLDER_RELEASE}", member.name);
            finding(
                Notice,
                "MemberOlder",
                &member.name,
                message,
                "run `quoratectl status` against that member, or finish the upgrade",
            )
        } else {
            member_down(&member.name, &member.error)
        });
    }
    if !answered.iter().any(|member| member.is_ready) && silent.iter().all(|member| member.error != OLDER_RELEASE) {
        let is_symptom = |found: &ClusterFinding| found.reason == "MemberNotReady";
        let since_ms = all.iter().filter(|found| is_symptom(found)).map(|found| found.since_ms).max().unwrap_or(0);
        let message = format!(
            "{} of {} members can be reached from here, and none of them can serve requests",
            answered.len(),
            members.len()
        );
        let remedy = "run `quoratectl status` against the other members, which may have a quorum. Otherwise bring a majority back, and \
                      keep every data directory. If their machines are lost, follow docs/operate/recovery.md";
        all.push(ClusterFinding { since_ms, ..finding(Critical, "NoQuorum", "", message, remedy) });
    }
    all.extend(flood(top));
    space::prefer_cause(&mut all);
    all.sort_by_key(|found| (Reverse(found.severity), found.since_ms == 0, found.since_ms));
    let mut seen = BTreeSet::new();
    all.retain(|found| seen.insert((found.reason.clone(), found.member.clone())));
    all
}

pub(super) fn verdict(findings: &[ClusterFinding]) -> Verdict {
    match findings.iter().map(ClusterFinding::severity).max() {
        Some(Critical) => Verdict::Critical,
        Some(Warning) => Verdict::Degraded,
        Some(Notice) | None => Verdict::Healthy,
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::admin::v1::{Slowness, TlsPlane, TransactionCounts};
    use quorate_proto::quorate::v1::{Ranking, ReplicaPosition, ReplicaSource, ReplicaStatus, TopRow};

    use super::*;

    const NOW_MS: u64 = 1_000_000_000_000;

    fn facts_of(status: &StatusResponse) -> OwnFacts<'_> {
        let space = SpaceFacts { data_limit: 1 << 30, ..SpaceFacts::default() };
        OwnFacts { status, space, is_corrupt: false, flush_us: 0, lateness_us: 0, now_ms: NOW_MS }
    }

    fn reasons(change: impl FnOnce(&mut StatusResponse)) -> Vec<String> {
        let mut status = StatusResponse { role: "Leader".to_owned(), ready: true, ..StatusResponse::default() };
        change(&mut status);
        let facts = facts_of(&status);
        facts.findings().into_iter().map(|found| found.reason).collect()
    }

    #[test]
    fn normal_states_are_not_findings() {
        let now = (NOW_MS / 1_000).cast_signed();
        let certificate =
            |left: i64| TlsPlane { not_before: now + left - 86_400, not_after: now + left, ..TlsPlane::default() };
        assert!(reasons(|status| status.tls = vec![certificate(28_800), TlsPlane::default()]).is_empty());
        assert_eq!(reasons(|status| status.tls = vec![certificate(3_600)]), ["CertificateExpiring"]);
        let doubt =
            |age_ms| TransactionCounts { in_doubt: 1, in_doubt_since_ms: NOW_MS - age_ms, ..Default::default() };
        assert!(reasons(|status| status.transactions = Some(doubt(50))).is_empty());
        assert_eq!(reasons(|status| status.transactions = Some(doubt(60_000))), ["TransactionsInDoubt"]);
        let replica = |delay_ms| ReplicaStatus {
            role: Role::Replica.into(),
            lag_ms: Some(60_000),
            delay_ms,
            ..Default::default()
        };
        assert!(reasons(|status| status.replica = Some(replica(59_000))).is_empty());
        assert_eq!(reasons(|status| status.replica = Some(replica(0))), ["ReplicaStuck"]);
        assert!(reasons(|status| (status.role, status.ready) = ("Learner".to_owned(), false)).is_empty());
        assert_eq!(reasons(|status| status.slow = Some(Slowness::default())), ["MemberSlow"]);
    }

    #[test]
    fn a_cluster_that_has_moved_back_to_etcd_has_a_complete_copy() {
        let source = Some(ReplicaSource { kind: Kind::Etcd.into(), ..ReplicaSource::default() });
        let (role, position) = (Role::Replica.into(), Some(ReplicaPosition::default()));
        let replica = Some(ReplicaStatus { role, source, position, revision: 7, ..ReplicaStatus::default() });
        let status = &StatusResponse { replica, ..StatusResponse::default() };
        let facts = facts_of(status);
        let ClusterFinding { message, remedy, .. } = facts.replica().expect("no follower runs");
        assert!(message.contains("up to revision 7") && remedy.contains("--source-kind etcd"), "{message}: {remedy}");
    }

    #[test]
    fn a_member_of_an_older_release_is_not_reported_as_down() {
        let judge = |error: &str, is_ready| {
            let own = MemberState { is_ready, ..MemberState::default() };
            let mut members = [own, MemberState { error: error.to_owned(), ..MemberState::default() }];
            verdict(&of_cluster(&mut members, &TopResponse::default()))
        };
        assert_eq!(judge(OLDER_RELEASE, true), Verdict::Healthy);
        assert_eq!(judge("it is not connected", true), Verdict::Degraded);
        assert_eq!(judge("it is not connected", false), Verdict::Critical);
    }

    #[test]
    fn only_a_user_that_dominates_others_floods() {
        let floods = |requests: &[u64]| {
            let load = |requests| Some(Load { requests, ..Load::default() });
            let row = |requests: &u64| TopRow { name: "user".into(), load: load(*requests), ..TopRow::default() };
            let users = Some(Ranking { rows: requests.iter().map(row).collect(), is_approximate: false });
            flood(&TopResponse { users, total: load(requests.iter().sum()), window_ms: 1_000, ..Default::default() })
                .is_some()
        };
        assert!(floods(&[9_000, 10]));
        assert!(!floods(&[9_000]) && !floods(&[9_000, 9_000]) && !floods(&[90, 1]));
    }
}
