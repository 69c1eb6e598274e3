//! Takes a recovery up to its commit point: stops the members, inspects the copies, and waits for approval.
//!
//! Adopted copies take the same path without a request, and need no approval if they are complete.
//! With `spec.replaceData`, only the backup is inspected, so the members stop after the approval instead.

use quorate_api::{
    BackupLocation, ConsistentRecovery, ConsistentRecoverySpec, DataOrigin, RecoveryPhase, RecoveryStatus,
    StoredIdentity, names,
};

use super::choice::{CandidateCopy, choose, rank};
use super::delete_tasks;
use super::restore::version_problem;
use crate::model::inventory::{CopyContents, FoundClaim, NamespaceInventory, SeedAdmission, VolumeTaskState};
use crate::model::member::{Deletion, Pod, Running, Termination, record_ref};
use crate::model::report::{Blocked, Decision, Operation, Waiting};
use crate::model::step::ObjectStep;
use crate::model::step::recovery::{RecoveryStep, VolumeTask};
use crate::parse::repository::check_location;
use crate::pass::{Next, Pass, act};
use crate::view::ClusterView;

pub(crate) fn rebuild(pass: &mut Pass<'_>) -> Next {
    let inventory = pass.view.observed.inventory.as_ref()?;
    let request = active_request(pass, inventory);
    if request.is_none() && pass.cluster.identity.origin != DataOrigin::Copies {
        return delete_tasks(inventory, |task| !task.is_restore);
    }
    let spec = request.map(|request| request.spec.clone()).unwrap_or_default();
    let attempt =
        RebuildAttempt { pass, inventory, spec, request_uid: request.and_then(|request| request.metadata.uid.clone()) };
    let mut status = RecoveryStatus::default();
    let decision = attempt
        .obstacle()
        .or_else(|| attempt.admission_obstacle())
        .or_else(|| attempt.stop_before_inspection())
        .unwrap_or_else(|| attempt.inspect(&mut status));
    let is_approved = status.plan_hash.is_some() && attempt.spec.approve == status.plan_hash;
    let keeps_serving = attempt.is_replacement() && !is_approved;
    if let Some(request) = request {
        if matches!(decision, Decision::Blocked(Blocked::RecoveryBlocked { .. })) {
            status.phase = RecoveryPhase::Blocked;
        }
        let message = describe(pass, &decision);
        set_status(pass, request, RecoveryStatus { message, ..status });
    }
    if keeps_serving {
        // Repairs must not wait for a person, nor for an inspection pod that Kubernetes refuses.
        return Some(decision).filter(|decision| matches!(decision, Decision::Act(step) if !pass.is_put_off(step)));
    }
    pass.operate(Operation::Recover, None);
    Some(decision)
}

/// Reports on the request that started this incarnation, once the pass has decided.
pub(crate) fn report_committed(pass: &mut Pass<'_>, next: &Decision) {
    let mut requests = pass.view.observed.inventory.iter().flat_map(|inventory| &inventory.requests);
    let Some(request) = requests.find(|request| request.metadata.uid == pass.cluster.identity.recovery) else { return };
    let has_endpoint = pass.records().iter().any(|record| record.pod.as_ref().is_some_and(Pod::is_behind_service));
    let (phase, message) = if has_endpoint && pass.view.leader.is_some_and(|leader| leader.report.ready) {
        (RecoveryPhase::Completed, "the cluster serves clients; it is Ready when all members have joined".to_owned())
    } else {
        // A refused step that was postponed is not the decision, but may be what the recovery waits for.
        let postponed = pass.report.refused.clone();
        (RecoveryPhase::Restoring, postponed.unwrap_or_else(|| describe(pass, next)))
    };
    set_status(pass, request, RecoveryStatus { phase, message, ..request.status.clone().unwrap_or_default() });
}

fn describe(pass: &Pass<'_>, decision: &Decision) -> String {
    match decision {
        Decision::Act(step) => match pass.recent_failure(step) {
            Some(why) => format!("cannot {}: {why}. The operator keeps trying", step.name().action()),
            None => step.name().announcement(),
        },
        Decision::Wait(waiting) => waiting.to_string(),
        Decision::Blocked(blocked) => blocked.to_string(),
        Decision::Steady => "waiting for a member to become ready".to_owned(),
    }
}

fn set_status(pass: &mut Pass<'_>, request: &ConsistentRecovery, status: RecoveryStatus) {
    let status = RecoveryStatus { observed_generation: request.metadata.generation.unwrap_or_default(), ..status };
    if request.status.as_ref() != Some(&status) {
        pass.report.recoveries.insert(request.metadata.name.clone().unwrap_or_default(), status);
    }
}

/// The oldest request that can proceed. The others fail permanently, so that none takes effect during a later outage.
fn active_request<'a>(pass: &mut Pass<'_>, inventory: &'a NamespaceInventory) -> Option<&'a ConsistentRecovery> {
    let identity = &pass.cluster.identity;
    let mut active = None;
    for request in inventory.requests.iter().filter(|request| request.metadata.uid != identity.recovery) {
        let refusal = if active.is_some() {
            "another ConsistentRecovery of this cluster is in progress; use or delete that one"
        } else if request.status.as_ref().is_some_and(|status| status.phase == RecoveryPhase::Restoring) {
            "the cluster was recovered again or re-created before this recovery completed"
        } else if request.status.is_none() && request.spec.approve.is_some() {
            "spec.approve was set before there was a plan, as in a copy of an earlier request; create the request without it"
        } else if pass.view.leader.is_some() && !request.spec.replace_data && identity.origin != DataOrigin::Copies {
            "the cluster has a quorum and needs no recovery; to replace its data, set spec.backup and spec.replaceData in a new request"
        } else {
            active = Some(request);
            continue;
        };
        set_status(
            pass,
            request,
            RecoveryStatus { phase: RecoveryPhase::Failed, message: refusal.to_owned(), ..RecoveryStatus::default() },
        );
    }
    active
}

struct RebuildAttempt<'a> {
    pass: &'a Pass<'a>,
    inventory: &'a NamespaceInventory,
    spec: ConsistentRecoverySpec,
    request_uid: Option<String>,
}

fn blocked(why: impl Into<String>) -> Decision {
    Decision::Blocked(Blocked::RecoveryBlocked { why: why.into() })
}

fn waiting(what: String) -> Decision {
    Decision::Wait(Waiting::Recovering { what })
}

fn lost_hint(member: &str) -> String {
    format!("if the member is permanently lost, add it to spec.lostMembers (`kubectl quorate recover --lost {member}`)")
}

impl RebuildAttempt<'_> {
    fn is_replacement(&self) -> bool {
        let is_running = self.pass.view.observed.objects.bootstrapped.is_some();
        self.spec.replace_data && is_running && self.pass.cluster.identity.origin != DataOrigin::Copies
    }

    fn survivors(&self) -> impl Iterator<Item = &FoundClaim> {
        let lineage = &self.pass.cluster.identity.lineage;
        self.inventory.surviving_claims().filter(move |claim| {
            claim.group.lineage == *lineage && !self.spec.lost_members.contains(&claim.volume.record)
        })
    }

    /// Why no member may be stopped yet.
    fn obstacle(&self) -> Next {
        let Pass { cluster, view, .. } = self.pass;
        let mut problems: Vec<String> = version_problem(cluster, None).into_iter().collect();
        if cluster.paused {
            problems.push("spec.paused of the cluster is true; set it to false".to_owned());
        }
        if let Some(backup) = &self.spec.backup {
            check_location("spec.backup", backup, &mut problems);
        } else if self.spec.replace_data {
            problems.push("spec.replaceData is true; name the data in spec.backup".to_owned());
        }
        for name in self.spec.lost_members.iter().filter(|name| !names::is_member_of(&cluster.identity.name, name)) {
            problems.push(format!("spec.lostMembers has {name:?}; use a member name from `kubectl quorate status`"));
        }
        if !problems.is_empty() {
            return Some(blocked(problems.join("; ")));
        }
        for record in view.records.values().filter(|record| !self.spec.lost_members.contains(&record.name)) {
            let (member, report) = (&record.name, view.report(record));
            let is_deleted = view.volume(record).is_some_and(|volume| volume.deletion == Deletion::Requested);
            if is_deleted && report.is_some_and(|report| report.fault.is_empty()) && !ClusterView::is_ending(record) {
                return Some(blocked(format!(
                    "stopping {member} would destroy its data, because its volume claim was deleted. Save the data with \
                     `kubectl quorate backup --member {member} --consistency eventual`, then repeat with `--lost {member}`"
                )));
            }
            let may_serve = report.is_none() && record.pod.as_ref().is_some_and(Pod::is_behind_service);
            if may_serve && !self.is_replacement() && cluster.identity.origin != DataOrigin::Copies {
                return Some(waiting(format!(
                    "{member} is Ready but unreachable, so the cluster may have a quorum; {}",
                    lost_hint(member)
                )));
            }
        }
        if self.spec.backup.is_none() && self.survivors().next().is_none() {
            return Some(blocked(
                "no volume survives; name a backup with `kubectl quorate recover --backup-claim CLAIM`",
            ));
        }
        let restoring = self.inventory.pods.iter().find(|pod| pod.is_initializing && self.request_uid.is_none())?;
        Some(waiting(format!(
            "the pod of {} is initializing, so its files may still be being restored; if not, run `kubectl quorate recover`",
            restoring.member
        )))
    }

    /// A recovery cannot be cancelled after its commit point, so the new member's objects must be admissible before any member stops.
    fn admission_obstacle(&self) -> Next {
        self.request_uid.as_ref()?;
        match &self.inventory.seed_admission {
            SeedAdmission::Admitted => None,
            SeedAdmission::Unchecked => Some(waiting("checking that a new member can be created".to_owned())),
            SeedAdmission::Refused(why) => Some(blocked(format!(
                "Kubernetes would refuse the first member of the rebuilt cluster: {why}. Fix the quota or admission rule; the claims \
                 that earlier recoveries left behind count against a quota until you delete them"
            ))),
        }
    }

    fn stop_before_inspection(&self) -> Next {
        let decision = self.stop_members().filter(|_| !self.is_replacement())?;
        // A member that ran after an inspection may have changed its volume.
        delete_tasks(self.inventory, |_| true).or(Some(decision))
    }

    fn stop_members(&self) -> Next {
        let lineage = &self.pass.cluster.identity.lineage;
        let pods = || self.inventory.pods.iter().filter(|pod| pod.lineage == *lineage);
        let started =
            self.pass.records().into_iter().find(|r| r.running == Running::Started && r.deletion == Deletion::No);
        if let Some(record) = started {
            act(ObjectStep::StopMember { record: record_ref(record) })
        } else if let Some(pod) = pods().find(|pod| pod.termination == Termination::No) {
            act(RecoveryStep::DeletePod { name: names::pod(&pod.member), uid: pod.uid.clone() })
        } else {
            let member = &pods().find(|pod| !self.spec.lost_members.contains(&pod.member))?.member;
            Some(waiting(format!("the pod of {member} is terminating; {}", lost_hint(member))))
        }
    }

    /// Each task with the member whose volume it reads.
    fn tasks(&self) -> Vec<(Option<String>, VolumeTask)> {
        let request = self.request_uid.as_deref().unwrap_or_default();
        let volumes = self.survivors().filter(|_| !self.is_replacement()).map(|FoundClaim { volume, .. }| {
            let source = BackupLocation::on_claim(volume.name.clone(), names::DATA_DIRECTORY.to_owned());
            (
                Some(volume.record.clone()),
                VolumeTask::new(self.pass, source, None, &format!("{request}/{}", volume.uid)),
            )
        });
        let backup = self.spec.backup.clone().map(|source| (None, VolumeTask::new(self.pass, source, None, request)));
        volumes.chain(backup).collect()
    }

    fn inspect(&self, status: &mut RecoveryStatus) -> Decision {
        let tasks = self.tasks();
        if let Some(decision) =
            delete_tasks(self.inventory, |found| tasks.iter().all(|(_, task)| task.name != found.name))
        {
            return decision;
        }
        let (mut copies, mut pending) = (Vec::new(), None);
        for (member, task) in tasks {
            let contents = match task.state(self.inventory) {
                None => return Decision::act(RecoveryStep::StartTask(task)),
                Some(VolumeTaskState::Pending(state)) => {
                    let hint = member.map(|member| format!("; {}", lost_hint(&member))).unwrap_or_default();
                    pending = Some(waiting(format!("inspecting {} ({state}){hint}", task.source.name())));
                    continue;
                }
                Some(VolumeTaskState::Failed(error)) => Err(error),
                Some(VolumeTaskState::Fetched(outcome)) => CopyContents::of_fetch(outcome),
                Some(VolumeTaskState::Succeeded(output)) => serde_json::from_str(&output)
                    .map_err(|error| format!("invalid output of pod {}: {error}", task.name)),
            };
            copies.push(CandidateCopy { member, location: *task.source, contents });
        }
        rank(&mut copies);
        status.copies = copies.iter().map(CandidateCopy::status).collect();
        pending.unwrap_or_else(|| self.propose(&copies, status))
    }

    fn propose(&self, ranked: &[CandidateCopy], status: &mut RecoveryStatus) -> Decision {
        let identity = &self.pass.cluster.identity;
        let chosen = match choose(ranked, identity.origin == DataOrigin::Copies) {
            Ok(chosen) => chosen,
            Err(why) => {
                return blocked(format!(
                    "{why}. Repair it and repeat the recovery with a new request, or name a backup (`kubectl quorate recover --backup-claim CLAIM`)"
                ));
            }
        };
        let source_version = ranked[0].contents.as_ref().ok().and_then(|copy| copy.cluster_version.as_deref());
        if let Some(problem) = version_problem(self.pass.cluster, source_version) {
            return blocked(problem);
        }
        let plan =
            serde_json::json!([self.request_uid, identity.token(), chosen.source, chosen.possible_loss, status.copies]);
        let hash = format!("{:016x}", names::seed(&plan.to_string()));
        let is_approved = match self.request_uid {
            Some(_) => self.spec.approve.as_ref() == Some(&hash),
            None => chosen.is_complete,
        };
        status.phase = RecoveryPhase::AwaitingApproval;
        status.source = Some(chosen.source.clone());
        status.possible_loss = Some(chosen.possible_loss.clone());
        status.plan_hash = Some(hash);
        if !is_approved {
            return Decision::Blocked(Blocked::RecoveryUnapproved {
                claim: chosen.source.name().to_owned(),
                loss: chosen.possible_loss,
            });
        }
        if let Some(stopping) = self.stop_members() {
            return stopping;
        }
        Decision::act(RecoveryStep::SetIdentity(StoredIdentity {
            incarnation: identity.incarnation + 1,
            origin: DataOrigin::Restore(Box::new(chosen.source)),
            recovery: self.request_uid.clone(),
            ..identity.stored()
        }))
    }
}
