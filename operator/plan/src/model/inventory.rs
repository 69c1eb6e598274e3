//! Describes all objects that are labeled with a cluster's name, including those of deleted ConsistentClusters with
//! that name and those of earlier incarnations.

use std::collections::BTreeSet;

use quorate_api::{ConsistentRecovery, RestoredData, units};
use serde::{Deserialize, Deserializer};

use super::backup::{BackupOutput, BackupProblem};
use super::defaults::Defaults;
use super::member::{Deletion, RecordRef, Termination, Volume};

/// The objects in the namespace that carry the cluster's name. Each list is sorted by name, except `requests`, which is
/// sorted by age.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct NamespaceInventory {
    pub records: Vec<FoundRecord>,
    pub pods: Vec<FoundPod>,
    pub claims: Vec<FoundClaim>,
    /// The cluster's peer Service, or its CA Secret if the peer Service does not exist.
    pub shared: Vec<FoundShared>,
    pub tasks: Vec<FoundTask>,
    /// The recovery requests that have not finished.
    pub requests: Vec<ConsistentRecovery>,
    pub seed_admission: SeedAdmission,
}

/// Whether the API server would admit the objects of a rebuilt cluster's first member. This is checked while a recovery
/// request is pending.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum SeedAdmission {
    #[default]
    Unchecked,
    Admitted,
    /// The API server would refuse an object, with this message.
    Refused(String),
}

/// The cluster that an object belongs to, according to its labels. It consists of the lineage (the UID of the
/// ConsistentCluster that first created the cluster) and the incarnation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectGroup {
    pub lineage: String,
    pub incarnation: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectOwner {
    /// The owner is the ConsistentCluster that is being reconciled.
    Current,
    /// The owner is a deleted ConsistentCluster, so the object is about to be garbage collected.
    Previous,
    /// The object has no owner, because it was orphaned or was restored by a backup tool.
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
    /// The pod's incarnation label, which is removed when the pod terminates.
    pub incarnation: Option<u64>,
    pub termination: Termination,
    /// The end of a terminating pod's grace period, in milliseconds since the Unix epoch.
    pub ends_ms: Option<u64>,
    /// Whether the pod's init containers are still running. Backup tools add an init container that waits until the
    /// volume's files have been restored.
    pub is_initializing: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundClaim {
    pub volume: Volume,
    pub group: ObjectGroup,
    pub provenance: ClaimProvenance,
    pub annotations: ClaimAnnotations,
}

/// What a claim records about how its member last ran. Claims outlive all other objects that have this information.
/// Operators before 0.8 recorded none of it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClaimAnnotations {
    pub defaults: Option<Defaults>,
    pub image: Option<String>,
    pub max_cluster_version: Option<String>,
}

/// Whether a claim is the original or a copy, according to `names::ANNOTATION_CLAIM_UID`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimProvenance {
    Original,
    Copy,
    /// The claim has no annotation, because it is new or was last managed by release 0.1 of the operator.
    Unknown,
    /// The claim has no annotation, was never bound, and has no data source.
    Blank,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundShared {
    pub group: ObjectGroup,
    pub owner: ObjectOwner,
    pub is_service: bool,
    pub is_bootstrapped: bool,
}

/// A pod that runs a `VolumeTask`, which inspects or restores a volume or a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundTask {
    pub name: String,
    pub uid: String,
    pub is_restore: bool,
    pub termination: Termination,
    pub created_ms: u64,
    pub state: VolumeTaskState,
    /// The data that a restore pod has downloaded from a backup repository.
    pub download: Option<Box<BackupOutput>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeTaskState {
    /// The pod has not finished. The text says what it is doing or waiting for.
    Pending(String),
    /// The pod has succeeded, with this termination message.
    Succeeded(String),
    Failed(String),
    /// The result of reading a backup repository. A restore task is in this state only if the repository has no data to
    /// restore.
    Fetched(Result<Box<BackupOutput>, BackupProblem>),
}

/// The output of `quorate-backup inspect --json`. A backup has no log position and no voters.
#[derive(Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(default)]
pub struct CopyContents {
    /// The cluster ID and the dataset ID are hexadecimal. Each is empty or zero if the copy does not record it.
    #[serde(deserialize_with = "null_as_empty")]
    pub cluster_id: String,
    #[serde(deserialize_with = "null_as_empty")]
    pub dataset_id: String,
    /// The cluster version of the data, or `None` for a backup that does not record it.
    pub cluster_version: Option<String>,
    pub incarnation: u64,
    pub last_term: u64,
    pub last_index: u64,
    pub revision: i64,
    /// For a backup, the time at which the source cluster had this data.
    pub time: Option<String>,
    pub keys: u64,
    /// For a backup, the size of its current keys and values.
    pub data_bytes: u64,
    pub registers: u64,
    pub voters: Vec<String>,
    pub warnings: Vec<String>,
    /// Describes the part of a member's log or register file that could not be read.
    pub log_damage: Option<String>,
    /// The file that was selected from a directory of backups.
    pub path: Option<String>,
    /// The backup history that was selected from a repository.
    #[serde(skip)]
    pub history: Option<String>,
    /// The backup that was selected from a repository. None for a point in the log archive.
    #[serde(skip)]
    pub backup_name: Option<String>,
}

fn null_as_empty<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

impl CopyContents {
    pub(crate) fn of_fetch(outcome: Result<Box<BackupOutput>, BackupProblem>) -> Result<CopyContents, String> {
        let BackupOutput {
            backup, history, revision, time, keys, data_bytes, warnings, empty, cluster_version, ..
        } = *outcome.map_err(|problem| problem.to_string())?;
        if empty {
            return Err(format!("the cluster had no data at revision {revision}"));
        }
        let (dataset_id, cluster_id) = history.as_deref().and_then(ids_of_history).unwrap_or_default();
        Ok(CopyContents {
            dataset_id: dataset_id.to_owned(),
            cluster_id: cluster_id.to_owned(),
            revision,
            time,
            keys,
            data_bytes,
            warnings,
            backup_name: backup.and_then(|backup| backup.name),
            cluster_version,
            history: history.clone(),
            ..CopyContents::default()
        })
    }

    /// The time of a backup, rounded down to seconds.
    pub(crate) fn rounded_time(&self) -> Option<String> {
        self.time.as_deref().and_then(units::unix_ms).map(units::rfc3339)
    }

    /// Describes this copy as the source of a restore from `source`.
    pub(crate) fn as_restored(&self, source: String) -> RestoredData {
        RestoredData {
            source,
            backup_name: self.backup_name.clone(),
            history: self.history.clone(),
            revision: Some(self.revision),
            time: self.rounded_time(),
            keys: self.keys.try_into().ok(),
            possible_loss: None,
        }
    }
}

/// Extracts the dataset ID and the cluster ID from the name of a backup history, which has the form
/// `DATASET-CLUSTER-INCARNATION`.
fn ids_of_history(history: &str) -> Option<(&str, &str)> {
    history.rsplit_once('-')?.0.split_once('-')
}

/// Parses a hexadecimal cluster ID or dataset ID. Zero stands for an unknown ID.
pub(crate) fn parse_id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok().filter(|id| *id != 0)
}

/// Returns the distinct images that the claims record.
pub(crate) fn recorded_images<'a>(claims: &[&'a ClaimAnnotations]) -> BTreeSet<&'a String> {
    claims.iter().filter_map(|claim| claim.image.as_ref()).collect()
}

impl NamespaceInventory {
    /// Whether the StatefulSet that the claim was assigned to still exists. A restored StatefulSet has another UID.
    pub(crate) fn is_in_use(&self, claim: &FoundClaim) -> bool {
        self.records.iter().any(|found| found.record.uid == claim.volume.record_uid)
    }

    /// Whether the current resource owns a peer Service of this lineage, which then records the image and the defaults.
    pub(crate) fn owns_peer_service(&self, lineage: &str) -> bool {
        let mut owned = self.shared.iter().filter(|found| found.owner == ObjectOwner::Current);
        owned.any(|found| found.is_service && found.group.lineage == lineage)
    }

    /// Returns the annotations of the lineage's claims, from the newest incarnation that has any.
    pub(crate) fn claim_annotations(&self, lineage: &str) -> Vec<&ClaimAnnotations> {
        let annotated = || {
            self.surviving_claims()
                .filter(|claim| claim.group.lineage == lineage && claim.annotations != ClaimAnnotations::default())
        };
        let newest = annotated().map(|claim| claim.group.incarnation).max();
        annotated().filter(|claim| Some(claim.group.incarnation) == newest).map(|claim| &claim.annotations).collect()
    }

    /// Claims that may hold data and can still be mounted.
    pub(crate) fn surviving_claims(&self) -> impl Iterator<Item = &FoundClaim> {
        self.claims
            .iter()
            .filter(|claim| claim.volume.deletion == Deletion::No && claim.provenance != ClaimProvenance::Blank)
    }
}
