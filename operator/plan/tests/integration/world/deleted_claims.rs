//! Deletes volume claims between random edits and requests. No step of the operator may destroy data that is not on a
//! majority of the other voters, and the status must name every voter that would lose its data.

use quorate_api::requests::{ANNOTATION_FENCE, ANNOTATION_REPLACE, ANNOTATION_RESTART};
use quorate_api::{ConditionStatus, ConsistentClusterStatus, PodAntiAffinity, names};
use quorate_plan::{Decision, Deletion, ObjectStep, Running, StatusInput, Step, Termination, plan, status};

use super::World;
use super::edits::DataLoad;

/// The start of the violation that [`World::check_copies`] records.
const DATA_DESTROYED: &str = "data destroyed";

impl World {
    /// Whether the member has a pod that no one has asked to stop.
    fn keeps_pod(&self, name: &str) -> bool {
        self.records.get(name).is_some_and(|record| {
            let is_stopped = record.running == Running::Stopped && record.deletion == Deletion::No;
            !is_stopped && record.pod.as_ref().is_some_and(|pod| pod.termination == Termination::No)
        })
    }

    /// Returns the voters whose data exists only as long as their pods do.
    pub(super) fn voters_on_deleted_claims(&self) -> Vec<&str> {
        let is_deleted = |name: &&str| {
            self.disks.get(*name).is_some_and(|disk| disk.data.is_some() && disk.volume.deletion == Deletion::Requested)
        };
        let voters = self.voters().into_iter().map(|voter| voter.name.as_str());
        voters.filter(|name| is_deleted(name) && self.keeps_pod(name)).collect()
    }

    /// Records a violation if `step` destroys a voter's data that is not on a majority of the voters without it. Any
    /// step is allowed before the cluster is activated, and while the cluster or its namespace is being deleted.
    pub(super) fn check_copies(&mut self, step: &Step) {
        let (Step::Object(change), Some(name)) = (step, step.member()) else { return };
        let on_deleted_claims = self.voters_on_deleted_claims();
        let destroys_data = match change {
            ObjectStep::StopMember { .. }
            | ObjectStep::DeletePod { .. }
            | ObjectStep::RestartMember { .. }
            | ObjectStep::DeleteRecord { .. } => on_deleted_claims.contains(&name),
            ObjectStep::DeleteVolume { .. } => self.voters().iter().any(|voter| voter.name == name),
            _ => false,
        };
        let keeps_data = |name: &str| {
            let is_sound = self.disks.get(name).is_some_and(|disk| disk.volume.deletion == Deletion::No);
            is_sound || on_deleted_claims.contains(&name)
        };
        let others = self.voters().into_iter().filter(|voter| voter.name != name);
        let copies = others.filter(|voter| keeps_data(&voter.name) && self.is_caught_up(voter.id)).count();
        let is_cluster_being_deleted = self.deletion_since_ms.is_some() || self.objects.namespace_ends;
        if destroys_data
            && self.raft.activated
            && !is_cluster_being_deleted
            && copies < World::quorum_of(&self.raft.members)
        {
            self.violate(format!("{DATA_DESTROYED}: {} of {name} leaves {copies} copies", step.name()));
        }
    }
}

struct ClaimExplorer {
    world: World,
    random: fastrand::Rng,
    events: Vec<String>,
    /// How often the operator stopped a voter whose claim was deleted, or held a stop back.
    decisive_passes: usize,
}

impl ClaimExplorer {
    /// Runs one pass of the operator, and advances the model. Fails if the status hides a risk or the step destroys
    /// data, and ignores all other violations.
    fn run_pass(&mut self) -> Result<(), String> {
        let intent = &self.world.intent();
        let observed = &self.world.observe();
        let now_ms = self.world.now_ms;
        let plan = plan(intent, observed, now_ms, names::seed("c1"));
        let status = status(StatusInput {
            intent,
            observed,
            plan: &plan,
            previous: self.previous_status(),
            now_ms,
            failure: None,
        });
        self.check_status(&status)?;
        let at_risk = self.world.voters_on_deleted_claims();
        let is_decisive = match &plan.next {
            Decision::Act(step @ Step::Object(ObjectStep::StopMember { .. })) => {
                step.member().is_some_and(|member| at_risk.contains(&member))
            }
            _ => !at_risk.is_empty() && self.world.spec.replicas == 0,
        };
        self.decisive_passes += usize::from(is_decisive);
        if let Decision::Act(step) = &plan.next {
            drop(self.world.apply(step));
        }
        if let Some(load) = &mut self.world.load {
            load.status = status;
        }
        self.world.tick();
        // The other invariants of the model assume at most one fault at a time.
        let destroyed = self.world.violations.drain(..).find(|violation| violation.starts_with(DATA_DESTROYED));
        destroyed.map_or(Ok(()), Err)
    }

    fn previous_status(&self) -> Option<&ConsistentClusterStatus> {
        self.world.load.as_ref().map(|load| &load.status)
    }

    /// Checks that `status` names every voter on a deleted claim, does not count those voters toward the failures that
    /// it tolerates, and does not say that the volumes are kept if one is gone.
    fn check_status(&self, status: &ConsistentClusterStatus) -> Result<(), String> {
        let at_risk = self.world.voters_on_deleted_claims();
        let storage = status.condition("StorageHealthy").unwrap();
        let is_named = |name: &&str| storage.status == ConditionStatus::False && storage.message.contains(*name);
        if !at_risk.iter().all(is_named) {
            return Err(format!("{at_risk:?} are on deleted claims, and the status is {storage:?}"));
        }
        let voters = self.world.voters().len();
        let spare = (voters - at_risk.len()).saturating_sub(voters / 2 + 1);
        if status.quorum.as_ref().is_some_and(|quorum| usize::try_from(quorum.tolerates).unwrap() > spare) {
            return Err(format!("{at_risk:?} are on deleted claims, and the status is {:?}", status.quorum));
        }
        let ready = status.condition("Ready").unwrap();
        let has_lost_volume = self.world.voters().iter().any(|voter| !self.world.disks.contains_key(&voter.name));
        if has_lost_volume && ready.message.contains("volumes are kept") {
            return Err(format!("a volume is gone, and the status is {ready:?}"));
        }
        Ok(())
    }

    /// Makes one random edit, request or deletion.
    fn disturb(&mut self) {
        let Some(record) = self.random.choice(self.world.records.values()).cloned() else { return };
        let world = &mut self.world;
        let name = record.name.as_str();
        let pod = record.pod.as_ref().map_or("", |pod| pod.uid.as_str());
        let mut ask = |key: &str, value: String| drop(world.asked.insert(key.to_owned(), value));
        let kind = self.random.u8(..14);
        match kind {
            0 => ask(ANNOTATION_RESTART, format!("{name}@{pod}")),
            1 => ask(ANNOTATION_FENCE, name.to_owned()),
            2 => ask(
                ANNOTATION_REPLACE,
                format!("{name}@{}", record.member_id.map_or_else(String::new, |id| id.to_string())),
            ),
            3 => world.asked.clear(),
            4 | 5 => world.delete_claims(),
            6 | 7 => world.disks.get_mut(name).into_iter().for_each(|disk| disk.volume.deletion = Deletion::Requested),
            8 | 9 => world.edit(|spec| spec.replicas = 0),
            10 => world.edit(|spec| spec.replicas = self.random.i32(1..=5)),
            11 => world.edit(|spec| spec.image = format!("quorate:{}", self.random.u8(..3))),
            12 => world.delete_record_by_hand(name),
            // The process crashes and does not start again, but its pod keeps the claim in use.
            _ => {
                let pod = world.records.get_mut(name).and_then(|record| record.pod.as_mut());
                pod.into_iter().for_each(|pod| pod.waiting_reason = Some("CrashLoopBackOff".to_owned()));
            }
        }
        self.events.push(format!("disturbance {kind} of {name}, replicas {}", self.world.spec.replicas));
    }
}

/// Runs one seed with six random disturbances, and returns the number of passes in which a voter's data depended on the
/// operator's decision.
fn explore(seed: u64) -> Result<usize, String> {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut world = World::new(random.choice([1, 2, 3, 3, 3, 5]).unwrap());
    if random.bool() {
        // Without a spare node, a member has to stop before its replacement can start.
        world.spec.topology.pod_anti_affinity = PodAntiAffinity::Required;
        world.nodes = (0..world.spec.replicas).map(|number| format!("n{number}")).collect();
    }
    // Without its last status, the operator cannot hold an edit.
    world.load = random.bool().then(DataLoad::default);
    let mut explorer = ClaimExplorer { world, random, events: Vec::new(), decisive_passes: 0 };
    (0..80).try_for_each(|_| explorer.run_pass())?;
    for _ in 0..6 {
        explorer.disturb();
        let passes = explorer.random.choice([0, 1, 2, 5, 12, 40]).unwrap();
        explorer.events.push(format!("{passes} passes"));
        let outcome = (0..passes).try_for_each(|_| explorer.run_pass());
        outcome.map_err(|problem| format!("seed {seed}: {problem}, after {}", explorer.events.join("; ")))?;
    }
    Ok(explorer.decisive_passes)
}

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn no_step_destroys_data_that_is_not_on_a_majority_elsewhere() {
    let seeds = if crate::is_long() { 5_000 } else { 100 };
    let decisive = (0..seeds).map(|seed| explore(seed).unwrap()).filter(|passes| *passes > 0).count();
    assert!(decisive * 5 > usize::try_from(seeds).unwrap(), "only {decisive} runs have put data at risk");
}
