//! Renders the objects of a cluster from its intent. Nothing here contacts the API server.

pub mod follower;
pub mod network;
pub mod objects;
pub(super) mod placement;
pub mod pod;
pub(super) mod volume_task;
