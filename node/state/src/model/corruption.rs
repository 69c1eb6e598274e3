//! The CORRUPT alarm. It is kept in the catalog, so checkpoints include it and backups do not.

use bytes::{Bytes, BytesMut};

use super::codec::{DecodeError, get_flags, get_u64, put_flags, put_u64};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AlarmOrigin {
    /// An administrator raised the alarm. The whole cluster refuses writes, as in etcd.
    Administrator,
    /// The auditor found that a member's state differs from the majority's. Only that member stops serving.
    Auditor,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CorruptAlarm {
    pub member: u64,
    pub origin: AlarmOrigin,
}

impl CorruptAlarm {
    pub(crate) fn put(self, out: &mut BytesMut) {
        put_u64(out, self.member);
        put_flags(out, [self.origin == AlarmOrigin::Auditor]);
    }

    pub(crate) fn get(input: &mut Bytes) -> Result<CorruptAlarm, DecodeError> {
        let member = get_u64(input, "alarm member")?;
        let [is_auditor] = get_flags(input, "alarm origin")?;
        Ok(CorruptAlarm { member, origin: if is_auditor { AlarmOrigin::Auditor } else { AlarmOrigin::Administrator } })
    }
}
