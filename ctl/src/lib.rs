//! The commands of `quoratectl`, shared with `quorate-tx`, `quorate-backup` and the kubectl plugin.

pub mod backup;
mod changes;
mod check_history;
mod cli;
mod cluster;
mod connection;
mod invocation;
mod key_history;
mod kv;
mod lease;
mod lock;
mod operations;
mod options;
mod output;
mod register;
mod settings;
mod tx;
mod undo;
mod usage;
mod watch;

pub use changes::archive::{ArchiveCommand, RemoteArchive};
pub use cli::Quoratectl;
pub use connection::ConnectionArgs;
pub use key_history::KeyHistoryArgs;
pub use output::OutputFormat;
pub use tx::program::QuorateTx;
pub use undo::UndoArgs;
