//! Writes that are executed only once enough members hold them, or never.
//!
//! Such a write takes two entries of the log. The first one keeps the request as it came, without looking at it: there is no
//! revision, no lock and nothing to read. The second one decides: the request is executed there, on the state of that moment, or is
//! dropped. So the value is seen nowhere before that entry is committed, and after a drop it never was.
//!
//! What is kept is in the catalog, by the index of its first entry: whoever leads finds it there and decides. The machine knows
//! neither who must hold it nor for how long that is waited for; both are the leader's business.

use bytes::{Bytes, BytesMut};

use super::AS_CALLER;
use super::Command;
use crate::model::codec::{DecodeError, get_bytes, get_flags, get_u64, put_bytes, put_flags, put_u64};
use crate::model::error::StateError;
use crate::model::kv::validate::Limits;

/// Most writes that wait at one time, and most bytes of them: every checkpoint holds them all.
pub const PENDING_WRITES_MAX: u64 = 4_096;
pub const PENDING_BYTES_MAX: u64 = 32 << 20;
/// Longest text about who must hold a write, and longest report about who does.
pub const PENDING_TEXT_BYTES_MAX: usize = 16_384;

/// Most bytes that a pending write takes in the catalog besides its own, the total included.
const PENDING_OVERHEAD_BYTES: u64 = 512;

/// A write that waits for the entry that decides on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingWrite {
    /// Who hears what became of it: a member, and its number for the request.
    pub origin: u64,
    pub token: u64,
    /// It counts in this incarnation of the cluster only: whoever restores a backup decides anew what to write.
    pub incarnation: u64,
    /// Who must hold it, as members say it to each other.
    pub demand: Bytes,
    pub timeout_us: u64,
    pub write: Box<Command>,
}

/// What becomes of a pending write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteDecision {
    /// Of the entry that brought it.
    pub index: u64,
    /// Otherwise it is dropped.
    pub is_executed: bool,
    /// Who held it then, as members say it to each other.
    pub report: Bytes,
}

impl PendingWrite {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        let PendingWrite { origin, token, incarnation, demand, timeout_us, write } = self;
        [origin, token, incarnation, timeout_us].into_iter().for_each(|number| put_u64(out, *number));
        put_bytes(out, demand);
        let mut bytes = BytesMut::new();
        write.encode(&mut bytes);
        put_bytes(out, &bytes);
    }

    pub(crate) fn get(input: &mut Bytes) -> Result<PendingWrite, DecodeError> {
        let mut number = |field| get_u64(input, field);
        let (origin, token) = (number("origin of a pending write")?, number("token of a pending write")?);
        let (incarnation, timeout_us) =
            (number("incarnation of a pending write")?, number("timeout of a pending write")?);
        let demand = get_bytes(input, "demand of a pending write")?;
        let write = get_bytes(input, "pending write")?;
        // Looked at before it is decoded, so that nothing is nested in itself.
        match write.get(1).copied() {
            Some(1..=3 | 11 | AS_CALLER) => {}
            got => return Err(DecodeError::Tag { field: "kind of a pending write", got: got.unwrap_or(0) }),
        }
        let write = Box::new(Command::decode(write)?);
        Ok(PendingWrite { origin, token, incarnation, demand, timeout_us, write })
    }

    pub(crate) fn validate(&self, limits: Limits) -> Result<(), StateError> {
        let is_write = matches!(
            self.write.without_caller(),
            Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::Guarded { .. }
        );
        if !is_write || self.demand.len() > PENDING_TEXT_BYTES_MAX {
            return Err(StateError::NoPendingWrite);
        }
        self.write.validate(limits)
    }

    /// Of the request as it is kept. What it adds when it is executed counts then.
    pub(crate) fn growth(&self) -> u64 {
        let mut bytes = BytesMut::new();
        self.put(&mut bytes);
        bytes.len() as u64 + PENDING_OVERHEAD_BYTES
    }
}

impl WriteDecision {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        let WriteDecision { index, is_executed, report } = self;
        put_u64(out, *index);
        put_flags(out, [*is_executed]);
        put_bytes(out, report);
    }

    pub(crate) fn get(input: &mut Bytes) -> Result<WriteDecision, DecodeError> {
        let index = get_u64(input, "index of a pending write")?;
        let [is_executed] = get_flags(input, "decision flags")?;
        Ok(WriteDecision { index, is_executed, report: get_bytes(input, "report of a pending write")? })
    }
}
