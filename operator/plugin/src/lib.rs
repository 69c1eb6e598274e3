//! `kubectl quorate`: inspects clusters and requests operations on them.
//!
//! The plugin displays the status that the operator writes, and makes requests by setting annotations. The planner
//! executes those requests subject to its safety checks. The plugin never modifies a member, pod or volume directly.
//! The modules `screen`, `planned`, `user_request`, `merge` and `availability` are pure; `main` and the other modules
//! do the I/O.

pub mod args;
pub mod availability;
pub mod backup;
pub mod bundle;
pub mod colors;
pub mod connect;
pub mod console;
pub mod ctl;
pub mod details;
pub mod etcdctl;
pub mod forward;
pub mod logs;
pub mod merge;
pub mod observe;
pub mod planned;
mod port;
pub mod recover;
pub mod related;
pub mod replica;
pub mod screen;
pub mod transactions;
pub mod undo;
pub mod usage;
pub mod user_request;
pub mod wait;
