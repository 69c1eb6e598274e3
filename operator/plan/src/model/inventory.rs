//! Facts about all objects that carry a cluster's name, including those of earlier resources and incarnations.

use quorate_api::ConsistentRecovery;
use serde::Deserialize;

use super::backup::{BackupOutput, BackupProblem};
use super::member::{Deletion, RecordRef, Termination, Volume};

/// Each list is sorted by name, and `requests` by age.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct NamespaceInventory {
    pub records: Vec<FoundRecord>,
    pub pods: Vec<FoundPod>,
    pub claims: Vec<FoundClaim>,
    /// The peer Service, and the CA Secret if there is no such Service.
    pub shared: Vec<FoundShared>,
    pub tasks: Vec<FoundTask>,
    /// Unfinished requests only.
    pub requests: Vec<ConsistentRecovery>,
    pub seed_admission: SeedAdmission,
}

/// Whether the API server would admit the objects of a rebuilt cluster's first member. It is checked while a request is pending.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum SeedAdmission {
    #[default]
    Unchecked,
    Admitted,
    /// With the API server's message.
    Refused(String),
}

/// The lineage and incarnation in an object's labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectGroup {
    pub lineage: String,
    pub incarnation: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectOwner {
    /// The ConsistentCluster being reconciled.
    Current,
    /// A deleted ConsistentCluster, so the object is about to be garbage collected.
    Previous,
    /// The object was orphaned, or restored by a backup tool.
    Absent,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundRecord {
    pub record: RecordRef,
    pub group: ObjectGroup,
    pub owner: ObjectOwner,
    pub has_finalizer: bool,
    pub deletion: Deletion,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundPod {
    pub member: String,
    pub uid: String,
    pub lineage: String,
    /// A terminating pod loses this label.
    pub incarnation: Option<u64>,
    pub termination: Termination,
    /// Its init containers have not finished. Backup tools use one to wait for the volume's files.
    pub is_initializing: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundClaim {
    pub volume: Volume,
    pub group: ObjectGroup,
    pub provenance: ClaimProvenance,
}

/// What `names::ANNOTATION_CLAIM_UID` proves about a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimProvenance {
    Original,
    Copy,
    /// It has no annotation: it is new, or was last managed by 0.1.
    Unknown,
    /// It has no annotation, was never bound, and has no data source.
    Blank,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundShared {
    pub group: ObjectGroup,
    pub owner: ObjectOwner,
    pub is_service: bool,
    pub is_bootstrapped: bool,
}

/// The pod of a `VolumeTask`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundTask {
    pub name: String,
    pub uid: String,
    pub is_restore: bool,
    pub termination: Termination,
    pub state: VolumeTaskState,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeTaskState {
    /// With what the pod is doing or waiting for.
    Pending(String),
    /// With the termination message.
    Succeeded(String),
    Failed(String),
    /// The result of reading a repository. A restore has this state only if the result leaves it nothing to install.
    Fetched(Result<Box<BackupOutput>, BackupProblem>),
}

/// The output of `quorate-backup inspect --json`. A backup has no log position and no voters.
#[derive(Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(default)]
pub struct CopyContents {
    pub cluster_id: String,
    /// None for a backup that does not record it.
    pub cluster_version: Option<String>,
    pub incarnation: u64,
    pub last_term: u64,
    pub last_index: u64,
    pub revision: i64,
    pub keys: u64,
    pub registers: u64,
    pub voters: Vec<String>,
    pub warnings: Vec<String>,
    /// The file that was selected from a directory of backups.
    pub path: Option<String>,
    /// The history that was selected from a repository.
    #[serde(skip)]
    pub history: Option<String>,
    /// The backup that was selected from a repository. None for a point in the log archive.
    #[serde(skip)]
    pub backup_name: Option<String>,
}

impl CopyContents {
    pub(crate) fn of_fetch(outcome: Result<Box<BackupOutput>, BackupProblem>) -> Result<CopyContents, String> {
        let BackupOutput { backup, history, revision, keys, warnings, empty, cluster_version, .. } =
            *outcome.map_err(|problem| problem.to_string())?;
        if empty {
            return Err(format!("the cluster had no data at revision {revision}"));
        }
        let backup_name = backup.and_then(|backup| backup.name);
        Ok(CopyContents { revision, keys, warnings, history, backup_name, cluster_version, ..CopyContents::default() })
    }
}

impl NamespaceInventory {
    /// Whether the StatefulSet that the claim was assigned to still exists. A restored StatefulSet has another UID.
    pub(crate) fn is_in_use(&self, claim: &FoundClaim) -> bool {
        self.records.iter().any(|found| found.record.uid == claim.volume.record_uid)
    }

    /// Claims that may hold data and can still be mounted.
    pub(crate) fn surviving_claims(&self) -> impl Iterator<Item = &FoundClaim> {
        self.claims
            .iter()
            .filter(|claim| claim.volume.deletion == Deletion::No && claim.provenance != ClaimProvenance::Blank)
    }
}
