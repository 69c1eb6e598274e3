//! Applies random edits to a cluster that holds data. The edits meet approvals, pauses, zero members, further edits, a
//! restarting operator and growing data. No step may take away capacity that the data needs, no hold may block more
//! capacity, and the endpoint Services must follow the voters.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::{
    Approval, ChangePolicy, ConsistentClusterSpec, ConsistentClusterStatus, EndpointServices, names, units,
};
use quorate_plan::{
    AlarmReport, Blocked, Decision, MemberId, MemberRecord, ObjectStep, Observation, Plan, RecordFor, StatusInput,
    Step, ValidatedCluster, plan, status,
};

use super::World;

#[derive(Debug, Clone, Default)]
pub(super) struct DataLoad {
    bytes: u64,
    pub settings: BTreeMap<String, String>,
    pub status: ConsistentClusterStatus,
    /// The memory limit and the explicit quota of each pod template.
    templates: BTreeMap<String, (u64, Option<u64>)>,
}

impl DataLoad {
    pub fn note_template(&mut self, cluster: &ValidatedCluster) {
        let memory = cluster.limits.memory.as_deref().and_then(units::size_bytes).unwrap_or(u64::MAX);
        self.templates.insert(cluster.template_hash(), (memory, cluster.quota_bytes));
    }

    pub fn configure(&mut self, settings: &BTreeMap<String, String>) {
        self.settings.extend(settings.clone());
        self.settings.retain(|_, value| !value.is_empty());
    }
}

impl World {
    /// Models a member, which derives its quota from the memory and the volume that it has.
    fn quota_and_capacity(&self, record: &MemberRecord, template_hash: &str) -> Option<(u64, u64)> {
        let (memory, explicit) = self.load.as_ref()?.templates[template_hash];
        let volume = self.disks.get(&record.name)?.volume.size_bytes;
        let quota = explicit.unwrap_or(memory.min(volume) / 3);
        Some((quota, quota.min(memory / 3 * 2).min(volume / 5 * 2)))
    }

    pub(super) fn data_alarms(&self, record: &MemberRecord, id: MemberId) -> Option<AlarmReport> {
        let load = self.load.as_ref()?;
        let (quota_bytes, capacity) = self.quota_and_capacity(record, &record.pod.as_ref()?.template_hash)?;
        let no_space = Vec::from_iter((load.bytes > capacity).then_some(id));
        Some(AlarmReport { no_space, size_bytes: load.bytes, quota_bytes, ..AlarmReport::default() })
    }

    /// Models the affinity of a successor's pod for the zone of its predecessor. The other tests use a scheduler that
    /// ignores it.
    pub(super) fn place_successor(&mut self, name: &str, purpose: RecordFor) {
        let (RecordFor::Successor(id), Some(_)) = (purpose, &self.load) else { return };
        let predecessor = self.records.values().find(|record| record.member_id == Some(id));
        let zone = predecessor.and_then(|record| self.placed.get(&record.name)).cloned();
        self.placed.extend(zone.map(|zone| (name.to_owned(), zone)));
    }

    /// Explains why writes fail. The policies of this test have the form `ANY n (zone, ...)` with one-letter zones.
    fn refusal(&self) -> Option<String> {
        let settings = &self.load.as_ref()?.settings;
        let mut reports = self.observe().reports.into_iter();
        let full = reports.find(|report| report.alarms.as_ref().is_some_and(|alarms| !alarms.no_space.is_empty()));
        let unmet = settings.get("synchronous").filter(|policy| {
            let zones: BTreeSet<_> = self.voters().iter().filter_map(|voter| self.placed.get(&voter.name)).collect();
            zones.into_iter().filter(|zone| policy.contains(*zone)).count() < policy[4..5].parse().unwrap()
        });
        full.map(|report| format!("{} is full", report.record)).or(unmet.cloned())
    }

    /// Lets clients write or delete, as far as the members and their next pods allow.
    fn change_data(&mut self, random: &mut fastrand::Rng) {
        let capacities = self.records.values().flat_map(|record| {
            let hashes = record.pod.iter().map(|pod| &pod.template_hash).chain([&record.template_hash]);
            hashes.filter_map(|hash| Some(self.quota_and_capacity(record, hash)?.1))
        });
        let is_serving = self.voters().iter().all(|voter| self.alive(voter.id).is_some());
        if let Some(capacity) = capacities.min().filter(|_| is_serving) {
            self.load.as_mut().unwrap().bytes = (capacity / 100 * random.u64(5..98)).min(600 << 20);
        }
    }
}

/// What the operator remembers between passes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OperatorMemory {
    Everything,
    /// Only the last accepted spec, so that it judges an edit once, as release 0.5 did.
    AcceptedSpec,
    Nothing,
}

struct EditExplorer {
    world: World,
    random: fastrand::Rng,
    memory: OperatorMemory,
    events: Vec<String>,
}

impl EditExplorer {
    fn pass(&mut self, observed: &Observation, writes_status: bool) -> Plan {
        let (intent, now_ms) = (&self.world.intent(), self.world.now_ms);
        let plan = plan(intent, observed, now_ms, names::seed("c1"));
        let previous = Some(&self.world.load.as_ref().unwrap().status);
        let mut status = status(StatusInput { intent, observed, plan: &plan, previous, now_ms, failure: None });
        if let Decision::Act(step) = &plan.next {
            drop(self.world.apply(step));
        }
        if self.memory == OperatorMemory::AcceptedSpec {
            (status.last_applied_spec, status.data) = (None, None);
        }
        // Once the last member has stopped, nothing could replace the size in a status that was not written.
        let stops = matches!(plan.next, Decision::Act(Step::Object(ObjectStep::StopMember { .. })));
        if (writes_status || stops) && self.memory != OperatorMemory::Nothing {
            self.world.load.as_mut().unwrap().status = status;
        }
        plan
    }

    /// Runs the operator until it has nothing to do, or for this many passes. It may restart before it writes a status.
    fn run(&mut self, passes: usize) -> Result<Decision, String> {
        for left in (0..passes).rev() {
            let writes_status = left == 0 || self.random.u8(..5) > 0;
            let next = self.pass(&self.world.observe(), writes_status).next;
            // A cluster of one or two members is briefly unavailable when one restarts.
            self.world.excuse(900);
            self.world.tick();
            if let Some(problem) = self.world.refusal().or_else(|| self.world.violations.first().cloned()) {
                return Err(format!("{problem} at {next:?}"));
            }
            if left == 0 || (writes_status && matches!(next, Decision::Steady | Decision::Blocked(_))) {
                return Ok(next);
            }
        }
        unreachable!("there is at least one pass")
    }

    /// Lets the operator finish, and approves what it asks for. Returns whether it holds the edit.
    fn converge(&mut self) -> Result<bool, String> {
        for _ in 0..20 {
            match self.run(900)? {
                Decision::Blocked(Blocked::ApprovalNeeded { hash, .. }) => {
                    self.world.asked.insert(names::ANNOTATION_APPROVE.to_owned(), hash);
                }
                Decision::Steady => return Ok(false),
                Decision::Blocked(
                    Blocked::EditHeld(_) | Blocked::InvalidSpec { .. } | Blocked::MemberOutgrown { .. },
                ) => {
                    return Ok(true);
                }
                other => return Err(format!("the operator does not converge: {other:?}")),
            }
        }
        Err("the operator keeps asking for approval".to_owned())
    }

    fn edit(&mut self, change: impl FnOnce(&mut ConsistentClusterSpec, &mut fastrand::Rng)) {
        let before = serde_json::json!(self.world.spec);
        self.world.edit(|spec| change(spec, &mut self.random));
        let changes = quorate_plan::FieldChange::between(&before, &serde_json::json!(self.world.spec));
        self.events.extend(changes.iter().map(ToString::to_string));
    }

    fn disturb(&mut self) {
        match self.random.u8(..7) {
            0 => self.edit(random_edit),
            1 => self.edit(|spec, _| spec.replicas = 0),
            2 => self.edit(|spec, _| spec.paused = !spec.paused),
            3 => self.edit(|spec, _| spec.approval = Approval::Disruptive),
            // Without reports, the operator cannot know which member to stop last.
            4 if self.world.spec.replicas > 0 => {
                self.events.push("no member answers".to_owned());
                self.pass(&Observation { reports: Vec::new(), ..self.world.observe() }, true);
            }
            _ => {
                self.world.change_data(&mut self.random);
                self.events.push(format!("{} Mi of data", self.world.load.as_ref().unwrap().bytes >> 20));
                self.pass(&self.world.observe(), true);
            }
        }
    }

    /// Makes one edit, and disturbs it. Returns whether it was held.
    fn episode(&mut self) -> Result<bool, String> {
        let before = self.world.spec.clone();
        self.edit(|spec, random| (0..random.u8(1..3)).for_each(|_| random_edit(spec, random)));
        for _ in 0..self.random.u8(..5) {
            self.disturb();
            let passes = self.random.choice([1, 3, 8, 30]).unwrap();
            self.events.push(format!("{passes} passes"));
            self.run(passes)?;
        }
        self.edit(|spec, _| (spec.paused, spec.replicas) = (false, if spec.replicas == 0 { 3 } else { spec.replicas }));
        let is_held = self.converge()?;
        let voters: BTreeSet<&String> = self.world.voters().into_iter().map(|voter| &voter.name).collect();
        let targets: BTreeSet<&String> = self.world.objects.endpoints.values().collect();
        if !targets.is_subset(&voters) || targets.len() != voters.len().min(names::ENDPOINT_SERVICES) {
            return Err(format!("the endpoints lead to {targets:?}, and the voters are {voters:?}"));
        }
        if is_held && self.memory == OperatorMemory::Everything {
            self.check_cure()?;
        }
        self.edit(|spec, _| {
            *spec =
                ConsistentClusterSpec { approval: Approval::Automatic, ..if is_held { before } else { spec.clone() } }
        });
        Ok(is_held)
    }

    fn check_cure(&mut self) -> Result<(), String> {
        self.edit(|spec, _| spec.resources.limits.memory = None);
        self.converge()?;
        let templates = &self.world.load.as_ref().unwrap().templates;
        let mut pods = self.world.records.values().filter_map(|record| record.pod.as_ref());
        let is_cured = pods.all(|pod| templates[&pod.template_hash].0 == u64::MAX);
        is_cured.then_some(()).ok_or_else(|| "the hold blocks more memory".to_owned())
    }
}

fn random_edit(spec: &mut ConsistentClusterSpec, random: &mut fastrand::Rng) {
    let size = random.choice(["64Mi", "128Mi", "224Mi", "400Mi", "1Gi", "2000Mi", "a lot"]).map(str::to_owned);
    let optional = size.clone().filter(|_| random.u8(..4) > 0);
    let policies = [
        None,
        Some("ANY 1 (a)"),
        Some("ANY 2 (a, b)"),
        Some("ANY 3 (a, b, c)"),
        Some("ANY 1 (x)"),
        Some("ANY 2 (c, x)"),
    ];
    match random.u8(..5) {
        0 => spec.resources.limits.memory = optional,
        1 => spec.options.quota_backend_bytes = optional,
        2 => spec.storage.size = size.unwrap(),
        3 => spec.replicas = random.i32(1..=5),
        _ => spec.replication.synchronous = random.choice(policies).unwrap().map(str::to_owned),
    }
}

/// Returns how many of the edits were held.
fn explore(seed: u64, memory: OperatorMemory) -> Result<usize, String> {
    let (mut world, mut random) = (World::new(3), fastrand::Rng::with_seed(seed));
    world.zones = ["a", "b", "c"].map(str::to_owned).into();
    if memory == OperatorMemory::Everything {
        // The planner compares a spec with the members' real limits only on Kubernetes.
        world.objects.enforces_limits = true;
    }
    world.spec.storage.change_policy = ChangePolicy::Replace;
    world.spec.network.endpoint_services = Some(EndpointServices::Enabled);
    world.load = Some(DataLoad { bytes: random.u64(20..300) << 20, ..DataLoad::default() });
    let mut explorer = EditExplorer { world, random, memory, events: Vec::new() };
    explorer.converge()?;
    let held: Result<usize, String> = (0..EDITS).map(|_| explorer.episode().map(usize::from)).sum();
    held.map_err(|problem| format!("seed {seed}: {problem}, after {}", explorer.events.join("; ")))
}

const EDITS: usize = 5;

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn no_step_makes_a_writable_cluster_refuse_writes() {
    let seeds = if crate::is_long() { 2_000 } else { 60 };
    let runs =
        (0..seeds).map(|seed| explore(seed, OperatorMemory::Everything).inspect_err(|problem| eprintln!("{problem}")));
    let held: usize = Vec::from_iter(runs).into_iter().map(Result::unwrap).sum();
    let edits = EDITS * usize::try_from(seeds).unwrap();
    assert!(held > edits / 10 && held < edits * 7 / 10, "{held} of {edits} edits were held");
}

#[test]
fn the_exploration_finds_the_faults_of_an_operator_that_remembers_less() {
    for (memory, fault) in [(OperatorMemory::AcceptedSpec, "is full"), (OperatorMemory::Nothing, ") at Act")] {
        assert!((0..400).any(|seed| explore(seed, memory).is_err_and(|problem| problem.contains(fault))), "{fault}");
    }
}
