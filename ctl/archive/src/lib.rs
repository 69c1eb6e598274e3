//! The log archive: its format, the choice of objects for a restore, replay, and consistent cuts. It does no I/O.
//!
//! A *base* is a snapshot of the complete state machine at one log index. A *mark* records the revision, state hash and
//! time at one log index. A *segment* holds the committed entries between two marks. A *timeline* is a series of bases
//! and segments that was archived without interruption. Objects of different timelines are never combined.

mod ambiguity;
mod assessment;
mod base;
mod changes;
mod cut;
mod error;
mod format;
mod listing;
mod name;
mod replay;
mod segment;
mod target;
mod time_search;

pub use ambiguity::{add_candidate, ambiguity};
pub use assessment::{ArchiveAssessment, ArchiveEvidence};
pub use base::{BaseLoader, BaseManifest, BasePart};
pub use changes::{ChangePage, ChangeQuery, ChangeReplay};
pub use cut::{CutSource, SettledCluster, consistent_cut};
pub use error::ArchiveError;
pub use format::{decode_object, encode_object};
pub use listing::{
    ArchiveExpiry, ArchiveListing, BackupComparison, LoggedBackup, REGISTERS_PERIOD_US, ReplayPlan, TimelineSpan,
};
pub use name::{ArchiveName, ArchiveObjectKind};
pub use replay::{LogReplay, ReplayedState, UNCERTAINTY_MAX_US, UNCERTAINTY_WARNING_US, backup_of};
pub use segment::{CLOCK_TOLERANCE_US, LogSegment};
pub use target::{ArchiveWindow, RestoreTarget, timestamp};
pub use time_search::{TimePass, TimeSearch};
