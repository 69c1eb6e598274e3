//! The commands of `quoratectl`, shared with `quorate-tx`, `quorate-backup` and the kubectl plugin.

mod accounting;
pub mod backup;
mod changes;
mod check_history;
mod cli;
mod cluster;
mod connection;
pub mod console;
mod invocation;
mod key_history;
mod kv;
mod lease;
mod lock;
mod migrate;
mod operations;
mod options;
mod output;
mod quota;
mod register;
pub mod replica;
mod settings;
mod status_listener;
mod tx;
mod undo;
mod usage;
mod watch;

pub use accounting::{DuArgs, TopArgs};
pub use changes::archive::{ArchiveCommand, RemoteArchive};
pub use cli::Quoratectl;
pub use connection::ConnectionArgs;
pub use key_history::KeyHistoryArgs;
pub use migrate::MigrateArgs;
pub use output::{OutputFormat, left_aligned};
pub use tx::program::QuorateTx;
pub use undo::UndoArgs;
