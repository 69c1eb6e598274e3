//! The encoding of a command in the log: one byte for the format version, one byte for the kind of command, and then
//! the fields in order.
//!
//! Decoding bounds the nesting and rejects unknown tags and trailing bytes.

use bytes::{BufMut, Bytes, BytesMut};

use super::replica::ReplicaCommand;
use super::{AS_CALLER, Command, REPLICA_KIND};
use crate::model::codec::{DecodeError, FORMAT_VERSION, Result, get_u8};
use crate::model::hash;
use crate::model::layout::{StoredField, bounded, layout};

layout!(enum Command {
    1 => Put(put),
    2 => DeleteRange(delete),
    3 => Txn(txn),
    4 => Compact { revision },
    5 => ClusterVersion(version),
    6 => Alarm { member, is_raised },
    7 => LeaseGrant { id, ttl },
    8 => LeaseRevoke { id },
    9 => LeaseExpire { id, granted_at, term },
    10 => Configure(settings as bounded),
    11 => Guarded { guard, write as guarded_write },
    12 => LeaseRemainders(remainders),
    15 => KeepWrite(pending),
    16 => DecideWrite(decision),
    19 => Transaction(command),
    25 => ConsistencyCheck { round },
    27 => RegisterEpoch { follows, epoch },
    28 => BumpRevision { revision },
    40 => Restore(command),
    41 => Auth(command),
    AS_CALLER => As { caller, command as with_caller },
    60 => CorruptAlarm { alarm, is_raised },
    REPLICA_KIND => Replica(command),
    62 => SetQuotas(settings as bounded),
});

impl Command {
    /// Appends the bytes of the command to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_u8(FORMAT_VERSION);
        self.put(out);
    }

    /// # Errors
    /// Returns a [`DecodeError`] if `bytes` are not exactly what [`Command::encode`] wrote.
    pub fn decode(mut bytes: Bytes) -> Result<Command> {
        let input = &mut bytes;
        let version = get_u8(input, "version")?;
        if version != FORMAT_VERSION {
            return Err(DecodeError::Version { got: version });
        }
        let command = Command::get(input)?;
        if input.is_empty() { Ok(command) } else { Err(DecodeError::Trailing { left: input.len() }) }
    }

    /// Whether `encoded` is a replica command. Only its first bytes are read.
    pub fn is_encoded_replica_command(encoded: &[u8]) -> bool {
        encoded.starts_with(&[FORMAT_VERSION, REPLICA_KIND])
    }

    /// A hash of the encoded command, used to recognize retries.
    pub(crate) fn content_hash(&self) -> u64 {
        let mut bytes = BytesMut::with_capacity(512);
        self.encode(&mut bytes);
        hash::of_entry(b"", &bytes)
    }
}

impl StoredField for Box<ReplicaCommand> {
    fn put(&self, out: &mut BytesMut) {
        ReplicaCommand::put(self, out);
    }
    fn get_field(input: &mut Bytes, _: &'static str) -> Result<Self> {
        ReplicaCommand::get(input).map(Box::new)
    }
}

/// Decodes a command inside another command, if `is_allowed` accepts its kind.
fn get_nested(input: &mut Bytes, field: &'static str, is_allowed: fn(u8) -> bool) -> Result<Box<Command>> {
    match input.first() {
        Some(&got) if !is_allowed(got) => Err(DecodeError::Tag { field, got }),
        _ => Command::get(input).map(Box::new),
    }
}

/// Only a put, a delete or a transaction may have a guard.
mod guarded_write {
    use super::{Bytes, BytesMut, Command, Result, StoredField, get_nested};

    pub(super) fn put(write: &Command, out: &mut BytesMut) {
        write.put(out);
    }

    pub(super) fn get(input: &mut Bytes, field: &'static str) -> Result<Box<Command>> {
        get_nested(input, field, |kind| matches!(kind, 1..=3))
    }
}

/// A command with a caller cannot be of a kind that can itself contain a command with a caller. This bounds the
/// recursion.
mod with_caller {
    pub(super) use super::guarded_write::put;
    use super::{AS_CALLER, Bytes, Command, REPLICA_KIND, Result, get_nested};

    pub(super) fn get(input: &mut Bytes, _: &'static str) -> Result<Box<Command>> {
        get_nested(input, "command with a caller", |kind| !matches!(kind, AS_CALLER | REPLICA_KIND | 15))
    }
}
