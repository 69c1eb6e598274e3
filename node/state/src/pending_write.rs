//! Writes that are executed only once enough members hold them, or never.
//!
//! Such a write takes two entries of the log. The first one keeps the request as it came, without looking at it: there is no
//! revision, no lock and nothing to read. The second one decides: the request is executed there, on the state of that moment, or is
//! dropped. So the value is seen nowhere before that entry is committed, and after a drop it never was.
//!
//! What is kept is in the catalog, by the index of its first entry: whoever leads finds it there and decides. The machine knows
//! neither who must hold it nor for how long that is waited for; both are the leader's business.

use bytes::{Bytes, BytesMut};

use crate::auth::Caller;
use crate::catalog::{Catalog, Table};
use crate::cluster_version::Feature;
use crate::codec::{AS_CALLER, DecodeError, get_bytes, get_flags, get_u64, put_bytes, put_flags, put_u64};
use crate::command::Command;
use crate::error::StateError;
use crate::guard::RequestId;
use crate::machine::{self, State};
use crate::response::{DecidedWrite, Event, Response};
use crate::store::Store;
use crate::validate::Limits;

/// Most writes that wait at one time, and most bytes of them: every checkpoint holds them all.
pub const PENDING_WRITES_MAX: u64 = 4_096;
pub const PENDING_BYTES_MAX: u64 = 32 << 20;
/// Longest text about who must hold a write, and longest report about who does.
pub const PENDING_TEXT_BYTES_MAX: usize = 16_384;

/// Most bytes that a pending write takes in the catalog besides its own, the total included.
const PENDING_OVERHEAD_BYTES: u64 = 512;
/// Of the entry that counts all others: theirs are eight bytes long.
const TOTAL_KEY: &[u8] = b"";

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

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct PendingTotal {
    writes: u64,
    bytes: u64,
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

impl Catalog {
    /// The writes that wait and were brought by this entry or a later one, in that order.
    pub fn pending_writes(&self, from: u64) -> impl Iterator<Item = (u64, PendingWrite)> {
        let entries = self.scan(Table::PendingWrites, &from.to_be_bytes());
        entries.filter_map(|(key, value)| Some((u64::from_be_bytes(key.try_into().ok()?), read(value)?)))
    }

    pub fn is_pending(&self, index: u64) -> bool {
        self.get(Table::PendingWrites, &index.to_be_bytes()).is_some()
    }

    fn pending_total(&self) -> PendingTotal {
        let mut total = self.get(Table::PendingWrites, TOTAL_KEY).cloned().unwrap_or_default();
        let number = |input: &mut Bytes| get_u64(input, "total").unwrap_or_default();
        PendingTotal { writes: number(&mut total), bytes: number(&mut total) }
    }
}

fn request_id_of(write: &Command) -> Option<RequestId> {
    if let Command::Guarded { guard, .. } = write.without_caller() { guard.request } else { None }
}

fn read(value: &Bytes) -> Option<PendingWrite> {
    PendingWrite::get(&mut value.clone()).ok()
}

impl<S: Store> State<S> {
    fn set_pending_total(&mut self, total: PendingTotal) {
        let mut bytes = BytesMut::new();
        put_u64(&mut bytes, total.writes);
        put_u64(&mut bytes, total.bytes);
        self.set_entry(Table::PendingWrites, TOTAL_KEY, (total.writes > 0).then(|| bytes.freeze()));
    }

    /// Keeps a write as it came.
    pub(crate) fn keep_write(&mut self, pending: &PendingWrite) -> Result<Response, StateError> {
        self.require(Feature::SynchronousReplication)?;
        let mut value = BytesMut::new();
        pending.put(&mut value);
        let PendingTotal { writes, bytes } = self.catalog.pending_total();
        let total = PendingTotal { writes: writes + 1, bytes: bytes + value.len() as u64 };
        if total.writes > PENDING_WRITES_MAX || total.bytes > PENDING_BYTES_MAX {
            return Err(StateError::TooManyPendingWrites);
        }
        self.set_entry(Table::PendingWrites, &self.applied_index.to_be_bytes(), Some(value.freeze()));
        self.set_pending_total(total);
        Ok(Response::Nothing { revision: self.revision })
    }

    /// Takes out a write that is decided on.
    fn take_pending(&mut self, index: u64) -> Option<PendingWrite> {
        let key = index.to_be_bytes();
        let value = self.catalog.get(Table::PendingWrites, &key)?.clone();
        let PendingTotal { writes, bytes } = self.catalog.pending_total();
        self.set_entry(Table::PendingWrites, &key, None);
        self.set_pending_total(PendingTotal { writes: writes - 1, bytes: bytes - value.len() as u64 });
        read(&value)
    }

    /// Dropping one attempt of a request does not roll back its other attempts.
    fn outcome_of_dropped(&self, write: &Command) -> Result<Response, StateError> {
        let request = request_id_of(write).filter(|_| self.require(Feature::CombinedGuarantees).is_ok());
        let Some(request) = request else { return Err(StateError::RolledBack) };
        if let Command::Guarded { write, .. } = write.without_caller()
            && let Some(first) = self.session(request.session)?.find(request.number, write.content_hash())?
        {
            return first;
        }
        let is_pending = self.catalog.pending_writes(0).any(|(_, other)| request_id_of(&other.write) == Some(request));
        Err(if is_pending { StateError::AttemptPending } else { StateError::RolledBack })
    }

    /// The first decision on a write counts.
    pub(crate) fn decide_write(&mut self, decision: &WriteDecision) -> (Result<Response, StateError>, Vec<Event>) {
        let Some(pending) = self.take_pending(decision.index) else {
            return (Err(StateError::NoPendingWrite), Vec::new());
        };
        // The permission may have been revoked while the write waited.
        let (outcome, events) = if let Err(denied) = self.authorize(&Caller::Anonymous, &pending.write) {
            (Err(denied.into()), Vec::new())
        } else if decision.is_executed {
            machine::execute(self, &pending.write)
        } else {
            (self.outcome_of_dropped(&pending.write), Vec::new())
        };
        let outcome = outcome.and_then(|response| self.disclose(&pending.write, response));
        let decided = DecidedWrite { revision: self.revision, outcome, report: decision.report.clone() };
        (Ok(Response::Decided(Box::new(decided))), events)
    }
}
