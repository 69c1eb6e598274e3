//! The identity of an adopted or recovered cluster, which the operator stores in an annotation of the ConsistentCluster.

use serde::{Deserialize, Serialize};

use crate::{BackupLocation, ConsistentCluster, RestoredData, names};

/// The value of [`names::ANNOTATION_IDENTITY`]. Writing it is the commit point of an adoption or a recovery.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct StoredIdentity {
    /// UID of the resource that this was written for. The annotation is ignored on a copy of the resource.
    pub resource: String,
    /// UID of the resource that first created the cluster. Labels and certificates keep it across adoptions.
    pub lineage: String,
    /// Counts the rebuilds of the cluster. Objects labelled with a lower number are superseded.
    pub incarnation: u64,
    pub origin: DataOrigin,
    /// UID of the ConsistentRecovery that started this incarnation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<String>,
    /// The data that this incarnation started from: as approved while `origin` is `Restore`, and as installed afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Box<RestoredData>>,
    /// `status.participantHashes` at the start of this incarnation. The operator confirms only these participants after the rebuild.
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
    /// The volumes may be copies that have forgotten votes and writes, so members must not resume from them.
    Copies,
    /// The first member is restored from this location.
    Restore(Box<BackupLocation>),
}

impl StoredIdentity {
    /// Reads the annotation. Without a valid one, the cluster is in the first incarnation of its own lineage.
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
