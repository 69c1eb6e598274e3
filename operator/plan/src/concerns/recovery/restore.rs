//! Starts a new incarnation of the cluster from an old volume or a backup, and removes the members of earlier
//! incarnations.

use quorate_api::recovery::NoBackupPolicy;
use quorate_api::{BackupLocation, DataOrigin, RestoredData, StoredIdentity, names};

use super::delete_tasks;
use crate::model::intent::ValidatedCluster;
use crate::model::inventory::{CopyContents, FoundRecord, ObjectOwner, VolumeTaskState};
use crate::model::member::{Deletion, Termination, Volume, volume_ref};
use crate::model::observation::Observation;
use crate::model::report::{Blocked, Decision, Waiting};
use crate::model::step::ObjectStep;
use crate::model::step::recovery::{RecoveryStep, VolumeTask};
use crate::parse::parse_cluster_version;
use crate::pass::{Next, Pass, act};

impl ValidatedCluster {
    /// Returns the source (a backup or an old volume) that must be restored into the bootstrap member's volume before
    /// that member starts.
    pub fn seed_source(&self) -> Option<&BackupLocation> {
        match &self.identity.origin {
            DataOrigin::Spec => self.restore.as_ref(),
            DataOrigin::Restore(source) => Some(source),
            DataOrigin::Empty | DataOrigin::Volumes | DataOrigin::Copies => None,
        }
    }
}

/// Returns the data that the operator restored into the bootstrap member of this incarnation, or `None` if that member
/// started empty.
pub(crate) fn restored_data(cluster: &ValidatedCluster, observed: &Observation) -> Option<RestoredData> {
    let identity = &cluster.identity;
    let stored = identity.restored.as_deref().cloned();
    let Some(source) = cluster.seed_source() else { return stored };
    let address = || source.address(&identity.namespace, &identity.name);
    let planned = stored.unwrap_or_else(|| RestoredData { source: address(), ..RestoredData::default() });
    let mut tasks = observed.inventory.iter().flat_map(|inventory| &inventory.tasks);
    let restore = tasks.find(|task| task.is_restore && task.termination == Termination::No);
    let download = restore.and_then(|task| CopyContents::of_fetch(Ok(task.download.clone()?)).ok());
    let Some(download) = download else { return Some(planned) };
    // The log archive may have grown since the inspection. In that case, omit the planned description of the data loss,
    // which names the wrong revision.
    let possible_loss = planned.possible_loss.filter(|_| planned.revision == Some(download.revision));
    Some(RestoredData { possible_loss, ..download.as_restored(planned.source) })
}

/// Returns an error message if `spec.maxClusterVersion` is below `source`, the cluster version of the data to restore.
pub(super) fn version_problem(cluster: &ValidatedCluster, source: Option<&str>) -> Option<String> {
    let held = parse_cluster_version(cluster.max_cluster_version.as_deref()?)?;
    let needed @ (major, minor) = parse_cluster_version(source?)?;
    (held < needed).then(|| {
        format!(
            "restoring needs cluster version {major}.{minor}; raise spec.maxClusterVersion (or the annotation {}) to \"{major}.{minor}\"",
            names::ANNOTATION_MAX_CLUSTER_VERSION
        )
    })
}

/// Restores the data into the bootstrap member's volume before that member starts. In local mode, the member's process
/// does this itself.
pub(crate) fn restore_seed(pass: &Pass<'_>, volume: &Volume) -> Next {
    let failed = |why| Some(Decision::Blocked(Blocked::RestoreFailed { why }));
    let inventory = pass.view.observed.inventory.as_ref()?;
    let Some(source) = pass.cluster.seed_source() else { return delete_tasks(inventory, |_| true) };
    let task = VolumeTask::new(pass, source.clone(), Some(volume.record.clone()), &volume.uid);
    let restoring = |state: &str| {
        let what =
            format!("restoring from {} ({state}); the first member starts when that has finished", source.name());
        Some(Decision::Wait(Waiting::Recovering { what }))
    };
    let name = task.name.clone();
    let retrying = |error| failed(format!("{error}. Pod {name} retries; repair the source or name another one"));
    let start_empty = || {
        act(RecoveryStep::SetIdentity(StoredIdentity { origin: DataOrigin::Empty, ..pass.cluster.identity.stored() }))
    };
    // Only a new cluster may start empty if the source has no data. An approved recovery has already found data in the
    // source, so it must never fall back to an empty cluster.
    let is_new = pass.cluster.identity.origin == DataOrigin::Spec;
    let field = if is_new { "spec.bootstrap.restore" } else { "a new ConsistentRecovery's spec.backup" };
    let is_optional = is_new && source.if_no_backup == Some(NoBackupPolicy::StartEmpty);
    delete_tasks(inventory, |found| found.name != task.name).or_else(|| match task.state(inventory) {
        None if inventory.tasks.iter().any(|found| found.is_restore) => {
            restoring("the pod of an earlier attempt is terminating")
        }
        None => act(RecoveryStep::StartTask(task)),
        Some(VolumeTaskState::Pending(state)) => restoring(&state),
        Some(VolumeTaskState::Failed(error)) => retrying(error),
        Some(VolumeTaskState::Fetched(Ok(_))) if is_new => start_empty(),
        Some(VolumeTaskState::Fetched(Ok(_))) => retrying("the backup has no data".to_owned()),
        Some(VolumeTaskState::Fetched(Err(problem))) if is_optional && problem.reason == "NoBackup" => start_empty(),
        Some(VolumeTaskState::Fetched(Err(problem))) => retrying(problem.with_location_fields(field).to_string()),
        Some(VolumeTaskState::Succeeded(_)) => None,
    })
}

/// Deletes all inspection and restore pods. A pod that has mounted the bootstrap member's claim prevents the claim's
/// deletion, even after the pod has finished.
pub(crate) fn abort_restore(pass: &Pass<'_>) -> Next {
    delete_tasks(pass.view.observed.inventory.as_ref()?, |_| true)
}

/// Deletes members of earlier incarnations whenever they appear.
pub(crate) fn delete_superseded(pass: &mut Pass<'_>) -> Next {
    let inventory = pass.view.observed.inventory.as_ref()?;
    let identity = &pass.cluster.identity;
    let is_superseded = |found: &&FoundRecord| {
        if found.group.lineage == identity.lineage {
            found.group.incarnation < identity.incarnation
        } else {
            found.owner == ObjectOwner::Current
        }
    };
    let mut records = inventory.records.iter().filter(is_superseded);
    if let Some(found) = records.find(|found| found.has_finalizer || found.deletion == Deletion::No) {
        return act(ObjectStep::DeleteRecord { record: found.record.clone() });
    }
    let mut pods =
        inventory.pods.iter().filter(|pod| pod.lineage == identity.lineage && pod.termination == Termination::No);
    let pod = pods.find(|pod| pod.incarnation.is_some_and(|incarnation| incarnation < identity.incarnation))?;
    act(RecoveryStep::DeletePod { name: names::pod(&pod.member), uid: pod.uid.clone() })
}

/// Marks the restore as finished. This runs before the bootstrap member starts serving clients, so that the operator
/// never adopts or restores the old data again after a client has written new data.
pub(crate) fn finish_restore(pass: &mut Pass<'_>) -> Next {
    let inventory = pass.view.observed.inventory.as_ref()?;
    pass.view.observed.objects.bootstrapped?;
    let identity = &pass.cluster.identity;
    // Release the volumes of earlier incarnations only after a rebuild, because the rebuild has inspected them. Without
    // a rebuild, such volumes must have appeared after the bootstrap. They are then left in place so that they can
    // still be adopted.
    let is_rebuilt = matches!(identity.origin, DataOrigin::Restore(_));
    let mut claims = inventory.claims.iter().filter(|claim| is_rebuilt && claim.group.lineage == identity.lineage);
    if let Some(claim) = claims.find(|claim| claim.group.incarnation < identity.incarnation) {
        return act(ObjectStep::ReleaseVolume { volume: volume_ref(&claim.volume) });
    }
    if pass.cluster.seed_source().is_some() || identity.origin == DataOrigin::Empty {
        // Store the restore pod's result now, because the pod is deleted next.
        let restored = restored_data(pass.cluster, pass.view.observed).map(Box::new);
        let finished = StoredIdentity { origin: DataOrigin::Volumes, restored, ..identity.stored() };
        return act(RecoveryStep::SetIdentity(finished));
    }
    delete_tasks(inventory, |task| task.is_restore)
}
