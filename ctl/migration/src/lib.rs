//! Migrates from a running etcd to Quorate and back. It preserves revisions, leases and users.
//!
//! | Module | Job |
//! |---|---|
//! | `store`, `feed`, `snapshot`, `compare`, `fence` | reading, comparing and fencing the clusters |
//! | `follower`, `follow` | Quorate follows etcd |
//! | `sync`, `replay`, `users`, `lapsed` | etcd follows Quorate |
//! | `check`, `forward`, `back`, `switch`, `renewals` | the two moves |
//! | `recovery`, `guard` | undoing or completing an interrupted move |
//! | `options`, `migration`, `run` | the flags, state and entry point of a command |

mod back;
mod check;
mod compare;
mod feed;
mod fence;
mod follow;
mod follower;
mod forward;
mod guard;
mod lapsed;
mod migration;
mod options;
mod recovery;
mod renewals;
mod replay;
mod run;
mod snapshot;
mod store;
mod switch;
mod sync;
mod users;

pub use follow::EtcdSource;
pub use migration::MigrationResult;
pub use options::MigrationOptions;
pub use run::{MigrationFailed, migrate};
