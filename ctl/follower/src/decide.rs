//! Chooses the next step of a follower and of a switchover from the statuses of the two clusters.
//!
//! Followers and switchovers are stateless, so both can resume after an interruption at any point. The members validate every step
//! again.

use quorate_proto::quorate::v1::replica_status::{Halt, Role};
use quorate_proto::quorate::v1::{ReplicaPosition, ReplicaSource, ReplicaStatus};

use crate::failure::{FollowError, FollowReason};
use crate::service::identity;

#[derive(Clone, Debug)]
pub(crate) struct SourceState {
    pub id: ReplicaSource,
    /// The status of the source cluster, or `None` if the source is a log archive.
    pub status: Option<ReplicaStatus>,
}

#[derive(Clone, Copy, Default, Debug)]
pub struct FollowPolicy {
    pub standby: bool,
    pub reseed: bool,
    pub discard_revision: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FollowStep {
    Wait,
    /// Call `Follow`, so that the cluster becomes a replica of the source.
    Attach,
    Seed {
        reseed: bool,
    },
    Stream(ReplicaPosition),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SwitchoverStep {
    /// Attach the successor to the source, which was promoted by an earlier switchover.
    Attach,
    /// Demote the source, copy the rest of its log, and promote the successor.
    HandOver(ReplicaPosition),
    /// Make the demoted source a replica of the successor.
    Rejoin,
    Done,
}

impl FollowPolicy {
    /// Whether the user has agreed to replace the data of the cluster that has this status.
    pub fn may_discard(&self, cluster: &ReplicaStatus) -> bool {
        self.discard_revision == Some(cluster.revision)
    }

    /// Whether the follower must not change the cluster, regardless of the state of the source.
    pub fn stands_by(&self, cluster: &ReplicaStatus) -> bool {
        self.standby && cluster.role() == Role::Primary
    }
}

fn follows(replica: &ReplicaStatus, source: ReplicaSource) -> bool {
    replica.role() == Role::Replica && replica.source == Some(source)
}

/// Whether `primary` was promoted with the switchover token that `other` has issued or received.
fn has_succeeded(primary: &ReplicaStatus, other: &ReplicaStatus) -> bool {
    !other.token.is_empty() && primary.promoted_with == other.token
}

/// The error for a replica that has halted, with its remedy.
pub(crate) fn halt_error(reason: FollowReason, cause: &str, revision: i64) -> FollowError {
    let discard = format!(
        "to replace the replica's data with a new copy, run `replica follow` with --discard-revision {revision}"
    );
    reason.error(match reason {
        FollowReason::LogGap => {
            format!("{cause}; run `replica follow` with --reseed to take a new copy, or with --repository set to the source's backup repository")
        }
        FollowReason::Diverged | FollowReason::SourceChanged | FollowReason::TargetNotEmpty => {
            format!("{cause}; {discard}")
        }
        _ => cause.to_owned(),
    })
}

pub(crate) fn follow_step(
    replica: &ReplicaStatus,
    source: &SourceState,
    policy: FollowPolicy,
) -> Result<FollowStep, FollowError> {
    if source.id.cluster_id == replica.cluster_id {
        return Err(FollowReason::InvalidConfiguration.error(format!(
            "the source and the replica both have the cluster ID {:x}: check the endpoints, and give the clusters different values of \
             --initial-cluster-token",
            replica.cluster_id
        )));
    }
    let source_role = source.status.as_ref().map_or(Role::Primary, ReplicaStatus::role);
    let upstream = source.status.as_ref().and_then(|status| status.source).unwrap_or_default().cluster_id;
    let own = identity(replica);
    let shares_data = own.dataset_id != 0 && own.dataset_id == source.id.dataset_id;
    if policy.stands_by(replica) && source_role == Role::Primary && shares_data {
        return Err(FollowReason::Diverged.error(format!(
            "this cluster (incarnation {}) and the source (incarnation {}) both accept writes to the same data: after a failover, make the \
             old primary a replica with --discard-revision",
            own.incarnation, source.id.incarnation
        )));
    }
    let is_followed_by_source = source_role == Role::Replica && upstream == replica.cluster_id;
    if is_followed_by_source && replica.role() == Role::Replica {
        return Err(FollowReason::InvalidConfiguration.error(
            "each cluster follows the other: stop the follower of the intended primary, run `quoratectl replica resume` on that cluster, \
             and start its follower with --standby",
        ));
    }
    if policy.stands_by(replica) || is_followed_by_source {
        return Ok(FollowStep::Wait);
    }
    let is_attached = follows(replica, source.id);
    let position = replica.position.filter(|_| is_attached);
    // Reject a source that is itself a replica. The exception is a source that was demoted while this replica was following it, because
    // this replica may still need the log up to the demotion.
    if source_role == Role::Replica && (position.is_none() || !replica.token.is_empty()) {
        return Err(FollowReason::InvalidConfiguration
            .error(format!("the source is itself a replica of cluster {upstream:x}: follow the primary instead")));
    }
    let Some(position) = position else {
        // This cluster may rejoin a source that took over from it in a switchover, even if that source has since been demoted too.
        let can_rejoin = source.status.as_ref().is_some_and(|status| has_succeeded(status, replica));
        return Ok(match source_role {
            _ if is_attached => FollowStep::Seed { reseed: false },
            Role::Replica | Role::Fenced if !can_rejoin => FollowStep::Wait,
            _ => FollowStep::Attach,
        });
    };
    let may_reseed = match replica.halt() {
        Halt::None | Halt::SourceNewer => false,
        Halt::Gap => policy.reseed || policy.may_discard(replica),
        Halt::Diverged | Halt::SourceChanged => policy.may_discard(replica),
    };
    match replica.halt() {
        _ if may_reseed && source_role == Role::Primary => Ok(FollowStep::Seed { reseed: true }),
        Halt::Diverged => Err(halt_error(FollowReason::Diverged, &replica.problem, replica.revision)),
        _ => Ok(FollowStep::Stream(position)),
    }
}

/// Chooses the next step of a switchover. An error explains why these two clusters cannot switch over.
pub(crate) fn switchover_step(source: &ReplicaStatus, successor: &ReplicaStatus) -> Result<SwitchoverStep, String> {
    let (old, new) = (source.cluster_id, successor.cluster_id);
    match (source.role(), successor.role()) {
        _ if old == new => Err(format!("--endpoints and --source-endpoints both name cluster {old:x}")),
        (Role::Replica, Role::Primary) if follows(source, identity(successor)) => Ok(SwitchoverStep::Done),
        (Role::Fenced, Role::Primary) if has_succeeded(successor, source) => Ok(SwitchoverStep::Rejoin),
        (_, Role::Fenced | Role::Replica) if has_succeeded(source, successor) => Ok(SwitchoverStep::Attach),
        _ if !follows(successor, identity(source)) => Err(format!(
            "cluster {new:x} is not a replica of cluster {old:x}: --endpoints must name the replica, and --source-endpoints its primary"
        )),
        (Role::Replica, _) => Err(format!("cluster {old:x} is no longer the primary")),
        (Role::Fenced, _) if source.successor != successor.replica_id => Err(format!(
            "cluster {old:x} was demoted in a switchover to the replica {:x}, not to {:x}: finish or cancel that switchover first",
            source.successor, successor.replica_id
        )),
        _ if successor.halt() == Halt::Diverged => Err(format!("the replica has diverged: {}", successor.problem)),
        _ => successor
            .position
            .map(SwitchoverStep::HandOver)
            .ok_or_else(|| "the replica has no copy of the data yet: run `quoratectl replica follow` first".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::quorate::v1::LogHistory;

    use super::*;

    const POSITION: ReplicaPosition = ReplicaPosition { index: 9, term: 2 };

    fn primary(cluster_id: u64) -> ReplicaStatus {
        let history = Some(LogHistory { cluster_id, incarnation: 1, dataset_id: 7 });
        ReplicaStatus { cluster_id, replica_id: cluster_id * 100, revision: 5, history, ..ReplicaStatus::default() }
    }

    fn replica(cluster_id: u64, of: u64) -> ReplicaStatus {
        let source = Some(identity(&primary(of)));
        ReplicaStatus { role: Role::Replica.into(), source, position: Some(POSITION), ..primary(cluster_id) }
    }

    fn halted(halt: Halt) -> ReplicaStatus {
        ReplicaStatus { halt: halt.into(), ..replica(2, 1) }
    }

    fn fenced(cluster_id: u64, successor: u64) -> ReplicaStatus {
        ReplicaStatus {
            role: Role::Fenced.into(),
            token: "t".into(),
            successor: successor * 100,
            ..primary(cluster_id)
        }
    }

    fn promoted(cluster_id: u64) -> ReplicaStatus {
        ReplicaStatus { promoted_with: "t".into(), ..primary(cluster_id) }
    }

    fn step(own: &ReplicaStatus, source: ReplicaStatus, policy: FollowPolicy) -> Result<FollowStep, FollowReason> {
        let source = SourceState { id: identity(&source), status: Some(source) };
        follow_step(own, &source, policy).map_err(|error| error.reason)
    }

    #[test]
    fn the_followers_of_both_sites_keep_running_through_a_switchover() {
        let (stream, wait, attach) = (FollowStep::Stream(POSITION), FollowStep::Wait, FollowStep::Attach);
        for (old, new, on_old, on_new) in [
            (primary(1), replica(2, 1), wait, stream),
            (fenced(1, 2), replica(2, 1), wait, stream),
            (fenced(1, 2), promoted(2), attach, wait),
            (replica(1, 2), promoted(2), stream, wait),
        ] {
            assert_eq!(step(&old, new.clone(), FollowPolicy::default()), Ok(on_old), "{old:?} following {new:?}");
            assert_eq!(step(&new, old.clone(), FollowPolicy::default()), Ok(on_new), "{new:?} following {old:?}");
        }
    }

    #[test]
    fn a_demoted_cluster_can_follow_its_successor_after_the_successor_is_also_demoted() {
        let successor = ReplicaStatus { token: "u".into(), promoted_with: "t".into(), ..fenced(2, 1) };
        assert_eq!(step(&fenced(1, 2), successor.clone(), FollowPolicy::default()), Ok(FollowStep::Attach));
        assert_eq!(switchover_step(&successor, &fenced(1, 2)), Ok(SwitchoverStep::Attach));
    }

    #[test]
    fn replacing_the_data_of_a_replica_requires_the_matching_confirmation_flag() {
        let (none, seed) = (FollowPolicy::default(), Ok(FollowStep::Seed { reseed: true }));
        let (reseed, standby) = (FollowPolicy { reseed: true, ..none }, FollowPolicy { standby: true, ..none });
        let discard = |revision| FollowPolicy { discard_revision: Some(revision), ..none };
        for (own, policy, expected) in [
            (halted(Halt::Gap), none, Ok(FollowStep::Stream(POSITION))),
            (halted(Halt::Gap), reseed, seed),
            (halted(Halt::Diverged), reseed, Err(FollowReason::Diverged)),
            (halted(Halt::Diverged), discard(4), Err(FollowReason::Diverged)),
            (halted(Halt::Diverged), discard(5), seed),
            (replica(2, 1), discard(5), Ok(FollowStep::Stream(POSITION))),
            (ReplicaStatus { history: None, ..primary(2) }, standby, Ok(FollowStep::Wait)),
            (primary(2), FollowPolicy { standby: true, ..discard(5) }, Err(FollowReason::Diverged)),
            (primary(2), discard(5), Ok(FollowStep::Attach)),
        ] {
            assert_eq!(step(&own, primary(1), policy), expected, "{own:?} with {policy:?}");
        }
    }

    #[test]
    fn a_demoted_source_can_be_followed_only_by_a_replica_that_still_needs_its_log() {
        let (policy, refused) = (FollowPolicy::default(), Err(FollowReason::InvalidConfiguration));
        assert_eq!(step(&replica(3, 1), replica(1, 2), policy), Ok(FollowStep::Stream(POSITION)));
        assert_eq!(step(&ReplicaStatus { token: "t".into(), ..replica(3, 1) }, replica(1, 2), policy), refused);
        assert_eq!(step(&primary(3), replica(1, 2), policy), refused);
        assert_eq!(step(&primary(1), primary(1), policy), refused);
        assert_eq!(step(&replica(1, 2), replica(2, 1), policy), refused);
    }

    #[test]
    fn a_switchover_can_resume_from_any_step_and_never_demotes_an_unrelated_cluster() {
        for (source, successor, expected) in [
            (primary(1), replica(2, 1), Some(SwitchoverStep::HandOver(POSITION))),
            (fenced(1, 2), replica(2, 1), Some(SwitchoverStep::HandOver(POSITION))),
            (fenced(1, 2), promoted(2), Some(SwitchoverStep::Rejoin)),
            (replica(1, 2), promoted(2), Some(SwitchoverStep::Done)),
            (promoted(2), fenced(1, 2), Some(SwitchoverStep::Attach)),
            (primary(3), replica(2, 1), None),
            (primary(1), primary(2), None),
            (fenced(1, 3), replica(2, 1), None),
            (fenced(1, 2), primary(2), None),
            (primary(1), halted(Halt::Diverged), None),
            (primary(1), ReplicaStatus { position: None, ..replica(2, 1) }, None),
        ] {
            assert_eq!(switchover_step(&source, &successor).ok(), expected, "{source:?} to {successor:?}");
        }
    }
}
