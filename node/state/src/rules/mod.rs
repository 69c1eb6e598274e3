//! The rules that evaluate reads and apply commands. [`execute`] dispatches a command to its rule.

pub(crate) mod auth;
pub(crate) mod execute;
mod guard;
mod lease;
mod maintenance;
mod pending_write;
pub(crate) mod read;
mod restore;
mod transaction;
mod write;
