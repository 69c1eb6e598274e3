//! The steps that only adoption and recovery take.

use quorate_api::{BackupLocation, StoredIdentity, names};

use super::{FoundTask, NamespaceInventory, VolumeTaskState};
use crate::observation::Termination;
use crate::planner::{Next, Pass, act};
use crate::step::{ObjectStep, RecordRef, Step, StepName};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecoveryStep {
    /// Replaces the stored identity, unless it or the spec has changed since it was read.
    SetIdentity(StoredIdentity),
    /// Gives a record its owner reference and finalizer.
    AdoptRecord(RecordRef),
    /// Removes the finalizer of a record and leaves it running.
    ReleaseRecord(RecordRef),
    StartTask(VolumeTask),
    /// Deletes the pod of a task, or a member's pod that no StatefulSet will stop.
    DeletePod {
        name: String,
        uid: String,
    },
}

/// A pod that reads one copy of the data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeTask {
    /// Derived from all inputs, so that a result is never attributed to other inputs.
    pub name: String,
    pub source: Box<BackupLocation>,
    /// The image that reads a repository: the operator's, if it is known.
    pub fetch_image: String,
    /// The seed whose volume receives the data. Without one, the source is only inspected.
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

    /// `key` holds the UIDs that the result depends on.
    pub(super) fn new(pass: &Pass<'_>, source: BackupLocation, restore_into: Option<String>, key: &str) -> VolumeTask {
        let identity = &pass.cluster.identity;
        let inputs = [&identity.uid, &pass.template_hash, &serde_json::json!(source).to_string(), key].join("\n");
        let verb = if restore_into.is_some() { "restore" } else { "inspect" };
        let name = format!("{}-{verb}-{:012x}", identity.name, names::seed(&inputs) & 0xffff_ffff_ffff);
        let own = &pass.view.observed.objects.operator_image;
        let fetch_image = if own.is_empty() { &pass.cluster.image } else { own }.clone();
        VolumeTask { name, source: Box::new(source), fetch_image, restore_into }
    }

    /// None if the task has to be started. The result of a pod that is being deleted is void.
    pub(super) fn state(&self, inventory: &NamespaceInventory) -> Option<VolumeTaskState> {
        let found = inventory.tasks.iter().find(|task| task.name == self.name)?;
        Some(match found.termination {
            Termination::No => found.state.clone(),
            Termination::Terminating => VolumeTaskState::Pending("terminating".to_owned()),
        })
    }
}

pub(super) fn delete_tasks(inventory: &NamespaceInventory, is_obsolete: impl Fn(&FoundTask) -> bool) -> Next {
    let task = inventory.tasks.iter().find(|task| task.termination == Termination::No && is_obsolete(task))?;
    act(RecoveryStep::DeletePod { name: task.name.clone(), uid: task.uid.clone() })
}
