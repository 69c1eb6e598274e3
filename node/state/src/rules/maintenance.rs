//! Commands that change no key: compaction, revision bumps, alarms, settings, the probe write and the register epoch.

use bytes::{BufMut, Bytes, BytesMut};

use crate::model::cluster_version::Feature;
use crate::model::corruption::CorruptAlarm;
use crate::model::error::StateError;
use crate::model::layout::StoredField;
use crate::model::response::Response;
use crate::model::setting::{SETTINGS_MAX, SettingChange};
use crate::storage::catalog::Table;
use crate::storage::catalog::records::{CheckMark, EPOCH_INDEX_BYTES, EPOCH_KEY};
use crate::storage::state::{ALARMS_MAX, BUMPED_REVISION_MAX, FIRST_REVISION, State};
use crate::storage::store::Store;

impl<S: Store> State<S> {
    pub(crate) fn compact(&mut self, revision: i64) -> Result<Response, StateError> {
        if revision <= self.compact_revision {
            return Err(StateError::Compacted);
        }
        if revision > self.revision {
            return Err(StateError::FutureRevision);
        }
        self.compact_revision = revision;
        Ok(Response::Compact { revision: self.revision })
    }

    /// Raises the revision of a store that has never been written to. Repeating the command with the same revision
    /// succeeds and has no effect.
    pub(crate) fn bump(&mut self, revision: i64) -> Result<Response, StateError> {
        self.require(Feature::RevisionBumps)?;
        let is_done = self.revision == revision && self.compact_revision == revision && self.store.change_count() == 0;
        if !is_done && (self.revision != FIRST_REVISION || !(FIRST_REVISION..=BUMPED_REVISION_MAX).contains(&revision))
        {
            return Err(StateError::AlreadyWritten);
        }
        (self.revision, self.compact_revision) = (revision, revision);
        Ok(Response::Nothing { revision })
    }

    pub(crate) fn set_alarm(&mut self, member: u64, is_raised: bool) -> Result<Response, StateError> {
        self.require(Feature::RaisedAlarms)?;
        if !is_raised {
            self.alarms.remove(&member);
        } else if self.alarms.len() >= ALARMS_MAX && !self.alarms.contains(&member) {
            return Err(StateError::TooManyAlarms);
        } else {
            self.alarms.insert(member);
        }
        Ok(Response::Nothing { revision: self.revision })
    }

    pub(crate) fn configure(&mut self, changes: &[SettingChange]) -> Result<Response, StateError> {
        self.require(Feature::Settings)?;
        let is_new = |change: &&SettingChange| {
            change.value.is_some() && self.catalog.get(Table::Settings, &change.name).is_none()
        };
        let count = self.catalog.scan(Table::Settings, b"").count() + changes.iter().filter(is_new).count();
        if count > SETTINGS_MAX {
            return Err(StateError::SettingTooLong);
        }
        for SettingChange { name, value } in changes {
            // Copy the value, because a slice would keep the whole log entry in memory.
            self.set_entry(Table::Settings, name, value.as_ref().map(|value| Bytes::copy_from_slice(value)));
        }
        Ok(Response::Nothing { revision: self.revision })
    }

    pub(crate) fn mark_check(&mut self, round: u64) -> Result<Response, StateError> {
        self.require(Feature::ConsistencyCheck)?;
        let mark = CheckMark { index: self.applied_index, round };
        self.set_entry(Table::ConsistencyCheck, b"", Some(mark.to_entry()));
        Ok(Response::Nothing { revision: self.revision })
    }

    pub(crate) fn set_corrupt_alarm(&mut self, alarm: CorruptAlarm, is_raised: bool) -> Result<Response, StateError> {
        self.require(Feature::CorruptAlarm)?;
        if is_raised && self.catalog.corrupt_alarms().filter(|other| *other != alarm).count() >= ALARMS_MAX {
            return Err(StateError::TooManyAlarms);
        }
        self.set_entry(Table::CorruptAlarms, &alarm.to_bytes(), is_raised.then(Bytes::new));
        Ok(Response::Nothing { revision: self.revision })
    }

    /// Starts a register epoch, which lists the members that store the registers. It takes effect only if the current
    /// epoch has the number `follows`.
    pub(crate) fn begin_register_epoch(&mut self, follows: u64, epoch: &[u8]) -> Result<Response, StateError> {
        self.require(Feature::Registers)?;
        if self.catalog.register_epoch().map_or(0, |(index, _)| index) == follows {
            let mut value = BytesMut::with_capacity(EPOCH_INDEX_BYTES + epoch.len());
            value.put_u64_le(self.applied_index);
            value.put_slice(epoch);
            self.set_entry(Table::Registers, EPOCH_KEY, Some(Bytes::from(value)));
        }
        Ok(Response::Nothing { revision: self.revision })
    }
}
