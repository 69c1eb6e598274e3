//! The part of etcd's protocol that concerns a member without a leader. A member uses it both as a server and as a client of other
//! clusters.

/// The request header with which a caller asks to be refused instead of waiting for a leader. Its value is `true`.
pub(crate) const REQUIRE_LEADER_HEADER: &str = "hasleader";
/// The error message of a member without a leader, in every release.
pub(crate) const NO_LEADER: &str = "etcdserver: no leader";
