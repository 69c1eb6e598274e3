//! The findings about a replica cluster and a demoted cluster.

use quorate_findings::FindingReason as Reason;
use quorate_member::health::{
    REPLICA_INTERRUPTION_MS_MAX, excess_lag_ms, is_follower_error_lasting, replica_lag_ms_max,
};
use quorate_proto::quorate::v1::cluster_finding::Severity::{Notice, Warning};
use quorate_proto::quorate::v1::replica_source::Kind;
use quorate_proto::quorate::v1::replica_status::{Halt, Role};
use quorate_proto::quorate::v1::{ClusterFinding, ReplicaStatus};

use super::{finding, waiting};

/// A seed that does not grow for this long has been abandoned.
const SEED_PAUSE_MS_MAX: u64 = 60_000;

/// The size of the first seed, and when this member saw it change. The replicated state has no time before the seed.
#[derive(Default, Debug)]
pub(in crate::api::quorate) struct SeedProgress(Option<(u64, u64)>);

impl SeedProgress {
    /// Returns when the seed started or last grew, or 0. That counts as contact with a follower.
    pub fn date(&mut self, replica: Option<&ReplicaStatus>, now_ms: u64) -> u64 {
        let before = self.0.take();
        let Some(replica) = replica.filter(|one| one.role() == Role::Replica && one.lag_ms.is_none()) else { return 0 };
        let has_grown = replica.position.is_none() && before.is_none_or(|(bytes, _)| bytes != replica.staged_bytes);
        self.0 = if has_grown { Some((replica.staged_bytes, now_ms)) } else { before };
        self.0.map_or(0, |(_, ms)| ms)
    }
}

pub(super) fn findings(replica: &ReplicaStatus, seed_grown_ms: u64, now_ms: u64) -> Option<ClusterFinding> {
    match replica.role() {
        Role::Primary => None,
        Role::Fenced => {
            let message = "this cluster was demoted, and refuses writes".to_owned();
            let remedy = waiting(
                "wait for the switchover or the migration to finish. If its command was interrupted, run it again",
            );
            Some(finding(Notice, Reason::ClusterFenced, "", message, remedy))
        }
        Role::Replica => of_replica(replica, seed_grown_ms, now_ms),
    }
}

/// The follower's own error is left out, because it can name keys.
fn of_replica(replica: &ReplicaStatus, seed_grown_ms: u64, now_ms: u64) -> Option<ClusterFinding> {
    let late_ms = replica.lag_ms.map(|ms| excess_lag_ms(ms, replica.delay_ms, replica.complete_us, replica.contact_us));
    let silent_ms = now_ms.saturating_sub(seed_grown_ms.max(replica.contact_us / 1_000));
    let has_contact = silent_ms <= REPLICA_INTERRUPTION_MS_MAX;
    let message = match (replica.halt(), late_ms) {
        (Halt::None, _) if !replica.problem.is_empty() && is_follower_error_lasting(late_ms) => {
            "the follower of this replica reports an error".to_owned()
        }
        (Halt::None, Some(ms)) if ms > replica_lag_ms_max(follows_archive(replica, has_contact)) => {
            format!("this replica is {} s behind", ms / 1_000)
        }
        (Halt::None, Some(_)) => return None,
        (Halt::None, None) if has_contact || (replica.position.is_none() && silent_ms <= SEED_PAUSE_MS_MAX) => {
            let message = "this replica is receiving the first copy of its source".to_owned();
            let remedy = waiting("wait; `quoratectl replica status` shows the progress");
            return Some(finding(Notice, Reason::ReplicaSeeding, "", message, remedy));
        }
        (Halt::None, None) if replica.position.is_some() => format!(
            "this replica has its source's data up to revision {}, but no follower is keeping it current",
            replica.revision
        ),
        (Halt::None, None) => "this replica has no complete copy of its source yet".to_owned(),
        (halt, _) => format!("this replica has halted: {}", halt.as_str_name()),
    };
    let remedy = if follows_etcd(replica) {
        "run `quoratectl replica status`, and check that `replica follow --source-kind etcd` or `quoratectl migrate` runs. \
         If you have moved back to etcd permanently, stop this cluster"
    } else {
        "run `quoratectl replica status`, and check that `replica follow` runs"
    };
    Some(finding(Warning, Reason::ReplicaStuck, "", message, remedy))
}

fn follows_etcd(replica: &ReplicaStatus) -> bool {
    replica.source.is_some_and(|source| source.kind() == Kind::Etcd)
}

/// A cluster and its archive are the same source, so the replica does not record which of them its follower reads. The
/// source's name shows what the first follower read. A later follower reads an archive if it reaches its source and
/// has copied all of it, but is still behind.
fn follows_archive(replica: &ReplicaStatus, has_contact: bool) -> bool {
    let names_repository = match replica.source_name.split_once("://") {
        Some((scheme, _)) => ["s3", "gs", "az", "file"].iter().any(|known| scheme.eq_ignore_ascii_case(known)),
        None => !replica.source_name.is_empty() && !replica.source_name.contains(':'),
    };
    !follows_etcd(replica) && (names_repository || (has_contact && replica.source_revision <= replica.revision))
}

#[cfg(test)]
mod tests {
    use quorate_proto::quorate::v1::{ReplicaPosition, ReplicaSource};

    use super::*;

    const NOW_MS: u64 = 1_000_000_000_000;
    const CLUSTER: &str = "https://west:2379";
    const STUCK: &str = "Warning ReplicaStuck";

    fn replica(source_name: &str, lag_seconds: u64, silent_seconds: u64) -> ReplicaStatus {
        let ago_us = |seconds: u64| (NOW_MS - seconds * 1_000) * 1_000;
        ReplicaStatus {
            source_name: source_name.to_owned(),
            position: Some(ReplicaPosition::default()),
            lag_ms: Some(lag_seconds * 1_000),
            complete_us: ago_us(lag_seconds),
            contact_us: ago_us(silent_seconds),
            ..unseeded()
        }
    }

    fn unseeded() -> ReplicaStatus {
        ReplicaStatus { role: Role::Replica.into(), ..ReplicaStatus::default() }
    }

    fn judged(replica: &ReplicaStatus) -> String {
        findings(replica, 0, NOW_MS).map(|found| format!("{:?} {}", found.severity(), found.reason)).unwrap_or_default()
    }

    #[test]
    fn a_replica_of_an_archive_may_lag_longer() {
        for archive in ["s3://bucket/orders", "GS://bucket", "/mnt/backups", "backups"] {
            assert_eq!(judged(&replica(archive, 100, 90)), "");
            assert_eq!(judged(&replica(archive, 181, 1)), STUCK);
        }
        assert_eq!(judged(&replica(CLUSTER, 29, 29)), "");
        assert_eq!(judged(&replica(CLUSTER, 31, 31)), STUCK);
        assert_eq!(judged(&ReplicaStatus { source_revision: 9, ..replica(CLUSTER, 31, 1) }), STUCK);
        assert_eq!(judged(&replica(CLUSTER, 100, 1)), "", "the follower has changed to the cluster's archive");
    }

    #[test]
    fn a_delay_excuses_lag_but_not_a_stopped_follower() {
        let delayed = |replica| judged(&ReplicaStatus { delay_ms: 3_600_000, ..replica });
        assert_eq!(delayed(replica(CLUSTER, 3_601, 1)), "");
        assert_eq!(delayed(replica(CLUSTER, 100, 60)), STUCK);
    }

    #[test]
    fn a_lasting_error_and_a_halt_are_faults() {
        let failing = |replica| judged(&ReplicaStatus { problem: "no leader".to_owned(), ..replica });
        assert_eq!(failing(replica(CLUSTER, 2, 2)), "");
        assert_eq!(failing(replica(CLUSTER, 11, 11)), STUCK);
        assert_eq!(failing(ReplicaStatus { staged_bytes: 1, ..unseeded() }), STUCK);
        assert_eq!(judged(&ReplicaStatus { halt: Halt::Gap.into(), ..replica(CLUSTER, 0, 0) }), STUCK);
    }

    #[test]
    fn a_seed_is_a_notice_until_it_stops_growing() {
        let mut progress = SeedProgress::default();
        for (seconds, staged_bytes, expected) in [(0, 0, Notice), (50, 1, Notice), (100, 1, Notice), (111, 1, Warning)]
        {
            let (replica, now_ms) = (ReplicaStatus { staged_bytes, ..unseeded() }, NOW_MS + seconds * 1_000);
            let grown_ms = progress.date(Some(&replica), now_ms);
            assert_eq!(
                findings(&replica, grown_ms, now_ms).map(|found| found.severity()),
                Some(expected),
                "after {seconds} s"
            );
        }
    }

    #[test]
    fn a_demotion_is_a_notice() {
        assert_eq!(judged(&ReplicaStatus { role: Role::Fenced.into(), ..unseeded() }), "Notice ClusterFenced");
        assert_eq!(judged(&ReplicaStatus::default()), "");
    }

    #[test]
    fn a_cluster_that_has_moved_back_to_etcd_has_a_complete_copy() {
        let source = Some(ReplicaSource { kind: Kind::Etcd.into(), ..ReplicaSource::default() });
        let replica = ReplicaStatus { source, position: Some(ReplicaPosition::default()), revision: 7, ..unseeded() };
        let ClusterFinding { message, remedy, .. } = findings(&replica, 0, NOW_MS).expect("no follower runs");
        assert!(message.contains("up to revision 7") && remedy.contains("--source-kind etcd"), "{message}: {remedy}");
    }
}
