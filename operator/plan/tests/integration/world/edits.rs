//! Applies random edits to a cluster that holds data. No edit may make the cluster refuse writes, and the endpoint Services must follow
//! the voters.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::{ChangePolicy, ConsistentClusterSpec, ConsistentClusterStatus, EndpointServices, names, units};
use quorate_plan::{
    AlarmReport, Decision, MemberId, MemberRecord, Observation, RecordFor, StatusInput, ValidatedCluster, plan, status,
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
    pub(super) fn data_alarms(&self, record: &MemberRecord, id: MemberId) -> Option<AlarmReport> {
        let load = self.load.as_ref()?;
        let (memory, explicit) = load.templates[&record.pod.as_ref()?.template_hash];
        let volume = self.disks.get(&record.name)?.volume.size_bytes;
        let quota_bytes = explicit.unwrap_or(memory.min(volume) / 3);
        let is_full = load.bytes > quota_bytes || load.bytes > memory / 4 * 3 || load.bytes > volume / 2;
        let no_space = Vec::from_iter(is_full.then_some(id));
        Some(AlarmReport { no_space, size_bytes: load.bytes, quota_bytes, ..AlarmReport::default() })
    }

    /// Models the affinity of a successor's pod for the zone of its predecessor. The other tests use a scheduler that ignores it.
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

    fn record_status(&mut self, observed: &Observation) {
        let (intent, now_ms) = (&self.intent(), self.now_ms);
        let plan = &plan(intent, observed, now_ms, names::seed("c1"));
        let input = StatusInput { intent, observed, plan, previous: None, now_ms, failure: None };
        self.load.as_mut().unwrap().status = status(input);
    }

    /// Runs the operator until it has nothing to do, or holds the edit. Returns whether it holds the edit.
    fn converge(&mut self, keeps_status: bool) -> Result<bool, String> {
        if keeps_status {
            // The first pass after an edit may reach no member.
            self.record_status(&Observation { reports: Vec::new(), ..self.observe() });
        }
        let mut last = None;
        for _ in 0..900 {
            let (intent, observed, now_ms) = (self.intent(), self.observe(), self.now_ms);
            let plan = plan(&intent, &observed, now_ms, names::seed("c1"));
            if keeps_status {
                self.record_status(&observed);
            }
            match &plan.next {
                Decision::Act(step) => drop(self.apply(step)),
                Decision::Wait(_) => {}
                Decision::Steady | Decision::Blocked(_) => return Ok(plan.next != Decision::Steady),
            }
            last = Some(plan.next);
            self.tick();
            if let Some(problem) = self.refusal().or_else(|| self.violations.first().cloned()) {
                return Err(problem);
            }
        }
        Err(format!("the operator does not converge: {last:?}"))
    }
}

fn random_edit(spec: &mut ConsistentClusterSpec, random: &mut fastrand::Rng) {
    let size = random.choice(["64Mi", "128Mi", "224Mi", "400Mi", "1Gi", "4Gi", "a lot"]).map(str::to_owned);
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
fn explore(seed: u64, keeps_status: bool) -> Result<usize, String> {
    let (mut world, mut random, mut held) = (World::new(3), fastrand::Rng::with_seed(seed), 0);
    world.zones = ["a", "b", "c"].map(str::to_owned).into();
    world.spec.storage.change_policy = ChangePolicy::Replace;
    world.spec.network.endpoint_services = Some(EndpointServices::Enabled);
    world.load = Some(DataLoad { bytes: random.u64(20..300) << 20, ..DataLoad::default() });
    world.converge(keeps_status)?;
    for _ in 0..EDITS {
        let before = world.spec.clone();
        world.edit(|spec| (0..random.u8(1..3)).for_each(|_| random_edit(spec, &mut random)));
        // A cluster of one or two members is briefly unavailable when one restarts.
        world.excuse(900);
        let edit = serde_json::json!(world.spec);
        if world.converge(keeps_status).map_err(|problem| format!("seed {seed}: {problem} after {edit}"))? {
            held += 1;
            world.edit(|spec| *spec = before);
        }
        let voters: BTreeSet<&String> = world.voters().into_iter().map(|voter| &voter.name).collect();
        let targets: BTreeSet<&String> = world.objects.endpoints.values().collect();
        if !targets.is_subset(&voters) || targets.len() != voters.len().min(names::ENDPOINT_SERVICES) {
            return Err(format!("seed {seed}: the endpoints lead to {targets:?}, and the voters are {voters:?}"));
        }
    }
    Ok(held)
}

const EDITS: usize = 8;

#[test]
fn no_accepted_edit_makes_a_writable_cluster_refuse_writes() {
    let seeds = if crate::is_long() { 2_000 } else { 60 };
    let held: usize = (0..seeds).map(|seed| explore(seed, true).unwrap_or_else(|problem| panic!("{problem}"))).sum();
    let edits = EDITS * usize::try_from(seeds).unwrap();
    assert!(held > edits / 10 && held < edits * 7 / 10, "{held} of {edits} edits were held");
}

/// Without the last valid spec, the planner cannot hold an edit.
#[test]
fn the_exploration_finds_edits_that_stop_writes() {
    let problems: Vec<String> = (0..30).filter_map(|seed| explore(seed, false).err()).collect();
    assert!(problems.iter().any(|problem| problem.contains("is full")), "{problems:?}");
    assert!(problems.iter().any(|problem| problem.contains(": ANY")), "{problems:?}");
}
