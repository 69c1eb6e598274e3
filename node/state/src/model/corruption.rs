//! The CORRUPT alarm. It is kept in the catalog, so checkpoints include it and backups do not.

use super::layout::layout;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AlarmOrigin {
    /// An administrator raised the alarm. The whole cluster refuses writes, as in etcd.
    Administrator,
    /// The consistency check found that a member's state differs from the majority's. Only that member stops serving.
    ConsistencyCheck,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CorruptAlarm {
    pub member: u64,
    pub origin: AlarmOrigin,
}

layout!(enum AlarmOrigin { 0 => Administrator, 1 => ConsistencyCheck });
layout!(struct CorruptAlarm { member, origin });
