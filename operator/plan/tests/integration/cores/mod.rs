//! Runs the planner against members with the real Raft and log code, in a seeded simulation.
//!
//! Under any sequence of edits and faults, the simulator's invariants must hold, and no step may destroy a member that
//! is still needed. After the faults end, the cluster must converge to the last spec and keep serving while it does so.
//! No data may be lost.
//!
//! `SEEDS=1000 START=5000 cargo test -p quorate-plan --test integration cores` runs more seeds.

#![allow(clippy::unwrap_used, reason = "a broken model is a failed test")]

mod cluster;

use cluster::Cluster;
use quorate_api::{names, requests};
use quorate_plan::{Decision, Step, StepName, Volume, plan};
use quorate_raft::types::MemberId;
use quorate_sim::oracle::SimViolation;
use quorate_sim::rng::Rng;

const SEEDS: u64 = 6;
/// The number of seeds if the variable `ALL_FAULTS` is set.
const SEEDS_LONG: u64 = 20;
/// Simulated duration during which faults are injected, in microseconds.
const FAULTY_US: u64 = 240_000_000;
/// The interval at which the simulated kubelets run.
const TICK_US: u64 = 250_000;
/// A cluster without faults must match its spec within this many passes.
const PASSES_MAX: u64 = 600;
/// The longest allowed gap between acknowledged writes when there are no faults: ten election timeouts plus one client
/// timeout.
const OUTAGE_US: u64 = 5_000_000;
/// How long the operator is paused after a disk is permanently lost. No planner could undo a step that it decided just
/// before the loss, so the simulation avoids that case.
const HOLD_AFTER_LOSS_US: u64 = 2_000_000;
const CONVERGE_US: u64 = 20_000_000;
/// A voter that stays cut off must be replaced within this time. The spec asks for its replacement after one minute.
const REPLACED_US: u64 = 120_000_000;
/// One seed in this many includes [`Story::silent_part`].
const SILENT_EVERY: u64 = 3;

struct Story {
    cluster: Cluster,
    rng: Rng,
    /// A step that was decided some passes ago and is executed late.
    late: Option<(Step, u64)>,
    /// The operator is down until this time.
    away_until: u64,
    /// Partitioned members, and when they are reconnected.
    cut: Vec<(MemberId, u64)>,
    trace: Vec<String>,
    faults: u64,
}

#[derive(Debug)]
struct Failure(String);

impl From<SimViolation> for Failure {
    fn from(violation: SimViolation) -> Failure {
        Failure(violation.0)
    }
}

impl Story {
    fn new(seed: u64) -> Result<Story, Failure> {
        let mut rng = Rng::new(seed);
        let cluster = Cluster::new(rng.next_u64())?;
        Ok(Story { cluster, rng, late: None, away_until: 0, cut: Vec::new(), trace: Vec::new(), faults: 0 })
    }

    fn now(&self) -> u64 {
        self.cluster.world.now
    }

    fn say(&mut self, text: String) {
        self.trace.push(format!("{:>9.3} {text}", self.now() as f64 / 1e6));
    }

    fn pass_time(&mut self, us: u64) -> Result<(), Failure> {
        let until = self.now() + us;
        while self.now() < until {
            self.cluster.pass_time(TICK_US.min(until - self.now()))?;
        }
        Ok(())
    }

    /// Observes, plans and acts. With faults, the step may be lost or executed after later steps.
    fn pass(&mut self, with_faults: bool) -> Result<Decision, Failure> {
        let observed = self.cluster.observe();
        let next = plan(&self.cluster.intent(), &observed, self.cluster.now_ms(), names::seed("c1")).next;
        if let Decision::Act(step) = &next {
            match self.rng.below(if with_faults { 20 } else { 1 }) {
                1 => self.say(format!("lost: {step:?}")),
                2 if self.late.is_none() => {
                    self.say(format!("late: {step:?}"));
                    self.late = Some((step.clone(), self.now() + self.rng.between(500_000, 4_000_000)));
                }
                _ => self.apply(step, "")?,
            }
        }
        if let Some((step, _)) = self.late.take_if(|(_, due)| *due <= self.cluster.world.now) {
            self.apply(&step, "at last: ")?;
        }
        match self.cluster.violations.first() {
            Some(text) => Err(Failure(text.clone())),
            None => Ok(next),
        }
    }

    fn apply(&mut self, step: &Step, how: &str) -> Result<(), Failure> {
        let refused = self.cluster.apply(step)?.err().map_or(String::new(), |refused| format!(" -> {}", refused.0));
        self.say(format!("{how}{step:?}{refused}"));
        Ok(())
    }

    fn faulty_part(&mut self) -> Result<(), Failure> {
        let until = self.now() + FAULTY_US;
        while self.now() < until {
            let us = self.rng.between(200_000, 1_500_000);
            self.pass_time(us)?;
            self.let_in()?;
            if self.rng.chance(60) {
                self.fault()?;
            }
            if self.rng.chance(15) {
                self.edit();
            }
            if self.now() >= self.away_until {
                self.pass(true)?;
            }
        }
        Ok(())
    }

    fn let_in(&mut self) -> Result<(), Failure> {
        let now = self.now();
        let over: Vec<MemberId> = self.cut.iter().filter(|(_, until)| *until <= now).map(|(id, _)| *id).collect();
        self.cut.retain(|(_, until)| *until > now);
        for id in over {
            self.reach(id, true);
        }
        Ok(())
    }

    /// Connects a member to all its peers and the operator if `whole` is true, and disconnects it otherwise.
    fn reach(&mut self, id: MemberId, whole: bool) {
        let others: Vec<MemberId> = self.cluster.world.ids().into_iter().filter(|other| *other != id).collect();
        for other in others {
            self.cluster.world.schedule_link(id, other, !whole, 0);
            self.cluster.world.schedule_link(other, id, !whole, 0);
        }
        let Some(record) = self.cluster.record_of(id).cloned() else { return };
        if whole {
            self.cluster.unreachable.remove(&record);
        } else {
            self.cluster.unreachable.insert(record);
        }
    }

    fn fault(&mut self) -> Result<(), Failure> {
        let voters: Vec<MemberId> = self.cluster.world.config().voters.iter().copied().collect();
        let Some(id) = self.rng.pick(&voters).copied() else { return Ok(()) };
        self.faults += 1;
        let now = self.now();
        match self.rng.below(10) {
            0..=2 => {
                let power = self.rng.chance(500);
                self.say(format!("-- {id} crashes, power {power}"));
                self.cluster.world.crash(id, power)?;
            }
            3..=4 => {
                let us = self.rng.between(100_000, 5_000_000);
                self.say(format!("-- {id} stands still for {us} us"));
                self.cluster.world.pause(id, us);
            }
            5..=6 if self.cut.is_empty() => {
                let us = self.rng.between(3_000_000, 150_000_000);
                self.say(format!("-- {id} is cut off for {us} us"));
                self.reach(id, false);
                self.cut.push((id, now + us));
            }
            7..=8 if self.late.is_none() && self.cluster.world.may_lose(id) => {
                let Some(record) = self.cluster.record_of(id).cloned() else { return Ok(()) };
                self.say(format!("-- {id} of {record} loses its disk"));
                self.cluster.world.lose(id)?;
                self.cluster.volumes.remove(&record);
                self.away_until = now + HOLD_AFTER_LOSS_US;
            }
            9 => {
                let us = self.rng.between(2_000_000, 20_000_000);
                self.say(format!("-- the operator is down for {us} us"));
                self.away_until = now + us;
            }
            _ => {}
        }
        Ok(())
    }

    fn edit(&mut self) {
        match self.rng.below(6) {
            0..=2 => {
                let replicas = *self.rng.pick(&[1, 2, 3, 3, 3, 4, 5, 5]).unwrap();
                self.say(format!("-- replicas {replicas}"));
                self.cluster.edit(|spec| spec.replicas = replicas);
            }
            3..=4 => {
                let image = format!("quorate:{}", self.rng.below(3));
                self.say(format!("-- image {image}"));
                self.cluster.edit(|spec| spec.image = image);
            }
            _ => {
                let records: Vec<_> = self.cluster.records.values().filter(|r| r.member_id.is_some()).collect();
                let Some(record) = self.rng.pick(&records) else { return };
                let asked = format!("{}@{}", record.name, record.member_id.unwrap());
                self.say(format!("-- replace {asked}"));
                self.cluster.asked.insert(requests::ANNOTATION_REPLACE.to_owned(), asked);
            }
        }
    }

    /// Ends all faults. The last edit of the spec must then take effect while the cluster keeps serving clients.
    fn calm_part(&mut self) -> Result<(), Failure> {
        let cut: Vec<MemberId> = self.cut.drain(..).map(|(id, _)| id).collect();
        cut.into_iter().for_each(|id| self.reach(id, true));
        self.cluster.world.net.heal();
        for id in self.cluster.world.ids() {
            self.cluster.world.heal_member(id);
        }
        // Wait for paused members to resume and for the kubelets to restart crashed members.
        self.pass_time(10_000_000)?;
        let (mut served, mut since) = (self.cluster.world.acknowledged(), self.now());
        for _ in 0..PASSES_MAX {
            let next = self.pass(false)?;
            if next == Decision::Steady && self.late.is_none() {
                return Ok(());
            }
            self.pass_time(500_000)?;
            let (now, acknowledged) = (self.now(), self.cluster.world.acknowledged());
            if acknowledged > served {
                (served, since) = (acknowledged, now);
            }
            // With one or two voters, a requested restart interrupts service.
            if self.cluster.world.config().voters.len() <= 2 {
                since = now;
            }
            if now - since > OUTAGE_US {
                return Err(Failure(format!("no write acknowledged since {since}; {}", self.cluster.world.describe())));
            }
        }
        Err(Failure(format!("not settled after {PASSES_MAX} passes; {}", self.cluster.world.describe())))
    }

    /// Cuts a voter off until the planner has replaced it. Random faults rarely leave a voter silent for that long
    /// under one leader and one spec.
    fn silent_part(&mut self) -> Result<(), Failure> {
        self.cluster.edit(|spec| spec.replicas = spec.replicas.max(3));
        self.calm_part()?;
        let voters: Vec<MemberId> = self.cluster.world.config().voters.iter().copied().collect();
        let (id, until) = (*self.rng.pick(&voters).unwrap(), self.now() + REPLACED_US);
        self.say(format!("-- {id} is cut off until it is replaced"));
        self.reach(id, false);
        self.cut.push((id, until));
        while self.cluster.world.config().contains(id) {
            if self.now() > until {
                return Err(Failure(format!(
                    "the silent voter {id} is not replaced; {}",
                    self.cluster.world.describe()
                )));
            }
            self.pass_time(500_000)?;
            self.pass(true)?;
        }
        self.calm_part()
    }

    fn check_matches_spec(&self) -> Result<(), Failure> {
        let Cluster { world, records, volumes, spec, .. } = &self.cluster;
        let wanted = usize::try_from(spec.replicas).unwrap();
        let runs = records.values().filter(|r| r.pod.as_ref().is_some_and(|p| p.image == spec.image)).count();
        let config = world.config();
        let counts = [config.voters.len(), records.len(), volumes.len(), runs];
        let owned = config.voters.iter().all(|id| self.cluster.record_of(*id).is_some());
        let stamped = |volume: &Volume| records.get(&volume.record).is_some_and(|r| r.uid == volume.record_uid);
        if counts != [wanted; 4] || !config.learners.is_empty() || !owned || !volumes.values().all(stamped) {
            return Err(Failure(format!("{wanted} wanted; voters, records, volumes, pods: {counts:?}; {config:?}")));
        }
        Ok(())
    }

    fn ended(&mut self) -> Result<(), Failure> {
        self.check_matches_spec()?;
        let wanted = self.cluster.world.config().voters.len();
        self.cluster.world.stop_clients();
        let limit = self.now() + CONVERGE_US;
        while self.now() < limit {
            self.pass_time(500_000)?;
            let states = self.cluster.world.states();
            if states.len() == wanted && states.windows(2).all(|pair| (pair[0].1, pair[0].2) == (pair[1].1, pair[1].2))
            {
                return Ok(self.cluster.world.check_history()?);
            }
        }
        Err(Failure(format!("members did not converge: {:?}", self.cluster.world.states())))
    }

    fn run(&mut self, has_silent_part: bool) -> Result<(), Failure> {
        self.faulty_part()?;
        self.calm_part()?;
        if has_silent_part {
            self.check_matches_spec()?;
            self.silent_part()?;
        }
        self.ended()
    }
}

fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
}

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn planner_converges_on_real_raft_members_under_random_edits_and_faults() {
    let usual = if crate::is_long() { SEEDS_LONG } else { SEEDS };
    let (start, seeds) = (number("START", 1), number("SEEDS", usual));
    let (mut steps, mut faults) = (std::collections::BTreeMap::new(), 0);
    for seed in start..start + seeds {
        let mut story = Story::new(seed).unwrap();
        if let Err(Failure(text)) = story.run(seed.is_multiple_of(SILENT_EVERY)) {
            let from = story.trace.len().saturating_sub(number("TRACE", 60) as usize);
            panic!("seed {seed}: {text}\n{}\nagain: START={seed} SEEDS=1", story.trace[from..].join("\n"));
        }
        faults += story.faults;
        story.cluster.steps.iter().for_each(|(step, count)| *steps.entry(*step).or_default() += *count);
    }
    println!("{seeds} seeds, {faults} faults, steps {steps:?}");
    // Check that the runs included each of these steps. Otherwise the steps would be untested.
    use StepName::{DeleteVolume, Promote, RemoveMember, RestartMember, SwapVoter, TransferLeader};
    let required = [SwapVoter, RemoveMember, Promote, TransferLeader, RestartMember, DeleteVolume];
    let missing: Vec<_> =
        required.iter().filter(|step| steps.get(*step).copied().unwrap_or(0u64) < seeds / 4).collect();
    assert!(missing.is_empty() || seeds < SEEDS, "these steps were rarely taken: {missing:?} of {steps:?}");
}
