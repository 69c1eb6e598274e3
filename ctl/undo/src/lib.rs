//! Reads the past changes of keys, and undoes mistaken writes with ordinary conditional writes while the cluster stays online.
//!
//! `changes` reads the cluster and its log archive. `search` and `ledger` decide about each key, `batch` builds the transactions, and
//! `execute` sends them. An undo keeps no state of its own, so it is resumed by running it again.

mod archive;
mod batch;
mod changes;
mod execute;
mod ledger;
mod search;

pub use archive::{ArchiveAccess, ArchiveCommand, RemoteArchive, decode_line, encode_line};
pub use batch::{BatchLimit, write_queue};
pub use changes::{ChangeReader, FIRST_CHANGE, LiveChanges, Scan, UNCERTAINTY_MAX_US, named_revisions, revisions};
pub use execute::UndoRun;
pub use ledger::{Contents, Decision, Mistake, PlannedKey, UndoChoices, UndoLedger};
pub use search::MistakeSearch;
