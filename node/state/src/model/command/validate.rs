//! Validation that needs no state. The API layer validates a command before proposing it. The state machine validates
//! it again, because a log may contain commands from another version or a buggy peer.

use super::Command;
use crate::model::error::StateError;
use crate::model::kv::validate::Limits;
use crate::model::lease::TTL_MAX;
use crate::model::setting;

/// The maximum size of an encoded register epoch, enough for two configurations and a few quorums.
pub const REGISTER_EPOCH_BYTES_MAX: usize = 8 << 10;

impl Command {
    /// # Errors
    /// Returns a [`StateError`] with etcd's message if the command is invalid. An invalid command must not be proposed.
    pub fn validate(&self, limits: Limits) -> Result<(), StateError> {
        match self {
            Command::As { command, .. } => command.validate(limits),
            Command::Put(put) => put.validate(),
            Command::DeleteRange(delete) => delete.validate(),
            Command::Txn(txn) => txn.validate(limits),
            Command::KeepWrite(pending) => pending.validate(limits),
            Command::Configure(changes) | Command::SetQuotas(changes) => setting::validate(changes),
            Command::Transaction(command) => command.validate(limits),
            Command::RegisterEpoch { epoch, .. } => validate_register_epoch(epoch),
            Command::Guarded { guard, write } if write.is_guardable() => {
                guard.validate()?;
                write.validate(limits)
            }
            Command::Guarded { .. } => Err(StateError::NotGuardable),
            Command::LeaseGrant { id: 0, .. } => Err(StateError::LeaseNotFound),
            Command::LeaseGrant { ttl, .. } if *ttl > TTL_MAX => Err(StateError::LeaseTtlTooLarge),
            Command::Compact { .. }
            | Command::BumpRevision { .. }
            | Command::Restore(_)
            | Command::ClusterVersion(_)
            | Command::Alarm { .. }
            | Command::CorruptAlarm { .. }
            | Command::DecideWrite(_)
            | Command::ConsistencyCheck { .. }
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::LeaseExpire { .. }
            | Command::LeaseRemainders(_)
            | Command::Replica(_)
            | Command::Auth(_) => Ok(()),
        }
    }

    fn is_guardable(&self) -> bool {
        match self {
            Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) => true,
            Command::Compact { .. }
            | Command::BumpRevision { .. }
            | Command::Restore(_)
            | Command::ClusterVersion(_)
            | Command::Alarm { .. }
            | Command::CorruptAlarm { .. }
            | Command::KeepWrite(_)
            | Command::DecideWrite(_)
            | Command::Configure(_)
            | Command::SetQuotas(_)
            | Command::Transaction(_)
            | Command::RegisterEpoch { .. }
            | Command::ConsistencyCheck { .. }
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::LeaseExpire { .. }
            | Command::LeaseRemainders(_)
            | Command::Guarded { .. }
            | Command::Auth(_)
            | Command::Replica(_)
            | Command::As { .. } => false,
        }
    }
}

pub(crate) fn validate_register_epoch(epoch: &[u8]) -> Result<(), StateError> {
    if epoch.len() <= REGISTER_EPOCH_BYTES_MAX { Ok(()) } else { Err(StateError::SettingTooLong) }
}
