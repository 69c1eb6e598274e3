//! The part of etcd's protocol with which a member refuses a call that another member can serve. A member uses it both
//! as a server and as a client of other clusters.

/// The request header with which a caller asks to be refused instead of waiting for a leader. Its value is `true`.
pub(crate) const REQUIRE_LEADER_HEADER: &str = "hasleader";
/// The error message of a member without a leader, in every release.
pub(crate) const NO_LEADER: &str = "etcdserver: no leader";
/// The error message with which a learner refuses a call. Callers compare the message, because the status code does not
/// distinguish this error from a refusal by the whole cluster.
pub(crate) const NOT_FOR_LEARNER: &str = "etcdserver: rpc not supported for learner";
