//! The commands of `quoratectl`, shared with `quorate-tx`, `quorate-backup` and the kubectl plugin.

pub mod backup;
mod cli;
mod cluster;
mod connection;
mod history;
mod invocation;
mod kv;
mod lease;
mod lock;
mod operations;
mod options;
mod output;
mod register;
mod settings;
mod tx;
mod watch;

pub use cli::Quoratectl;
pub use connection::ConnectionArgs;
pub use output::OutputFormat;
pub use tx::program::QuorateTx;
