//! Rebuilds a cluster from a surviving volume or a backup.
//!
//! ```text
//! adoption   a new resource finds retained objects ─> SetIdentity ─> resume the members, or rebuild if the volumes are copies
//! requests   selects the ConsistentRecovery to act on, and reports on the others
//! rebuild    stop members ─> inspect volumes ─> choice, provenance ─> approval ─> SetIdentity (next incarnation)
//! restore    delete superseded members ─> restore the seed's volume ─> ordinary bootstrap ─> release old volumes
//! ```
//!
//! The `SetIdentity` step is the only commit point of a recovery. Before that step, members may be stopped but are not
//! otherwise changed, and deleting the ConsistentRecovery restarts them. After that step, all further steps are derived
//! from the stored identity. No step writes to or deletes an old volume.

pub(crate) mod adoption;
mod choice;
pub(crate) mod claim_annotations;
mod provenance;
pub(crate) mod rebuild;
pub(crate) mod requests;
pub(crate) mod restore;

use quorate_api::{BackupLocation, names};

use crate::model::inventory::{FoundTask, NamespaceInventory};
use crate::model::member::Termination;
use crate::model::step::recovery::{RecoveryStep, VolumeTask};
use crate::pass::{Next, Pass, act};

pub(super) fn delete_tasks(inventory: &NamespaceInventory, is_obsolete: impl Fn(&FoundTask) -> bool) -> Next {
    let task = inventory.tasks.iter().find(|task| task.termination == Termination::No && is_obsolete(task))?;
    act(RecoveryStep::DeletePod { name: task.name.clone(), uid: task.uid.clone() })
}

impl VolumeTask {
    /// Creates a task that inspects or restores a copy of the data. `key` contains the UIDs of the objects that the
    /// task's result depends on.
    pub(crate) fn new(pass: &Pass<'_>, source: BackupLocation, restore_into: Option<String>, key: &str) -> VolumeTask {
        let identity = &pass.cluster.identity;
        let inputs = [&identity.uid, &pass.template_hash, &serde_json::json!(source).to_string(), key].join("\n");
        let verb = if restore_into.is_some() { "restore" } else { "inspect" };
        let name = format!("{}-{verb}-{:012x}", identity.name, names::seed(&inputs) & 0xffff_ffff_ffff);
        let own = &pass.view.observed.objects.operator_image;
        let fetch_image = if own.is_empty() { &pass.cluster.image } else { own }.clone();
        VolumeTask { name, source: Box::new(source), fetch_image, restore_into }
    }
}
