//! The CORRUPT alarm. It is kept in the catalog, so checkpoints include it and backups do not.

use bytes::{Bytes, BytesMut};

use crate::catalog::{Catalog, Table};
use crate::cluster_version::Feature;
use crate::codec::{DecodeError, get_flags, get_u64, put_flags, put_u64};
use crate::command::Command;
use crate::error::StateError;
use crate::machine::{ALARMS_MAX, State};
use crate::response::Response;
use crate::store::Store;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AlarmOrigin {
    /// The whole cluster refuses writes, as in etcd.
    Administrator,
    /// A majority has a different state. Only the named member stops serving.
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

impl Catalog {
    /// Does not allocate while there is no alarm.
    pub fn corrupt_alarms(&self) -> impl Iterator<Item = CorruptAlarm> {
        let entries = self.has_entries(Table::CorruptAlarms).then(|| self.scan(Table::CorruptAlarms, b""));
        entries.into_iter().flatten().filter_map(|(key, _)| CorruptAlarm::get(&mut Bytes::copy_from_slice(key)).ok())
    }

    pub fn is_write_protected(&self) -> bool {
        self.corrupt_alarms().any(|alarm| alarm.origin == AlarmOrigin::Administrator)
    }

    pub fn is_quarantined(&self, member: u64) -> bool {
        self.corrupt_alarms().any(|alarm| alarm == CorruptAlarm { member, origin: AlarmOrigin::Auditor })
    }
}

impl Command {
    /// Lease expiry, the decision of a prepared transaction, and administration continue under the alarm.
    pub(crate) fn obeys_write_protection(&self) -> bool {
        match self {
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::KeepWrite(_)
            | Command::Compact { .. }
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. } => true,
            Command::Transaction(step) => step.grows(),
            _ => false,
        }
    }
}

impl<S: Store> State<S> {
    pub(crate) fn set_corrupt_alarm(&mut self, alarm: CorruptAlarm, is_raised: bool) -> Result<Response, StateError> {
        self.require(Feature::CorruptAlarm)?;
        if is_raised && self.catalog.corrupt_alarms().filter(|other| *other != alarm).count() >= ALARMS_MAX {
            return Err(StateError::TooManyAlarms);
        }
        let mut key = BytesMut::new();
        alarm.put(&mut key);
        self.set_entry(Table::CorruptAlarms, &key, is_raised.then(Bytes::new));
        Ok(Response::Nothing { revision: self.revision })
    }
}
