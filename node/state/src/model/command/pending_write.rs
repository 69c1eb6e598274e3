//! Writes that take effect only after enough members have stored them.
//!
//! A pending write uses two log entries. The first stores the request without evaluating it, so it creates no revision,
//! takes no lock and is invisible to reads. The second either executes the request against the state at that point or
//! discards it. The value is therefore never visible before the second entry is committed, or at all if the write is
//! discarded.
//!
//! Pending writes are stored in the catalog under the index of their first log entry, so any leader can find them and
//! decide whether to execute them. The leader, not the state machine, interprets the replication requirement and the
//! timeout.

use bytes::{Bytes, BytesMut};

use super::AS_CALLER;
use super::Command;
use crate::model::codec::{DecodeError, get_bytes, put_bytes};
use crate::model::error::StateError;
use crate::model::kv::validate::Limits;
use crate::model::layout::{StoredField, layout};

/// The limits on the number and total size of pending writes. They are needed because every checkpoint contains all
/// pending writes.
pub const PENDING_WRITES_MAX: u64 = 4_096;
pub const PENDING_BYTES_MAX: u64 = 32 << 20;
/// Maximum length of an encoded replication requirement or replication report.
pub const PENDING_TEXT_BYTES_MAX: usize = 16_384;

/// Upper bound on the catalog overhead of a pending write, including the entry that holds the totals.
const PENDING_OVERHEAD_BYTES: u64 = 512;

/// A write that is stored until a later log entry executes or discards it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingWrite {
    /// The member that waits for the outcome. `token` is that member's number for the request.
    pub origin: u64,
    pub token: u64,
    /// The write is valid only in this incarnation of the cluster, so it is not executed after a restore.
    pub incarnation: u64,
    /// The replication requirement, in the same encoding as in messages between members.
    pub demand: Bytes,
    pub timeout_us: u64,
    pub write: Box<Command>,
}

/// The decision to execute or discard a pending write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteDecision {
    /// Index of the entry that stored the write.
    pub index: u64,
    /// If false, the write is discarded.
    pub is_executed: bool,
    /// The members that had stored the write at the time of the decision, in the same encoding as in messages between
    /// members.
    pub report: Bytes,
}

impl PendingWrite {
    pub(crate) fn validate(&self, limits: Limits) -> Result<(), StateError> {
        let is_write = match self.write.without_caller() {
            Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::Guarded { .. } => true,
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
            | Command::Auth(_)
            | Command::Replica(_)
            | Command::As { .. } => false,
        };
        if !is_write || self.demand.len() > PENDING_TEXT_BYTES_MAX {
            return Err(StateError::NoPendingWrite);
        }
        self.write.validate(limits)
    }

    /// The size of the stored request. The keys and values that the write will add are counted only when the write is
    /// executed.
    pub(crate) fn growth(&self) -> u64 {
        self.to_bytes().len() as u64 + PENDING_OVERHEAD_BYTES
    }
}

layout!(struct PendingWrite { origin, token, incarnation, timeout_us, demand, write as embedded });
layout!(struct WriteDecision { index, is_executed, report });

/// The write is a byte string that contains a complete command, including the format version.
mod embedded {
    use super::{AS_CALLER, Bytes, BytesMut, Command, DecodeError, get_bytes, put_bytes};

    pub(super) fn put(write: &Command, out: &mut BytesMut) {
        let mut bytes = BytesMut::new();
        write.encode(&mut bytes);
        put_bytes(out, &bytes);
    }

    pub(super) fn get(input: &mut Bytes, field: &'static str) -> Result<Box<Command>, DecodeError> {
        let write = get_bytes(input, field)?;
        // Check the kind before decoding, to prevent unbounded recursion.
        match write.get(1).copied() {
            Some(1..=3 | 11 | AS_CALLER) => Command::decode(write).map(Box::new),
            got => Err(DecodeError::Tag { field: "kind of a pending write", got: got.unwrap_or(0) }),
        }
    }
}
