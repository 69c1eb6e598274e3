//! Decides whether a backup holds the data of the cluster that is being recovered.

use quorate_api::{BackupLocation, names};

use crate::model::intent::{ClusterIdentity, LastKnown};
use crate::model::inventory::{CopyContents, parse_id};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BackupProvenance {
    Own,
    /// The backup belongs to another cluster. Holds that cluster's dataset ID, or its cluster ID if the backup has no
    /// dataset ID.
    OtherCluster(u64),
    Unknown,
}

impl BackupProvenance {
    /// Determines which cluster a backup belongs to. A dataset ID survives restores, whereas every rebuild changes the
    /// cluster ID. Old backups and clusters without a backup have no dataset ID.
    pub fn of(backup: &CopyContents, known: &LastKnown) -> BackupProvenance {
        let (dataset_id, cluster_id) = (parse_id(&backup.dataset_id), parse_id(&backup.cluster_id));
        let own = |id: &Option<String>| id.as_deref().and_then(parse_id);
        let was_never_restored = known.incarnation == Some(names::FIRST_INCARNATION.cast_signed());
        match (dataset_id.zip(own(&known.dataset_id)), cluster_id.zip(own(&known.cluster_id))) {
            (Some((theirs, ours)), _) if theirs != ours => BackupProvenance::OtherCluster(theirs),
            (Some(_), _) => BackupProvenance::Own,
            (None, Some((theirs, ours))) if theirs == ours => BackupProvenance::Own,
            (None, Some((theirs, _))) if was_never_restored => {
                BackupProvenance::OtherCluster(dataset_id.unwrap_or(theirs))
            }
            (None, _) => BackupProvenance::Unknown,
        }
    }

    /// Returns a warning about the backup's origin, which the recovery plan adds to its description of the possible
    /// data loss.
    pub fn remark(self) -> Option<String> {
        match self {
            BackupProvenance::Own => None,
            BackupProvenance::OtherCluster(id) => Some(format!(
                "the backup belongs to another cluster ({id:016x}), so none of this cluster's data is kept"
            )),
            BackupProvenance::Unknown => {
                Some("the operator cannot verify that the backup belongs to this cluster".to_owned())
            }
        }
    }
}

/// Whether the location explicitly selects a backup history or another cluster's folder, in which case data from
/// another cluster is expected.
pub(super) fn names_its_cluster(location: &BackupLocation, identity: &ClusterIdentity) -> bool {
    let ClusterIdentity { namespace, name, .. } = identity;
    let folder = location.folder(namespace, name);
    let is_other_folder = !folder.is_empty() && folder != format!("{namespace}/{name}");
    location.repository.is_some() && (location.history.is_some() || is_other_folder)
}
