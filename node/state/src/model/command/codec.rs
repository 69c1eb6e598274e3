//! The encoding of a command in the log: one byte for the format version, one byte for the kind of command, and then the fields in
//! order.
//!
//! Decoding bounds the nesting and rejects unknown tags and trailing bytes.

use bytes::{BufMut, Bytes, BytesMut};

use super::pending_write::{PendingWrite, WriteDecision};
use super::replica::ReplicaCommand;
use super::{AS_CALLER, Command, REPLICA_KIND};
use crate::model::cluster_version::ClusterVersion;
use crate::model::codec::{
    DecodeError, FORMAT_VERSION, Result, TXN_DEPTH_MAX, get_bytes, get_flags, get_i64, get_u8, get_u16, get_u64,
    put_bytes, put_flags, put_i64, put_u64,
};
use crate::model::corruption::CorruptAlarm;
use crate::model::guard::{get_guard, put_guard};
use crate::model::kv::codec::{get_delete, get_put, get_txn, put_delete, put_put, put_txn};
use crate::model::layout::StoredField;
use crate::model::lease_remainder::LeaseRemainders;
use crate::model::restore::RestoreCommand;
use crate::model::transaction::codec::{get_command, put_command};
use crate::model::{hash, setting};

impl Command {
    /// Appends the bytes of the command to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_u8(FORMAT_VERSION);
        self.encode_body(out);
    }

    #[allow(clippy::too_many_lines, reason = "one match, each arm of which is short")]
    pub(super) fn encode_body(&self, out: &mut BytesMut) {
        match self {
            Command::Put(put) => {
                out.put_u8(1);
                put_put(out, put);
            }
            Command::DeleteRange(delete) => {
                out.put_u8(2);
                put_delete(out, delete);
            }
            Command::Txn(txn) => {
                out.put_u8(3);
                put_txn(out, txn);
            }
            Command::Compact { revision } => {
                out.put_u8(4);
                put_i64(out, *revision);
            }
            Command::ClusterVersion(ClusterVersion { major, minor }) => {
                out.put_u8(5);
                put_u64(out, u64::from(*major));
                put_u64(out, u64::from(*minor));
            }
            Command::Alarm { member, is_raised } => {
                out.put_u8(6);
                put_u64(out, *member);
                put_flags(out, [*is_raised]);
            }
            Command::CorruptAlarm { alarm, is_raised } => {
                out.put_u8(60);
                alarm.put(out);
                put_flags(out, [*is_raised]);
            }
            Command::LeaseGrant { id, ttl } => {
                out.put_u8(7);
                put_i64(out, *id);
                put_i64(out, *ttl);
            }
            Command::LeaseRevoke { id } => {
                out.put_u8(8);
                put_i64(out, *id);
            }
            Command::LeaseExpire { id, granted_at, term } => {
                out.put_u8(9);
                put_i64(out, *id);
                put_u64(out, *granted_at);
                put_u64(out, *term);
            }
            Command::LeaseRemainders(noted) => {
                out.put_u8(12);
                noted.put(out);
            }
            Command::Audit { round } => {
                out.put_u8(25);
                put_u64(out, *round);
            }
            Command::SetQuotas(changes) => {
                out.put_u8(62);
                setting::put_changes(out, changes);
            }
            Command::Configure(changes) => {
                out.put_u8(10);
                setting::put_changes(out, changes);
            }
            Command::Transaction(command) => {
                out.put_u8(19);
                put_command(out, command);
            }
            Command::RegisterEpoch { follows, epoch } => {
                out.put_u8(27);
                put_u64(out, *follows);
                put_bytes(out, epoch);
            }
            Command::Restore(command) => {
                out.put_u8(40);
                command.put(out);
            }
            Command::BumpRevision { revision } => {
                out.put_u8(28);
                put_i64(out, *revision);
            }
            Command::Guarded { guard, write } => {
                out.put_u8(11);
                put_guard(out, guard);
                write.encode_body(out);
            }
            Command::KeepWrite(pending) => {
                out.put_u8(15);
                pending.put(out);
            }
            Command::DecideWrite(decision) => {
                out.put_u8(16);
                decision.put(out);
            }
            Command::Auth(command) => {
                out.put_u8(41);
                command.put(out);
            }
            Command::Replica(command) => {
                out.put_u8(REPLICA_KIND);
                command.put(out);
            }
            Command::As { caller, command } => {
                out.put_u8(AS_CALLER);
                caller.put(out);
                command.encode_body(out);
            }
        }
    }

    /// # Errors
    /// Returns a [`DecodeError`] if `bytes` are not exactly what [`Command::encode`] wrote.
    pub fn decode(mut bytes: Bytes) -> Result<Command> {
        let input = &mut bytes;
        let version = get_u8(input, "version")?;
        if version != FORMAT_VERSION {
            return Err(DecodeError::Version { got: version });
        }
        let command = Command::decode_body(input)?;
        if input.is_empty() { Ok(command) } else { Err(DecodeError::Trailing { left: input.len() }) }
    }

    pub(super) fn decode_body(input: &mut Bytes) -> Result<Command> {
        Ok(match get_u8(input, "command")? {
            kind @ 1..=3 => get_write(input, kind)?,
            4 => Command::Compact { revision: get_i64(input, "compact revision")? },
            5 => Command::ClusterVersion(ClusterVersion::new(get_u16(input, "major")?, get_u16(input, "minor")?)),
            6 => {
                let member = get_u64(input, "alarm member")?;
                let [is_raised] = get_flags(input, "alarm flags")?;
                Command::Alarm { member, is_raised }
            }
            60 => {
                let alarm = CorruptAlarm::get(input)?;
                let [is_raised] = get_flags(input, "alarm flags")?;
                Command::CorruptAlarm { alarm, is_raised }
            }
            7 => Command::LeaseGrant { id: get_i64(input, "lease")?, ttl: get_i64(input, "ttl")? },
            8 => Command::LeaseRevoke { id: get_i64(input, "lease")? },
            9 => Command::LeaseExpire {
                id: get_i64(input, "lease")?,
                granted_at: get_u64(input, "index of the grant")?,
                term: get_u64(input, "term")?,
            },
            62 => Command::SetQuotas(setting::get_changes(input)?),
            10 => Command::Configure(setting::get_changes(input)?),
            19 => Command::Transaction(get_command(input)?),
            27 => {
                Command::RegisterEpoch { follows: get_u64(input, "epoch before")?, epoch: get_bytes(input, "epoch")? }
            }
            40 => Command::Restore(RestoreCommand::get(input)?),
            28 => Command::BumpRevision { revision: get_i64(input, "revision to continue from")? },
            11 => {
                let guard = get_guard(input)?;
                let kind = get_u8(input, "guarded command")?;
                Command::Guarded { guard, write: Box::new(get_write(input, kind)?) }
            }
            12 => Command::LeaseRemainders(LeaseRemainders::get(input)?),
            15 => Command::KeepWrite(PendingWrite::get(input)?),
            16 => Command::DecideWrite(WriteDecision::get(input)?),
            25 => Command::Audit { round: get_u64(input, "audit round")? },
            41 => Command::Auth(StoredField::get(input)?),
            REPLICA_KIND => ReplicaCommand::get(input)?.into(),
            AS_CALLER => {
                let caller = StoredField::get(input)?;
                // Reject the kinds of commands that can themselves contain a command with a caller. This bounds the recursion.
                if let Some(&got @ (AS_CALLER | REPLICA_KIND | 15)) = input.first() {
                    return Err(DecodeError::Tag { field: "command with a caller", got });
                }
                Command::decode_body(input)?.on_behalf_of(caller)
            }
            got => return Err(DecodeError::Tag { field: "command", got }),
        })
    }
}

/// Decodes a put, a delete or a transaction. Only these commands may have a guard.
fn get_write(input: &mut Bytes, kind: u8) -> Result<Command> {
    match kind {
        1 => Ok(Command::Put(get_put(input)?)),
        2 => Ok(Command::DeleteRange(get_delete(input)?)),
        3 => Ok(Command::Txn(get_txn(input, TXN_DEPTH_MAX)?)),
        got => Err(DecodeError::Tag { field: "write", got }),
    }
}

impl Command {
    /// A hash of the encoded command, used to recognize retries.
    pub(crate) fn content_hash(&self) -> u64 {
        let mut bytes = BytesMut::with_capacity(512);
        self.encode(&mut bytes);
        hash::of_entry(b"", &bytes)
    }
}
