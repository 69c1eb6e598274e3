//! Cluster settings: named strings that change on every member at the same log index, without a restart.
//!
//! The state machine stores settings without interpreting them. The API must validate a setting before proposing it.
//! Readers must treat a value that they cannot parse as unset, because it may come from a later release.

use bytes::{Bytes, BytesMut};

use super::codec::{DecodeError, get_bytes, get_flags, put_bytes, put_flags};
use super::error::StateError;
use super::layout::StoredField;

/// Maximum number of settings, both in total and per command.
pub const SETTINGS_MAX: usize = 1_024;
/// The maximum length of a setting's name, and of its value.
pub const SETTING_BYTES_MAX: usize = 4_096;

/// A setting's new value. `None` resets it to its default.
#[derive(Clone, PartialEq, Eq)]
pub struct SettingChange {
    pub name: Bytes,
    pub value: Option<Bytes>,
}

/// Omits the value, which may be a secret.
impl std::fmt::Debug for SettingChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SettingChange").field("name", &self.name).finish_non_exhaustive()
    }
}

impl SettingChange {
    pub fn new(name: &str, value: Option<&str>) -> SettingChange {
        SettingChange {
            name: Bytes::copy_from_slice(name.as_bytes()),
            value: value.map(|value| Bytes::copy_from_slice(value.as_bytes())),
        }
    }
}

pub(crate) fn validate(changes: &[SettingChange]) -> Result<(), StateError> {
    let is_short = |change: &SettingChange| {
        let value_bytes = change.value.as_ref().map_or(0, Bytes::len);
        !change.name.is_empty() && change.name.len().max(value_bytes) <= SETTING_BYTES_MAX
    };
    let is_valid = changes.len() <= SETTINGS_MAX && changes.iter().all(is_short);
    if is_valid { Ok(()) } else { Err(StateError::SettingTooLong) }
}

/// Unlike an `Option`, a missing value is followed by an empty string.
impl StoredField for SettingChange {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(out, &self.name);
        put_flags(out, [self.value.is_some()]);
        put_bytes(out, self.value.as_deref().unwrap_or_default());
    }
    fn get_field(input: &mut Bytes, _: &'static str) -> Result<SettingChange, DecodeError> {
        let name = get_bytes(input, "setting")?;
        let [is_set] = get_flags(input, "setting flags")?;
        let value = get_bytes(input, "value of a setting")?;
        Ok(SettingChange { name, value: is_set.then_some(value) })
    }
}
