//! The services of etcd's v3 API.

mod alarms;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod election;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod lock_queue;
pub(crate) mod maintenance;
pub(crate) mod unimplemented;
pub(crate) mod watch;
