//! Script commands for adoption and recovery. `run` executes steps until the planner waits or chooses a step that needs
//! a real member.

use std::fmt::Write as _;

use quorate_api::{BackupLocation, ClusterBootstrap, ConsistentRecovery, ConsistentRecoverySpec, names};
use quorate_plan::backup::BackupOutput;
use quorate_plan::recovery::{
    ClaimAnnotations, ClaimProvenance, FoundClaim, FoundPod, FoundRecord, FoundShared, FoundTask, NamespaceInventory,
    ObjectGroup, ObjectOwner, RecoveryStep, SeedAdmission, VolumeTaskState,
};
use quorate_plan::{
    ClusterId, Decision, Intent, ObjectStep, RecordFor, RecordRef, Running, StartAs, Step, Termination, plan,
};
use serde_json::json;

use super::{NOW_MS, Stage, decision, full, short, value};

fn backup(claim: &str) -> BackupLocation {
    if claim.starts_with('{') {
        serde_json::from_str(claim).unwrap()
    } else {
        BackupLocation::on_claim(claim.to_owned(), String::new())
    }
}

fn group(text: &str) -> ObjectGroup {
    let (lineage, incarnation) = text.split_once('/').unwrap();
    ObjectGroup { lineage: lineage.to_owned(), incarnation: incarnation.parse().unwrap() }
}

impl Stage {
    /// Returns the object inventory. On first use, it is built from the cluster's current objects.
    pub(super) fn inventory(&mut self) -> &mut NamespaceInventory {
        let mut found = NamespaceInventory { seed_admission: SeedAdmission::Admitted, ..NamespaceInventory::default() };
        for r in &self.observed.records {
            let record = RecordRef { name: r.name.clone(), uid: r.uid.clone(), resource_version: "1".to_owned() };
            found.records.push(FoundRecord {
                record,
                group: group("c1/1"),
                owner: ObjectOwner::Current,
                has_finalizer: true,
                deletion: r.deletion,
            });
            found.pods.extend(r.pod.as_ref().map(|pod| FoundPod {
                member: r.name.clone(),
                uid: pod.uid.clone(),
                lineage: "c1".to_owned(),
                incarnation: Some(1),
                termination: pod.termination,
                ends_ms: pod.ends_ms,
                is_initializing: false,
            }));
        }
        let claim = |volume| FoundClaim {
            volume,
            group: group("c1/1"),
            provenance: ClaimProvenance::Original,
            annotations: ClaimAnnotations::default(),
        };
        found.claims.extend(self.observed.volumes.iter().cloned().map(claim));
        self.observed.inventory.get_or_insert(found)
    }

    pub(super) fn change_recovery(&mut self, words: &[&str]) -> Option<()> {
        self.inventory();
        match *words {
            ["reset"] => *self = Stage::new(),
            ["retained", of, provenance, ref members @ ..] => {
                let all = [
                    ClaimProvenance::Original,
                    ClaimProvenance::Copy,
                    ClaimProvenance::Unknown,
                    ClaimProvenance::Blank,
                ];
                let provenance = all.into_iter().find(|one| format!("{one:?}") == provenance)?;
                for member in members {
                    self.volume(&full(member));
                    let volume = self.observed.volumes.pop()?;
                    let annotations = ClaimAnnotations::default();
                    self.inventory().claims.push(FoundClaim { volume, group: group(of), provenance, annotations });
                }
            }
            [kind @ ("retained-ca" | "restored-service" | "owned-service"), of] => {
                let owner = if kind == "owned-service" { ObjectOwner::Current } else { ObjectOwner::Absent };
                self.inventory().shared.push(FoundShared {
                    group: group(of),
                    owner,
                    is_service: kind != "retained-ca",
                    is_bootstrapped: kind != "retained-ca",
                });
            }
            ["orphaned"] => self.inventory().records.iter_mut().for_each(|found| found.owner = ObjectOwner::Absent),
            ["reapplied-after-0.1"] => {
                let inventory = self.inventory();
                inventory.records.iter_mut().for_each(|found| found.group = group("old/1"));
                inventory
                    .claims
                    .iter_mut()
                    .for_each(|claim| (claim.group, claim.provenance) = (group("old/1"), ClaimProvenance::Unknown));
                self.change_recovery(&["all-objects-lost"])?;
            }
            ["bootstrap-from", claim] => self.spec.bootstrap = Some(ClusterBootstrap { restore: Some(backup(claim)) }),
            ["bootstrapped"] => {
                self.observed.objects.bootstrapped = Some(ClusterId(0xc2));
                let seed = self.observed.records.first_mut()?;
                (seed.start, seed.running) = (Some(StartAs::Seed), Running::Started);
            }
            ["all-objects-lost"] => {
                (self.observed.objects.bootstrapped, self.observed.records, self.observed.volumes) =
                    (None, Vec::new(), Vec::new())
            }
            ["outdated-configuration", member] => self.report(Some(&full(member)))?.members.truncate(1),
            _ => return self.change_request(words),
        }
        Some(())
    }

    fn change_request(&mut self, words: &[&str]) -> Option<()> {
        match *words {
            ["recover", name, ref rest @ ..] => {
                let spec = ConsistentRecoverySpec {
                    backup: value(rest, "backup").map(backup),
                    fallback_backup: value(rest, "fallback").map(backup),
                    replace_data: rest.contains(&"replace"),
                    approve: value(rest, "approve").map(str::to_owned),
                    ..ConsistentRecoverySpec::default()
                };
                let mut request = ConsistentRecovery::new(name, spec);
                request.metadata.uid = Some(name.to_owned());
                self.inventory().requests.push(request);
            }
            ["lost", member] => self.inventory().requests[0].spec.lost_members.push(full(member)),
            ["accept-data-loss"] => self.inventory().requests[0].spec.accept_data_loss = true,
            ["from-cluster", id] => self.inventory().requests[0].spec.from_cluster = Some(id.to_owned()),
            ["tasks-age", seconds] => {
                let created_ms = NOW_MS - seconds.parse::<u64>().ok()? * 1_000;
                self.inventory().tasks.iter_mut().for_each(|task| task.created_ms = created_ms);
            }
            // Simulate that the restore pod has downloaded and installed a backup. `output` describes the download as
            // JSON.
            ["downloaded", output] => {
                let task = self.inventory().tasks.last_mut()?;
                (task.download, task.state) =
                    (serde_json::from_str(output).ok()?, VolumeTaskState::Succeeded(String::new()));
            }
            ["seed-admitted"] => self.inventory().seed_admission = SeedAdmission::Admitted,
            ["seed-unchecked"] => self.inventory().seed_admission = SeedAdmission::Unchecked,
            ["seed-refused", ref why @ ..] => self.inventory().seed_admission = SeedAdmission::Refused(why.join(" ")),
            ["cancel"] => self.inventory().requests.clear(),
            ["approve"] => {
                let request = &mut self.inventory().requests[0];
                request.spec.approve.clone_from(&request.status.as_ref()?.plan_hash);
            }
            ["fetched", code, output] => {
                let outcome = BackupOutput::of_exit(code.parse().ok()?, quorate_plan::ExitCause::Other, output);
                self.inventory().tasks.last_mut()?.state = VolumeTaskState::Fetched(outcome.map(Box::new));
            }
            ["task", source, ref rest @ ..] => {
                let number = |key| value(rest, key).map_or(0, |text| text.parse::<u64>().unwrap());
                let contents = json!({
                    "last_term": number("term"), "last_index": number("index"), "revision": number("index"),
                    "voters": (["b", "c", "d"].map(full)), "path": value(rest, "path"),
                    "cluster_id": value(rest, "cluster").unwrap_or("c1"), "cluster_version": value(rest, "version"),
                    "dataset_id": value(rest, "dataset"), "log_damage": value(rest, "damage"),
                });
                let task = self.inventory().tasks.iter_mut().find(|task| task.uid.starts_with(&full(source)))?;
                task.state = value(rest, "error").map_or(VolumeTaskState::Succeeded(contents.to_string()), |error| {
                    VolumeTaskState::Failed(error.to_owned())
                });
            }
            _ => return None,
        }
        Some(())
    }

    /// Returns the status message that the next pass gives each recovery request.
    pub(super) fn recovery_messages(&self) -> String {
        let plan = plan(&self.intent(), &self.observed, NOW_MS, names::seed("c1"));
        let requests = self.observed.inventory.iter().flat_map(|inventory| &inventory.requests);
        let statuses = requests.filter_map(|request| {
            plan.report.recoveries.get(request.metadata.name.as_ref()?).or(request.status.as_ref())
        });
        short(&statuses.map(|status| format!("{:?}: {}\n", status.phase, status.message)).collect::<String>())
    }

    pub(super) fn run_steps(&mut self) -> String {
        let (mut taken, mut finished) = (Vec::new(), Vec::new());
        let mut out = loop {
            let plan = plan(&self.intent(), &self.observed, NOW_MS, names::seed("c1"));
            for request in &mut self.inventory().requests {
                let status = plan.report.recoveries.get(request.metadata.name.as_ref().unwrap());
                request.status = status.cloned().or(request.status.take());
            }
            // The operator does not observe finished requests.
            finished.extend(self.inventory().requests.extract_if(.., |request| request.is_finished()));
            let mut text = decision(&plan.next);
            if let Decision::Act(Step::Object(ObjectStep::Recovery(RecoveryStep::SetIdentity(to)))) = &plan.next {
                write!(text, " {}/{} {}", to.lineage, to.incarnation, json!(to.origin)).unwrap();
            }
            taken.push(if plan.report.skips_restore { text + ", skipping the restore" } else { text });
            assert!(taken.len() < 50, "the planner does not settle: {taken:?}");
            if !matches!(&plan.next, Decision::Act(Step::Object(step)) if self.take(step).is_some()) {
                break taken.join("\n") + "\n";
            }
        };
        for request in self.inventory().requests.iter().chain(&finished) {
            let status = request.status.clone().unwrap_or_default();
            let why = if request.is_finished() { format!(": {}", status.message) } else { String::new() };
            writeln!(out, "request {} {:?}{why}", request.metadata.name.as_ref().unwrap(), status.phase).unwrap();
        }
        short(&out)
    }

    fn take(&mut self, step: &ObjectStep) -> Option<()> {
        match step {
            ObjectStep::ApplyObjects { hash, policy, .. } => {
                self.observed.objects.applied_hash = Some(hash.clone());
                self.observed.objects.policy_hash.clone_from(policy);
                let Intent::Run(cluster) = self.intent().with_defaults(&self.observed) else { return None };
                self.observed.objects.defaults = Some(cluster.defaults);
                self.observed.objects.founding_image = cluster.founding_image;
            }
            ObjectStep::SetBudget { min_available } => self.observed.objects.budget_min_available = *min_available,
            ObjectStep::CreateMember { name, purpose, .. } => {
                self.record(name);
                self.get(name)?.start = (*purpose == RecordFor::Remembered).then_some(StartAs::Member);
            }
            ObjectStep::CreateVolume { record } => self.volume(&record.name),
            ObjectStep::StopMember { record } => {
                self.silent(&record.name);
                let stopped = self.get(&record.name)?;
                (stopped.running, stopped.pod) = (Running::Stopped, None);
                self.inventory()
                    .pods
                    .retain(|pod| pod.member != record.name || pod.termination == Termination::Terminating);
            }
            ObjectStep::DeleteRecord { record } => self.inventory().records.retain(|found| found.record != *record),
            ObjectStep::ReleaseVolume { volume } => {
                self.inventory().claims.retain(|claim| claim.volume.uid != volume.uid)
            }
            ObjectStep::Recovery(RecoveryStep::SetIdentity(identity)) => {
                let before = self.intent().identity().group();
                self.asked.insert(names::ANNOTATION_IDENTITY.to_owned(), json!(identity).to_string());
                let now = self.intent().identity().group();
                if now != before {
                    let claims = self.inventory().claims.iter().filter(|claim| claim.group == now);
                    self.observed.volumes = claims.map(|claim| claim.volume.clone()).collect();
                    (self.observed.objects.bootstrapped, self.observed.records) = (None, Vec::new());
                }
            }
            ObjectStep::Recovery(RecoveryStep::StartTask(task)) => self.inventory().tasks.push(FoundTask {
                name: task.name.clone(),
                uid: task.source.name().to_owned(),
                is_restore: task.restore_into.is_some(),
                termination: Termination::No,
                created_ms: NOW_MS,
                state: VolumeTaskState::Pending("starting".to_owned()),
                download: None,
            }),
            ObjectStep::Recovery(RecoveryStep::DeletePod { name, .. }) => {
                self.inventory().tasks.retain(|task| task.name != *name)
            }
            ObjectStep::Recovery(RecoveryStep::ReleaseRecord(record)) => {
                self.inventory().records.iter_mut().find(|found| found.record == *record)?.has_finalizer = false;
            }
            _ => return None,
        }
        Some(())
    }
}
