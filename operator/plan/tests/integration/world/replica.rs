//! Models a second cluster and the follower pod that connects the two clusters, and defines the scenarios in which they
//! exchange roles.
//!
//! The modeled members execute every role change that real members would accept. The planner alone must therefore
//! maintain these invariants:
//!
//! - Both clusters accept writes only if the scenario has requested a failover. This covers a new replica too.
//! - A replica becomes the primary with every write of the other cluster, unless the scenario has requested a failover.
//! - Data is discarded only on request, and only after a failover has replaced it.

use quorate_api::names;
use quorate_api::replica::{ObservedRole, ReplicaRole};
use quorate_plan::replica::{
    FollowerPod, FollowerResponse, FollowerTemplate, ObservedFollowers, ReplicaReport, RoleChange, SourceReport,
    SourceRole,
};
use quorate_plan::{Report, Termination};
use serde_json::{from_value, json};

use super::run::Phase::{Blocked, Do, Settle, Ticks};
use super::run::Scenario;
use super::{Refused, TICK_MS, World};

const OWN_ID: u64 = 0xc1;
const OTHER_REPLICA_ID: u64 = 7;

#[derive(Debug, Clone)]
pub(super) struct Sites {
    pub own: ReplicaReport,
    pub incarnation: u64,
    other: OtherSite,
    pods: Vec<FollowerPod>,
    /// Whether the scenario has requested a failover whose effects are not resolved yet. While this is true, both
    /// clusters may accept writes.
    may_split: bool,
    demotions: u32,
}

/// The other cluster, together with its own operator and follower.
#[derive(Debug, Clone)]
struct OtherSite {
    report: SourceReport,
    wanted: ReplicaRole,
    revision: i64,
    token: Option<String>,
    is_lost: bool,
}

impl Sites {
    pub fn summary(&self) -> String {
        let (own, other) = (self.own.role, self.other.report.role);
        format!(" role={own:?} other={other:?} incarnation={} followers={}", self.incarnation, self.pods.len())
    }

    fn new_token(&mut self) -> Option<String> {
        self.demotions += 1;
        Some(format!("token-{}", self.demotions))
    }

    fn run_other_site(&mut self) {
        let is_current = self.own.role == ObservedRole::Replica && self.own.lag_ms == Some(0);
        match (self.other.report.role, self.other.wanted, self.own.role) {
            (SourceRole::Primary, ReplicaRole::Replica, _) if is_current => {
                (self.other.report.role, self.other.token) = (SourceRole::Fenced, self.new_token());
            }
            (SourceRole::Primary, ..) => self.other.revision += 1,
            (SourceRole::Replica, ReplicaRole::Primary, ObservedRole::Demoted) => {
                self.other.revision = self.own.revision;
                self.other.promote();
            }
            (SourceRole::Fenced | SourceRole::Replica, _, ObservedRole::Primary) => {
                (self.other.report.role, self.other.report.source_cluster_id) = (SourceRole::Replica, OWN_ID);
                (self.other.revision, self.other.token) = (self.own.revision, None);
            }
            (SourceRole::Fenced | SourceRole::Replica, ..) => {}
        }
    }

    fn run_follower(&mut self, now_ms: u64) {
        let other = &self.other;
        let can_rejoin = other.report.role == SourceRole::Primary && other.report.incarnation == self.incarnation;
        if self.own.role == ObservedRole::Demoted && can_rejoin {
            self.own.role = ObservedRole::Replica;
        }
        if self.own.role == ObservedRole::Replica {
            self.incarnation = other.report.incarnation;
            self.own = ReplicaReport {
                role: ObservedRole::Replica,
                revision: other.revision,
                is_seeded: true,
                lag_ms: Some(0),
                token: other.token.clone(),
                complete_us: now_ms * 1_000,
                ..ReplicaReport::default()
            };
        }
    }
}

impl OtherSite {
    fn promote(&mut self) {
        (self.report.role, self.wanted) = (SourceRole::Primary, ReplicaRole::Primary);
        (self.report.source_cluster_id, self.report.predecessor_cluster_id) = (0, OWN_ID);
    }
}

impl World {
    pub(super) fn is_primary(&self) -> bool {
        self.sites.as_ref().is_none_or(|sites| sites.own.role == ObservedRole::Primary)
    }

    fn sites(&mut self) -> &mut Sites {
        self.sites.as_mut().expect("the scenario has replicas")
    }

    pub(super) fn followers_observed(&self) -> ObservedFollowers {
        ObservedFollowers { pods: self.sites.iter().flat_map(|sites| sites.pods.clone()).collect(), local_source: None }
    }

    pub(super) fn tick_sites(&mut self) {
        let (serves, accepts_writes) = (self.serves(), self.accepts_writes());
        let Some(sites) = &mut self.sites else { return };
        sites.own.revision += i64::from(accepts_writes);
        sites.pods.retain(|pod| pod.termination == Termination::No);
        if !sites.other.is_lost {
            sites.run_other_site();
        }
        sites.own.lag_ms = sites.own.lag_ms.map(|lag_ms| lag_ms + TICK_MS);
        if serves && !sites.other.is_lost && !sites.pods.is_empty() {
            sites.run_follower(self.now_ms);
        }
        let source = (!sites.other.is_lost).then(|| sites.other.report.clone());
        for pod in &mut sites.pods {
            pod.report = Ok(FollowerResponse { source: source.clone(), ..FollowerResponse::default() });
        }
        if accepts_writes && sites.other.report.role == SourceRole::Primary && !sites.may_split {
            self.violate("both clusters accept writes");
        }
    }

    pub(super) fn create_follower(&mut self, template: &FollowerTemplate) -> Result<(), Refused> {
        let (uid, created_ms) = (self.fresh("follower"), self.now_ms);
        let pods = &mut self.sites().pods;
        if pods.iter().any(|pod| pod.name == template.name) {
            return Err(Refused(format!("pod {} exists", template.name)));
        }
        let (name, hash, report) = (template.name.clone(), template.hash.clone(), Err("it is starting".to_owned()));
        pods.push(FollowerPod { name, uid, hash, created_ms, termination: Termination::No, is_lost: false, report });
        Ok(())
    }

    pub(super) fn delete_follower(&mut self, uid: &str) -> Result<(), Refused> {
        let pod = self.sites().pods.iter_mut().find(|pod| pod.uid == uid).ok_or(Refused("no such pod".to_owned()))?;
        pod.termination = Termination::Terminating;
        Ok(())
    }

    pub(super) fn change_role(&mut self, change: &RoleChange) -> Result<(), Refused> {
        let may_discard = self.asked.contains_key(names::ANNOTATION_RESEED);
        let sites = self.sites();
        let (role, revision) = (sites.own.role, sites.own.revision);
        let with_role = |role| ReplicaReport { role, revision, ..ReplicaReport::default() };
        let is_safe = match change {
            RoleChange::BecomeReplica { discard_revision }
                if role != ObservedRole::Replica && discard_revision.unwrap_or(1) == revision =>
            {
                sites.own = with_role(ObservedRole::Replica);
                revision == 1 || (may_discard && std::mem::take(&mut sites.may_split))
            }
            RoleChange::Demote { successor, .. } if role == ObservedRole::Primary => {
                sites.own = ReplicaReport { token: sites.new_token(), ..with_role(ObservedRole::Demoted) };
                *successor == OTHER_REPLICA_ID
            }
            RoleChange::Promote { token }
                if role == ObservedRole::Replica && sites.own.token.as_ref() == Some(token) =>
            {
                sites.own = with_role(ObservedRole::Primary);
                revision == sites.other.revision
            }
            RoleChange::Failover { revision: expected } if role == ObservedRole::Replica && *expected == revision => {
                (sites.own, sites.incarnation) = (with_role(ObservedRole::Primary), sites.incarnation + 1);
                sites.may_split
            }
            RoleChange::Resume { token } if role != ObservedRole::Primary && *token == sites.own.token => {
                sites.own = with_role(ObservedRole::Primary);
                sites.may_split
            }
            _ => return Err(Refused(format!("the cluster is a {role:?} at revision {revision}"))),
        };
        if !is_safe {
            self.violate(format!("{change:?} loses writes or was not requested"));
        }
        Ok(())
    }

    fn want_role(&mut self, role: ReplicaRole) {
        self.edit(|spec| spec.replica.as_mut().unwrap().role = role);
    }
}

fn new_replica(world: &mut World) {
    let replica = json!({"role": "Replica", "source": {"quorate": {"endpoints": ["https://west:2379"]}}});
    world.edit(|spec| spec.replica = from_value(replica).unwrap());
    let report = SourceReport {
        role: SourceRole::Primary,
        cluster_id: 0xc2,
        replica_id: OTHER_REPLICA_ID,
        incarnation: 1,
        dataset_id: 0,
        source_cluster_id: 0,
        predecessor_cluster_id: 0,
        lag_ms: Some(0),
        halted: false,
    };
    world.sites = Some(Sites {
        own: ReplicaReport { revision: 1, is_empty: true, ..ReplicaReport::default() },
        incarnation: 1,
        other: OtherSite { report, wanted: ReplicaRole::Primary, revision: 500, token: None, is_lost: false },
        pods: Vec::new(),
        may_split: false,
        demotions: 0,
    });
}

fn here_primary(world: &mut World) {
    world.want_role(ReplicaRole::Primary);
}
fn here_replica(world: &mut World) {
    world.want_role(ReplicaRole::Replica);
}
fn there_primary(world: &mut World) {
    world.sites().other.wanted = ReplicaRole::Primary;
}
fn there_replica(world: &mut World) {
    world.sites().other.wanted = ReplicaRole::Replica;
}
fn lose_other_site(world: &mut World) {
    world.sites().other.is_lost = true;
}
fn request_reseed(world: &mut World) {
    let token = planned(world).reseed_token.unwrap();
    world.asked.insert(names::ANNOTATION_RESEED.to_owned(), token);
}
fn find_other_site(world: &mut World) {
    world.sites().other.is_lost = false;
}
fn fail_over_there(world: &mut World) {
    let sites = world.sites();
    sites.other.promote();
    sites.other.report.incarnation += 1;
    sites.may_split = true;
}
fn planned(world: &World) -> Report {
    quorate_plan::plan(&world.intent(), &world.observe(), world.now_ms, names::seed("c1")).report
}
/// Sets the failover annotation without setting `may_split`, so a resulting failover would be a violation.
fn annotate_failover(world: &mut World) {
    let token = planned(world).failover_token.unwrap();
    world.asked.insert(names::ANNOTATION_FAILOVER.to_owned(), token);
}
/// Sets the failover annotation, and makes the source respond again immediately afterward.
fn annotate_too_late(world: &mut World) {
    annotate_failover(world);
    find_other_site(world);
    world.tick();
}
fn request_failover(world: &mut World) {
    annotate_failover(world);
    world.sites().may_split = true;
}

pub(super) fn scenarios() -> Vec<Scenario> {
    let scenario = |name, replicas, phases: Vec<_>| Scenario {
        name,
        replicas,
        phases: [Do(new_replica), Settle].into_iter().chain(phases).collect(),
    };
    let take_over = || [Do(here_primary), Ticks(3), Do(there_replica), Settle];
    let hand_back = || [Do(here_replica), Ticks(3), Do(there_primary), Settle];
    let in_other_order =
        [Do(there_replica), Ticks(3), Do(here_primary), Settle, Do(there_primary), Do(here_replica), Settle];
    let outage = || [Do(lose_other_site), Do(here_primary), Ticks(30)];
    let leftover =
        outage().into_iter().chain([Do(annotate_too_late), Do(lose_other_site), Ticks(30), Do(find_other_site)]);
    let leftover = leftover.chain(take_over()).chain(hand_back()).chain(outage());
    let rejoin = [Do(fail_over_there), Do(here_replica), Blocked("RoleConflict"), Do(request_reseed), Settle];
    vec![
        scenario("replica_of_three_is_never_writable", 3, Vec::new()),
        scenario(
            "replica_switches_over_and_back",
            1,
            take_over().into_iter().chain(hand_back()).chain(in_other_order).collect(),
        ),
        scenario(
            "replica_fails_over_only_on_request",
            1,
            vec![Do(lose_other_site), Do(here_primary), Ticks(60), Do(request_failover), Settle],
        ),
        scenario("replica_ignores_a_leftover_failover_request", 1, leftover.collect()),
        scenario(
            "replica_rejoins_after_a_failover",
            1,
            take_over().into_iter().chain([Ticks(3)]).chain(rejoin).collect(),
        ),
    ]
}
