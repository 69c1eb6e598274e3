//! Reads the past changes of keys, and undoes mistaken writes with ordinary conditional writes while the cluster stays
//! online.
//!
//! `changes` reads the cluster and its log archive, and `members` adds the times and users that only other members
//! have. `search` and `ledger` decide about each key, `batch` builds the transactions, `pace` fits them to rate limits,
//! and `execute` sends them. An undo keeps no state of its own, so it is resumed by running it again.
//!
//! Because the writes are ordinary transactions, permissions, replication policies, quotas and
//! watches apply to them without new rules, and an undo needs no cluster version.

mod access;
mod archive;
mod authors;
mod batch;
mod changes;
mod execute;
mod key_set;
mod ledger;
mod members;
mod pace;
mod search;

pub use access::CallerAccess;
pub use archive::{ArchiveAccess, ArchiveCommand, RemoteArchive, decode_line, encode_line};
pub use authors::{ChangeCounts, ChangesByOrigin, WriteOrigin, WriteOrigins};
pub use batch::{BatchLimit, write_queue};
pub use changes::{ChangeReader, FIRST_CHANGE, LiveChanges, Scan, UNCERTAINTY_MAX_US, named_revisions, revisions};
pub use execute::UndoRun;
pub use key_set::KeySet;
pub use ledger::{Contents, Decision, Mistake, PlannedKey, UndoChoices, UndoLedger};
pub use members::{UNCERTAINTY_WARNING_US, WriteDetail};
pub use pace::{UndoForecast, UndoPace, WriteRate};
pub use search::MistakeSearch;
