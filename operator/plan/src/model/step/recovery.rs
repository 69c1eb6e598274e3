//! The steps that are specific to adoption and recovery.

use quorate_api::{BackupLocation, StoredIdentity};

use super::{ObjectStep, Step, StepName};
use crate::model::inventory::{NamespaceInventory, VolumeTaskState};
use crate::model::member::{RecordRef, Termination};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecoveryStep {
    /// Replaces the cluster's identity annotation, unless the annotation or the spec has changed since it was read.
    SetIdentity(StoredIdentity),
    /// Adds the owner reference and the finalizer to a member record (StatefulSet).
    AdoptRecord(RecordRef),
    /// Removes the finalizer from a member record (StatefulSet) and leaves its member running.
    ReleaseRecord(RecordRef),
    StartTask(VolumeTask),
    /// Deletes an inspection or restore pod, or a member's pod that no StatefulSet will stop.
    DeletePod {
        name: String,
        uid: String,
    },
}

/// A pod that inspects or restores one copy of the data, which is a volume or a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeTask {
    /// The pod's name. It is derived from all of the task's inputs, so that the result of one pod is never used for a
    /// task with different inputs.
    pub name: String,
    pub source: Box<BackupLocation>,
    /// The container image that reads a backup repository. It is the operator's image, if that is known.
    pub fetch_image: String,
    /// The name of the cluster's first member, whose volume receives the data. If `None`, the source is only inspected.
    pub restore_into: Option<String>,
}

impl RecoveryStep {
    pub(crate) fn name(&self) -> StepName {
        match self {
            RecoveryStep::SetIdentity(_) => StepName::SetIdentity,
            RecoveryStep::AdoptRecord(_) => StepName::AdoptRecord,
            RecoveryStep::ReleaseRecord(_) => StepName::ReleaseRecord,
            RecoveryStep::StartTask(VolumeTask { restore_into: None, .. }) => StepName::InspectVolume,
            RecoveryStep::StartTask(_) => StepName::RestoreVolume,
            RecoveryStep::DeletePod { .. } => StepName::DeletePod,
        }
    }
}

impl From<RecoveryStep> for Step {
    fn from(step: RecoveryStep) -> Step {
        Step::Object(ObjectStep::Recovery(step))
    }
}

impl VolumeTask {
    /// Where the task's pod mounts the source.
    pub const MOUNT: &str = "/source";

    /// Returns the task's state, or `None` if the task must be started. The result of a pod that is being deleted is
    /// ignored.
    pub(crate) fn state(&self, inventory: &NamespaceInventory) -> Option<VolumeTaskState> {
        let found = inventory.tasks.iter().find(|task| task.name == self.name)?;
        Some(match found.termination {
            Termination::No => found.state.clone(),
            Termination::Terminating => VolumeTaskState::Pending("terminating".to_owned()),
        })
    }
}
