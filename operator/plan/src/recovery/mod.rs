//! Brings a cluster back from whatever copy of its data survives.
//!
//! ```text
//! adoption   a new resource finds retained objects ─> SetIdentity ─> resume the members, or rebuild if the volumes are copies
//! rebuild    stop members ─> inspect volumes ─> choice ─> approval ─> SetIdentity (next incarnation)
//! restore    delete superseded members ─> restore the seed's volume ─> ordinary bootstrap ─> release old volumes
//! ```
//!
//! `SetIdentity` is the only commit point. Before it, members are at most stopped, and deleting the request restarts them. After it,
//! every step follows from the stored identity. No step writes to or deletes an old volume.

pub(crate) mod adoption;
mod choice;
mod inventory;
pub(crate) mod rebuild;
pub(crate) mod restore;
mod step;

pub use adoption::is_identity_settled;
pub use inventory::{
    ClaimProvenance, CopyContents, FoundClaim, FoundPod, FoundRecord, FoundShared, FoundTask, NamespaceInventory,
    ObjectGroup, ObjectOwner, VolumeTaskState,
};
pub use step::{RecoveryStep, VolumeTask};
