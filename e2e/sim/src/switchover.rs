//! Simulates three clusters that pass the primary role between them, under load.
//!
//! The other scenarios check that Raft gives each cluster one durable log. This scenario therefore models a cluster as
//! only that log, with the production state machine, lessor and [`quorate_member::PushPlan`]. Followers (the processes
//! that copy a primary to a replica) and administrators keep no state between their steps, as if each were killed after
//! every call. Several followers and administrators act at the same time. Their proposals can be lost, repeated,
//! reordered, or delayed across several switchovers. Clusters crash, change leaders and truncate their logs.
//!
//! After every entry, the scenario checks that at most one cluster is the primary, that each
//! replica has its source's hash and events, and that no renewed lease expires early. After every
//! promotion, it checks that each acknowledged write exists exactly once. The state machine's tests
//! cover failover and etcd sources instead.

mod actors;
mod cluster;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_state::replica::{FollowRequest, HandoverToken, ReplicaCommand};
use quorate_state::{Applied, Command, Event, RestoreCommand, StateError};

use crate::oracle::{SimViolation, hold};
use crate::rng::Rng;
use cluster::SiteCluster;

const SITES: usize = 3;
const STEP_US: u64 = 10_000;
const FAULTY_STEPS: u64 = 3_000;
/// After the faults have ended, all clusters must follow a single primary within this many steps.
const SETTLING_STEPS: u64 = 1_500;
/// The longest delay of a proposal, in steps.
const STRAGGLER_STEPS: u64 = 400;
/// The session lease that deduplicates the writer's requests. It does not expire during a run.
const SESSION: i64 = 1;
const SHORT_TTL: i64 = 2;

/// The action that the sender of a command takes when it receives the outcome.
#[derive(Clone, Debug)]
enum Reaction {
    Ignore,
    /// Record the writer's request with this number as acknowledged.
    Acknowledge(u64),
    /// Once the target cluster has declined the switchover, send `Resume` with the token to the cluster at this index,
    /// so that it becomes the primary again.
    Resume(usize, HandoverToken),
}

#[derive(Debug)]
pub(crate) struct Sites {
    rng: Rng,
    trace: bool,
    step: u64,
    has_faults: bool,
    clusters: Vec<SiteCluster>,
    /// Proposals in flight, keyed by arrival step and then by the order in which they were sent.
    in_flight: BTreeMap<(u64, u64), (usize, Command, Reaction)>,
    sent: u64,
    /// The revision at which each of the writer's requests was acknowledged, ordered by request number.
    acknowledged: Vec<i64>,
    /// The time before which each renewed lease must not expire.
    promised_us: BTreeMap<i64, u64>,
    /// The events of each revision, as produced by the first cluster that applied the revision.
    events: BTreeMap<i64, Vec<Event>>,
    /// The nonces of the demotions that have taken effect.
    demotions: BTreeSet<u64>,
    pub counts: BTreeMap<&'static str, u64>,
}

fn written_key(number: u64) -> Bytes {
    format!("written/{number}").into()
}

impl Sites {
    pub(crate) fn new(mut rng: Rng, trace: bool) -> Sites {
        let mut clusters: Vec<SiteCluster> =
            (1..=SITES as u64).map(|id| SiteCluster::new(id, rng.between(1, 9), rng.below(300))).collect();
        clusters[0].commit(Some(&Command::Restore(RestoreCommand::Identify { dataset_id: 7 })));
        clusters[0].commit(Some(&Command::LeaseGrant { id: SESSION, ttl: 1 << 20 }));
        for replica in &mut clusters[1..] {
            let request = FollowRequest { replica_id: replica.id, ..FollowRequest::default() };
            replica.commit(Some(&ReplicaCommand::Follow { request }.into()));
        }
        Sites {
            rng,
            trace,
            step: 0,
            has_faults: true,
            clusters,
            in_flight: BTreeMap::new(),
            sent: 0,
            acknowledged: Vec::new(),
            promised_us: BTreeMap::new(),
            events: BTreeMap::new(),
            demotions: BTreeSet::new(),
            counts: BTreeMap::new(),
        }
    }

    pub(crate) fn trace_hash(&self) -> u64 {
        self.clusters.iter().fold(self.sent, |hash, cluster| hash.rotate_left(7) ^ cluster.machine.state_hash())
    }

    pub(crate) fn acknowledged_count(&self) -> u64 {
        self.acknowledged.len() as u64
    }

    pub(crate) fn run(&mut self) -> Result<(), SimViolation> {
        while self.step < FAULTY_STEPS {
            self.take_step()?;
        }
        self.has_faults = false;
        while self.step < FAULTY_STEPS + STRAGGLER_STEPS || !self.is_settled() {
            let roles = || self.clusters.iter().map(SiteCluster::site).collect::<Vec<_>>();
            hold!(
                self.step < FAULTY_STEPS + SETTLING_STEPS,
                "I18 the clusters did not converge on one primary: {:?}",
                roles()
            );
            self.take_step()?;
        }
        (0..SITES).try_for_each(|site| self.check_writes(site))
    }

    fn now_us(&self) -> u64 {
        self.step * STEP_US
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn primary(&self) -> Option<usize> {
        self.clusters.iter().position(|cluster| cluster.site().is_primary())
    }

    fn is_settled(&self) -> bool {
        self.primary().map(|primary| &self.clusters[primary]).is_some_and(|primary| {
            let follows = |cluster: &SiteCluster| {
                let followed = cluster.site().followed().filter(|followed| followed.halt.is_none());
                followed.is_some_and(|followed| followed.source == Some(primary.identity()))
                    && cluster.machine.data_hash() == primary.machine.data_hash()
            };
            self.clusters.iter().filter(|cluster| follows(cluster)).count() == SITES - 1
        })
    }

    fn take_step(&mut self) -> Result<(), SimViolation> {
        self.step += 1;
        self.act()?;
        while let Some(due) = self.in_flight.first_entry().filter(|due| due.key().0 <= self.step) {
            let (site, command, reaction) = due.remove();
            let applied = self.commit(site, &command)?;
            self.react(reaction, applied);
        }
        Ok(())
    }

    /// Sends the commands to the cluster `site` as one request. Faults can duplicate or delay the request, or drop
    /// individual commands.
    fn send(&mut self, site: usize, commands: Vec<Command>, reaction: &Reaction) {
        let copies = if self.has_faults { 1 + u64::from(self.rng.chance(100)) } else { 1 };
        for _ in 0..copies {
            let is_late = self.has_faults && self.rng.chance(60);
            let mut arrival = self.step + self.rng.below(if is_late { STRAGGLER_STEPS } else { 4 });
            for command in &commands {
                self.sent += 1;
                arrival += u64::from(self.rng.chance(50));
                if !(self.has_faults && self.rng.chance(20)) {
                    self.in_flight.insert((arrival, self.sent), (site, command.clone(), reaction.clone()));
                }
            }
        }
    }

    fn react(&mut self, reaction: Reaction, applied: Applied) {
        let is_lost = self.has_faults && self.rng.chance(150);
        match (reaction, applied.outcome) {
            _ if is_lost => {}
            (Reaction::Acknowledge(number), Ok(response)) if number == self.acknowledged_count() + 1 => {
                self.acknowledged.push(response.revision());
            }
            (Reaction::Acknowledge(_), Err(StateError::Replica(_))) => self.count("writes refused by role"),
            (Reaction::Resume(site, token), Ok(_)) => {
                self.send(site, vec![ReplicaCommand::Resume { token }.into()], &Reaction::Ignore);
            }
            _ => {}
        }
    }

    /// Commits a command, and checks every invariant that it could break.
    fn commit(&mut self, site: usize, command: &Command) -> Result<Applied, SimViolation> {
        let before = self.clusters[site].site().clone();
        let applied = self.clusters[site].commit(Some(command));
        if self.trace {
            eprintln!("{:>6} cluster {site} entry {}: {command:?} -> {:?}", self.step, applied.index, applied.outcome);
        }
        let after = self.clusters[site].site().clone();
        let primaries = self.clusters.iter().filter(|cluster| cluster.site().is_primary()).count();
        hold!(primaries <= 1, "I22 {primaries} clusters are primaries after {command:?}");
        if !applied.events.is_empty() {
            hold!(before.is_primary() || matches!(command, Command::Replica(_)), "I22 {before:?} accepted {command:?}");
            let first = self.events.entry(applied.revision).or_insert_with(|| applied.events.clone());
            hold!(
                *first == applied.events,
                "I23 the events of revision {} are different on cluster {site}",
                applied.revision
            );
        }
        if let (Command::LeaseExpire { id, .. }, Ok(_)) = (command, &applied.outcome) {
            let (now_us, promised_us) = (self.now_us(), self.promised_us.remove(id).unwrap_or_default());
            hold!(
                now_us >= promised_us,
                "I23 lease {id} expired at {now_us} µs, but was renewed until {promised_us} µs"
            );
            self.count("leases expired");
        }
        if let Some(followed) = after.followed() {
            hold!(!followed.has_diverged(), "I23 cluster {site} has diverged: {:?}", followed.problem);
            if let (Some(source), Some(position)) = (followed.source, followed.position) {
                let source = self.clusters.iter().find(|cluster| cluster.id == source.cluster_id);
                let expected =
                    source.and_then(|source| source.log.get(&position.index)).map(|entry| entry.check.data_hash);
                let own = self.clusters[site].machine.data_hash();
                hold!(
                    expected == Some(own),
                    "I23 cluster {site} differs from its source at {position:?} after {command:?}"
                );
            }
            if before.fence().is_some()
                && before.peer_cluster_id != after.peer_cluster_id
                && followed.position.is_some()
            {
                self.count("rejoins");
            }
            if before.followed().is_some_and(|before| before.upload.installed != followed.upload.installed) {
                self.count("seeds installed");
            }
        }
        if let Some(token) = after.fence().filter(|_| before.is_primary()) {
            hold!(self.demotions.insert(token.nonce), "I22 a duplicate of {command:?} has fenced cluster {site} again");
        }
        if after.is_primary() && !before.is_primary() {
            self.count(if before.followed().is_some() { "promotions" } else { "cancelled switchovers" });
            self.check_writes(site)?;
        }
        Ok(applied)
    }

    /// Checks that every acknowledged write was executed exactly once, at the revision that was returned to its writer.
    fn check_writes(&self, site: usize) -> Result<(), SimViolation> {
        let view = self.clusters[site].machine.view();
        for (number, revision) in (1..).zip(&self.acknowledged) {
            let found = view.get(&written_key(number)).map(|kv| (kv.mod_revision(), kv.version()));
            hold!(
                found == Some((*revision, 1)),
                "I23 write {number} of revision {revision} is {found:?} on cluster {site}"
            );
        }
        Ok(())
    }
}
