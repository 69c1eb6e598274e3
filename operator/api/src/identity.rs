//! The identity of an adopted or recovered cluster, which the operator stores in an annotation of the
//! ConsistentCluster.

use serde::{Deserialize, Serialize};

use crate::{BackupLocation, ConsistentCluster, RestoredData, names};

/// The value of [`names::ANNOTATION_IDENTITY`]. Writing it is the commit point of an adoption or a recovery.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct StoredIdentity {
    /// UID of the ConsistentCluster for which this annotation was written. The annotation is ignored on a copy of that
    /// resource, which has a different UID.
    pub resource: String,
    /// UID of the ConsistentCluster that first created the cluster. Labels and certificates keep this UID when another
    /// ConsistentCluster adopts the cluster.
    pub lineage: String,
    /// Starts at 1 and increases each time the cluster is rebuilt. Objects that are labelled with a lower incarnation
    /// are obsolete.
    pub incarnation: u64,
    pub origin: DataOrigin,
    /// UID of the ConsistentRecovery that started this incarnation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<String>,
    /// The data from which this incarnation started. While `origin` is `Restore`, this describes the data that was
    /// approved for the restore. Afterward, it describes the data that was installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Box<RestoredData>>,
    /// The value of `status.participantHashes` when this incarnation started. After the rebuild, the operator
    /// automatically confirms only these transaction participants.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub participant_hashes: Vec<String>,
}

/// Where the members of an incarnation get their data.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub enum DataOrigin {
    /// The data comes from `spec.bootstrap`. Without that field, the cluster starts empty.
    #[default]
    Spec,
    /// The cluster starts empty, because the repository in `spec.bootstrap` was read and holds no data.
    Empty,
    /// The members resume from their own volumes. The cluster is never bootstrapped again.
    Volumes,
    /// The volumes may be copies of the original volumes, for example from a backup tool. A copy can lack Raft votes
    /// and writes, so members must not resume from these volumes.
    Copies,
    /// The first member is restored from this location.
    Restore(Box<BackupLocation>),
}

impl StoredIdentity {
    /// Reads the identity from the cluster's annotation. If the annotation is missing or invalid, returns the identity
    /// of a new cluster: the first incarnation, with the resource's own UID as `lineage`.
    pub fn of(cluster: &ConsistentCluster) -> StoredIdentity {
        let uid = cluster.metadata.uid.clone().unwrap_or_default();
        let text = cluster.metadata.annotations.as_ref().and_then(|all| all.get(names::ANNOTATION_IDENTITY));
        let stored = text.and_then(|text| serde_json::from_str::<StoredIdentity>(text).ok());
        stored.filter(|stored| stored.resource == uid).unwrap_or_else(|| StoredIdentity {
            resource: uid.clone(),
            lineage: uid,
            incarnation: names::FIRST_INCARNATION,
            origin: DataOrigin::Spec,
            recovery: None,
            restored: None,
            participant_hashes: Vec::new(),
        })
    }
}
