//! Keeps a replica cluster current, and moves the primary role between clusters.
//!
//! Members contain no client code, so a separate follower process reads the source and calls the replica's `Replica`
//! service. The replica stores all state and checks every step. A follower or a command can therefore be killed,
//! repeated or run twice at once.
//!
//! `--reseed` covers only a gap in the log. After a divergence or a restore of the source, the
//! replica may be the better copy, so the user must name its revision to replace it.

mod failure;
mod follower;
mod pending;
mod polling;
mod progress;
mod roles;
mod seed;
mod service;
mod site;
mod source;
mod stream;
mod switchover;

pub use failure::{FollowError, FollowReason, FollowReasonExt};
pub use follower::{ExternalSource, FollowedSource, Follower};
pub use progress::{FollowerPhase, FollowerProgress, FollowerStatus, SourceSummary};
pub use roles::{demote, promote};
pub use seed::upload_seed;
pub use service::{ReplicaCall, replica_status};
pub use site::site_state;
pub use source::{LogSource, SourceCluster, display_name};
pub use switchover::{SwitchoverEnd, SwitchoverOptions, switch_over};
