//! Checks that the backups listed in resource statuses still exist in the repository.
//!
//! The operator cannot access the backup storage itself. An archiver pod scans the backups that belong to the backup
//! history to which it writes. For all other backups, a short-lived pod runs `quorate-backup scan`. Exactly one
//! resource starts the scans of each repository folder: a schedule if the folder has one, and otherwise the newest
//! completed ConsistentBackup.
//!
//! The scans run at least this often:
//!
//! - The archiver scans the backups of its history every minute, and the archive once a minute for
//!   each 1,000 objects, up to 10 minutes.
//! - A pod scans the newest backup of a schedule without a working archiver every 5 minutes.
//! - One pod for each folder scans the other backups every hour, even if their cluster is gone.

use std::collections::BTreeMap;

use quorate_api::backup::{
    BackupCheck, BackupPhase, BackupSettings, ConsistentBackup, ConsistentScheduledBackup, ScheduledBackupStatus,
    VerifiedBackup,
};
use quorate_api::units::rfc3339;
use serde::{Deserialize, Serialize};

use super::run::{backup_name, created_ms};
use super::schedule::is_same_folder;
use super::short_hash;
use super::stored::{CheckedBackup, record_check};
use super::validate::check_settings;
use crate::model::backup::{BackupOutput, BackupProblem, ScannedState};

const MINUTE_MS: u64 = 60_000;
/// The longest interval between scans of a backup that a schedule's status lists. The result of an archiver's scan also
/// stays valid for this long.
const SCHEDULED_INTERVAL_MS: u64 = 5 * MINUTE_MS;
/// The longest interval between scans of backups that are not in any schedule's status.
const INTERVAL_MAX_MS: u64 = 60 * MINUTE_MS;
/// The longest interval between scans of a backup that is not in any schedule's status, after its last check has
/// failed.
const RETRY_INTERVAL_MS: u64 = 10 * MINUTE_MS;
/// Maximum number of backups per scan. The results must fit in the pod's termination message, which has 2,000 bytes if
/// the pod has sidecars.
const PATHS_MAX: usize = 120;

/// The response to `GET /backups` of `quorate-backup archive`.
#[derive(Deserialize, Debug, Clone, PartialEq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ArchiverScan {
    pub history: String,
    pub age_seconds: f64,
    pub backups: Option<BTreeMap<String, ScannedState>>,
    pub error: Option<BackupProblem>,
}

/// The backups and archive that a scan pod must check. The request is stored in an annotation of the pod.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ScanRequest {
    pub time_ms: u64,
    pub repository_hash: String,
    /// The backups to check, each as `CLUSTER/HISTORY/NAME`.
    pub backups: Vec<String>,
    /// The log archive to check, as `CLUSTER/HISTORY`. It is set if the archiver pod does not report its status.
    pub log: Option<String>,
}

#[derive(Debug, Clone)]
pub enum ScanPod {
    Running,
    /// The pod has ended, or could not start.
    Finished(ScanRequest, Result<Box<BackupOutput>, BackupProblem>),
}

#[derive(Debug, Clone, Copy)]
pub struct ScanInput<'a> {
    /// The settings of the resource that scans the folder.
    pub settings: &'a BackupSettings,
    /// The status of the resource that scans the folder, if that resource is a schedule.
    pub schedule: Option<&'a ScheduledBackupStatus>,
    /// The backups in the namespace.
    pub backups: &'a [ConsistentBackup],
    pub archiver: Option<&'a ArchiverScan>,
    pub pod: Option<&'a ScanPod>,
    /// The current time. It is read before the archiver is queried, so that the age of the archiver's scan is never
    /// understated.
    pub now_ms: u64,
}

#[derive(Debug)]
pub struct ScanPlan {
    pub start: Option<ScanRequest>,
    /// The backups whose status must be written, with the new status.
    pub changed: Vec<ConsistentBackup>,
    pub schedule: Option<ScheduledBackupStatus>,
}

/// Whether this completed backup is the resource responsible for scanning its repository folder.
pub fn scans_folder<'a>(
    backup: &ConsistentBackup,
    mut backups: impl Iterator<Item = &'a ConsistentBackup>,
    mut schedules: impl Iterator<Item = &'a ConsistentScheduledBackup>,
) -> bool {
    let (namespace, settings) = (&backup.metadata.namespace, &backup.spec.settings);
    let is_scheduled = schedules.any(|schedule| {
        schedule.metadata.namespace == *namespace
            && is_same_folder(&schedule.spec.settings, settings)
            && check_settings(&schedule.spec.settings).is_ok()
    });
    !is_scheduled
        && !backups.any(|other| {
            other.metadata.namespace == *namespace
                && other.phase() == BackupPhase::Completed
                && is_same_folder(&other.spec.settings, settings)
                && (created_ms(other), &other.metadata.name) > (created_ms(backup), &backup.metadata.name)
        })
}

pub fn plan_scan(input: &ScanInput<'_>) -> ScanPlan {
    let mut plan = ScanPlan { start: None, changed: Vec::new(), schedule: input.schedule.cloned() };
    if check_settings(input.settings).is_err() {
        return plan;
    }
    let (mut folder, elsewhere): (Vec<_>, Vec<_>) =
        input.backups.iter().cloned().partition(|backup| is_same_folder(&backup.spec.settings, input.settings));
    folder.sort_by_key(created_ms);
    let mut known = Vec::new();
    if let Some(status) = &mut plan.schedule {
        // If `spec.repository` has changed, the schedule's last backup is still in the previous repository. Do not
        // search for it in the new repository.
        let is_here =
            |last: &CheckedBackup| elsewhere.iter().all(|other| backup_name(other) != last.backup.backup_name);
        if let Some(last) = CheckedBackup::of_schedule(status).filter(is_here) {
            let last = input.rechecked(last, &folder);
            status.last_check = Some(last.check.clone());
            known.push(last);
        }
        if let Some((ScanRequest { log: Some(_), .. }, Ok(output))) = input.finished_pod() {
            status.window.clone_from(&output.window);
        }
    }
    for resource in &folder {
        let Some(before) = CheckedBackup::of_resource(resource) else { continue };
        let after = input.rechecked(before.clone(), &folder);
        // An archiver confirms every minute that its backups still exist. Avoid a status write for each confirmation.
        let is_routine = input.is_covered(&after) && after.checked_ms() < before.checked_ms() + SCHEDULED_INTERVAL_MS;
        if after.check.reason != before.check.reason || (after.check != before.check && !is_routine) {
            let mut changed = resource.clone();
            record_check(&mut changed, after.check.clone(), input.now_ms);
            plan.changed.push(changed);
        }
        if known.first().is_none_or(|last| last.backup.backup_name != after.backup.backup_name) {
            known.push(after);
        }
    }
    plan.start = input.request(known).filter(|_| input.pod.is_none());
    plan
}

fn paths(backup: &VerifiedBackup) -> impl Iterator<Item = String> {
    backup.clusters.iter().map(|cluster| format!("{}/{}/{}", cluster.name, cluster.history, backup.backup_name))
}

/// When a scan began, and what it found.
type ScanFinding = (u64, Result<ScannedState, BackupProblem>);

impl ScanInput<'_> {
    fn repository_hash(&self) -> String {
        short_hash(&serde_json::json!(self.settings.repository).to_string())
    }

    fn finished_pod(&self) -> Option<(&ScanRequest, &Result<Box<BackupOutput>, BackupProblem>)> {
        let ScanPod::Finished(request, result) = self.pod? else { return None };
        (request.repository_hash == self.repository_hash()).then_some((request, result))
    }

    fn recent_scan(&self) -> Option<(&ArchiverScan, u64)> {
        let scan = self.archiver?;
        let age_ms = (scan.age_seconds * 1_000.0).ceil() as u64;
        (age_ms < SCHEDULED_INTERVAL_MS).then(|| (scan, self.now_ms.saturating_sub(age_ms)))
    }

    /// Whether the archiver scans this backup, so that no scan pod is needed for it.
    fn is_covered(&self, known: &CheckedBackup) -> bool {
        self.found_by_archiver(&known.backup).is_some()
    }

    fn found_by_archiver(&self, backup: &VerifiedBackup) -> Option<ScanFinding> {
        let (scan, started_ms) = self.recent_scan()?;
        if !matches!(&backup.clusters[..], [only] if only.history == scan.history) {
            return None;
        }
        let state = match &scan.backups {
            Some(found) => Ok(found.get(&backup.backup_name).copied().unwrap_or(ScannedState::Missing)),
            None => Err(scan.error.clone()?),
        };
        Some((started_ms, state))
    }

    fn found_by_pod(&self, backup: &VerifiedBackup) -> Option<ScanFinding> {
        let (request, result) = self.finished_pod()?;
        let positions = paths(backup).map(|path| request.backups.iter().position(|asked| *asked == path));
        let positions: Vec<_> = positions.collect::<Option<_>>()?;
        let worst = |output: &BackupOutput| {
            let states = positions.iter().map(|position| output.states.get(*position).copied());
            let worst = states.collect::<Option<Vec<_>>>().and_then(|states| states.into_iter().max());
            worst.ok_or_else(|| BackupProblem::new("Failed", "the scan returned no result for this backup"))
        };
        Some((request.time_ms, result.as_ref().map_err(Clone::clone).and_then(|output| worst(output))))
    }

    /// Updates the result of a backup's last check from the latest scan. A scan is ignored if it began before the last
    /// check, or before the backup was complete.
    fn rechecked(&self, known: CheckedBackup, folder: &[ConsistentBackup]) -> CheckedBackup {
        let findings = self.found_by_archiver(&known.backup).into_iter().chain(self.found_by_pod(&known.backup));
        // Add one second, because the times in a status are rounded down to whole seconds.
        let later = findings.filter(|(started_ms, _)| *started_ms >= known.checked_ms() + 1_000);
        let Some((started_ms, state)) = later.max_by_key(|(started_ms, _)| *started_ms) else { return known };
        let (name, location) = (&known.backup.backup_name, self.settings.repository.location());
        let (reason, message) = match state {
            Ok(ScannedState::Intact) => (BackupCheck::INTACT.to_owned(), None),
            // A backup that is known to be lost keeps the reason of its last check until a scan finds the backup again.
            Ok(ScannedState::Missing) if known.check.reason != BackupCheck::DAMAGED && known.check.is_lost() => {
                (known.check.reason, known.check.message)
            }
            Ok(ScannedState::Unreadable) | Err(_) if known.check.is_lost() => (known.check.reason, known.check.message),
            Ok(ScannedState::Missing) if known.is_expired(folder, self.now_ms) => {
                (BackupCheck::EXPIRED.to_owned(), Some(format!("retention has removed backup {name} from {location}")))
            }
            Ok(ScannedState::Missing) => {
                (BackupCheck::MISSING.to_owned(), Some(format!("backup {name} is no longer in {location}")))
            }
            Ok(ScannedState::Unreadable) => {
                let message = format!(
                    "backup {name} in {location} cannot be read now; check its storage class, the encryption keys and the permissions"
                );
                (BackupCheck::UNREADABLE.to_owned(), Some(message))
            }
            Ok(ScannedState::Damaged) => {
                let message = format!("backup {name} in {location} is incomplete or damaged, and cannot be restored");
                (BackupCheck::DAMAGED.to_owned(), Some(message))
            }
            Err(BackupProblem { reason, message }) => {
                (reason, Some(format!("cannot check that backup {name} is still in {location}: {message}")))
            }
        };
        CheckedBackup { backup: known.backup, check: BackupCheck { time: rfc3339(started_ms), reason, message } }
    }

    fn is_in_schedule_status(&self, known: &CheckedBackup) -> bool {
        let named = self.schedule.into_iter().flat_map(|status| [&status.last_verified_backup, &status.lost_backup]);
        named.flatten().any(|backup| backup.backup_name == known.backup.backup_name)
    }

    /// Whether a backup is due for a scan. The scan interval starts at one minute and doubles up to a maximum. The
    /// early scans let the operator notice quickly if the storage loses new objects.
    fn is_due(&self, known: &CheckedBackup) -> bool {
        let longest_ms = if self.is_in_schedule_status(known) {
            SCHEDULED_INTERVAL_MS
        } else if known.check.reason == BackupCheck::INTACT || known.check.is_lost() {
            INTERVAL_MAX_MS
        } else {
            RETRY_INTERVAL_MS
        };
        let interval_ms = known.checked_ms().saturating_sub(known.started_ms()).clamp(MINUTE_MS, longest_ms);
        self.now_ms >= known.checked_ms() + interval_ms
    }

    /// Returns a scan request if any backup is due for a scan. The request also includes the backups that are not due,
    /// because checking a backup costs only one read.
    fn request(&self, mut known: Vec<CheckedBackup>) -> Option<ScanRequest> {
        known.retain(|known| !self.is_covered(known));
        known.iter().find(|known| self.is_due(known))?;
        known.sort_by_key(|known| (!self.is_in_schedule_status(known), !self.is_due(known), known.checked_ms()));
        known.truncate(PATHS_MAX / self.settings.cluster_names().count());
        let unwatched = self.schedule.filter(|status| status.window.is_some() && self.recent_scan().is_none());
        let archived = unwatched.and_then(|status| CheckedBackup::of_schedule(status)?.backup.clusters.pop());
        Some(ScanRequest {
            time_ms: self.now_ms,
            repository_hash: self.repository_hash(),
            backups: known.iter().flat_map(|known| paths(&known.backup)).collect(),
            log: archived.map(|cluster| format!("{}/{}", cluster.name, cluster.history)),
        })
    }
}
