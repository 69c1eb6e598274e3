//! What clients ask of the store, as own types: the wire's protobuf ends at the API layer.

use bytes::Bytes;

use crate::auth::{AuthCommand, Caller};
use crate::cluster_version::ClusterVersion;
use crate::guard::Guard;
use crate::lease::LEASE_BYTES;
use crate::lease_remainder::LeaseRemainders;
use crate::pending_write::{PendingWrite, WriteDecision};
use crate::sessions::REQUEST_BYTES;
use crate::setting::SettingChange;
use crate::transaction::TransactionCommand;
use crate::version::VERSION_OVERHEAD_BYTES;

/// `range_end` of "every key at or above `key`".
pub const FROM_KEY: &[u8] = b"\0";

/// A request that changes the store and therefore goes through the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
    /// Forgets what only revisions below `revision` can see.
    Compact {
        revision: i64,
    },
    /// A store that nobody ever wrote to goes on from `revision`, as if all before had been made and compacted. Clients that remember a
    /// revision of another cluster are told that it is gone, instead of waiting for it.
    BumpRevision {
        revision: i64,
    },
    /// A step of a restore.
    Restore(crate::RestoreCommand),
    /// Every member understands this version. A lower one than agreed on before changes nothing.
    ClusterVersion(ClusterVersion),
    /// Raises or lowers, by a person's word, the alarm that `member` is out of space. While one is up nothing may grow.
    Alarm {
        member: u64,
        is_raised: bool,
    },
    /// Raises or clears a CORRUPT alarm.
    CorruptAlarm {
        alarm: crate::CorruptAlarm,
        is_raised: bool,
    },
    /// Keeps a write until it is decided on.
    KeepWrite(PendingWrite),
    /// Executes or drops it.
    DecideWrite(WriteDecision),
    /// Changes settings of the cluster, all at once.
    Configure(Vec<SettingChange>),
    /// A step of a transaction across clusters.
    Transaction(TransactionCommand),
    /// Begins an epoch of the registers, if the newest one is the one it follows. Its number will be the index of this entry.
    RegisterEpoch {
        follows: u64,
        epoch: Bytes,
    },
    /// The auditor's mark, to be read back through other members.
    Audit {
        round: u64,
    },
    /// Begins a lease. The id is not 0, and `ttl` is in seconds.
    LeaseGrant {
        id: i64,
        ttl: i64,
    },
    /// Ends a lease by its owner's word and deletes its keys.
    LeaseRevoke {
        id: i64,
    },
    /// Ends a lease that nobody renewed in time, by the clock of the leader of `term`. In any other term it is refused: the
    /// lease may have been renewed there. `granted_at` tells which lease is meant, as ids are used again.
    LeaseExpire {
        id: i64,
        granted_at: u64,
        term: u64,
    },
    /// Notes what is left of leases, or that they were renewed.
    LeaseRemainders(LeaseRemainders),
    /// A put, a deletion or a transaction that is executed only if its guard holds.
    Guarded {
        guard: Guard,
        write: Box<Command>,
    },
    /// Changes users or roles.
    Auth(AuthCommand),
    /// A command with its caller. Without this wrapper the caller is anonymous.
    As {
        caller: Caller,
        command: Box<Command>,
    },
}

impl Command {
    /// Whether carrying it out can make the state larger. What frees room must stay possible on a full volume.
    pub fn grows(&self) -> bool {
        match self {
            Command::DeleteRange(_)
            | Command::Compact { .. }
            | Command::BumpRevision { .. }
            | Command::ClusterVersion(_)
            | Command::Alarm { .. }
            | Command::CorruptAlarm { .. }
            | Command::Configure(_)
            | Command::RegisterEpoch { .. }
            | Command::DecideWrite(_)
            | Command::Audit { .. }
            | Command::LeaseRevoke { .. }
            | Command::LeaseExpire { .. }
            | Command::LeaseRemainders(_)
            | Command::Auth(_) => false,
            Command::As { command, .. } => command.grows(),
            Command::KeepWrite(pending) => pending.write.grows(),
            Command::Restore(command) => command.growth() > 0,
            Command::Txn(txn) => txn.puts(),
            Command::Transaction(command) => command.grows(),
            Command::Guarded { write, .. } => write.grows(),
            Command::Put(_) | Command::LeaseGrant { .. } => true,
        }
    }
}

impl Command {
    /// Most bytes by which its puts make the state larger. `value_bytes` tells how long the value of a key is, for puts that keep
    /// it. Deletions are not among them: they must stay possible.
    pub fn growth(&self, value_bytes: &dyn Fn(&[u8]) -> u64) -> u64 {
        match self {
            Command::DeleteRange(_)
            | Command::Compact { .. }
            | Command::BumpRevision { .. }
            | Command::ClusterVersion(_)
            | Command::Alarm { .. }
            | Command::CorruptAlarm { .. }
            | Command::Configure(_)
            | Command::RegisterEpoch { .. }
            | Command::DecideWrite(_)
            | Command::Audit { .. }
            | Command::LeaseRevoke { .. }
            | Command::LeaseExpire { .. }
            | Command::LeaseRemainders(_)
            | Command::Auth(_) => 0,
            Command::As { command, .. } => command.growth(value_bytes),
            Command::KeepWrite(pending) => pending.growth(),
            Command::Restore(command) => command.growth(),
            Command::LeaseGrant { .. } => LEASE_BYTES,
            Command::Txn(txn) => txn.growth(value_bytes),
            Command::Transaction(command) => command.growth(value_bytes),
            Command::Put(put) => put.growth(value_bytes),
            Command::Guarded { guard, write } if guard.request.is_some() && write.grows() => {
                write.growth(value_bytes) + REQUEST_BYTES
            }
            Command::Guarded { write, .. } => write.growth(value_bytes),
        }
    }
}

/// Most compares and operations of a transaction that is brief.
const BRIEF_MAX: usize = 16;
/// Longest value that is copied in no time.
const BRIEF_BYTES_MAX: usize = 64 << 10;

impl Command {
    /// Whether it takes microseconds: it names the few keys that it touches. What is not brief is right anywhere, only dearer.
    pub(crate) fn is_brief(&self) -> bool {
        match self {
            Command::As { command, .. } => command.is_brief(),
            Command::Put(put) => put.is_brief(),
            Command::LeaseGrant { .. } => true,
            Command::DeleteRange(delete) => delete.range.is_one(),
            Command::Txn(txn) => txn.is_brief(),
            // A fence looks at all who stand in line for its lock.
            Command::Guarded { guard, write } => guard.fence.is_none() && write.is_brief(),
            _ => false,
        }
    }
}

impl Put {
    fn is_brief(&self) -> bool {
        self.value.len() <= BRIEF_BYTES_MAX
    }

    fn growth(&self, value_bytes: &dyn Fn(&[u8]) -> u64) -> u64 {
        let value = if self.ignore_value { value_bytes(&self.key) } else { self.value.len() as u64 };
        self.key.len() as u64 + value + VERSION_OVERHEAD_BYTES
    }
}

impl Txn {
    /// Of the branch that grows the state more.
    pub(crate) fn growth(&self, value_bytes: &dyn Fn(&[u8]) -> u64) -> u64 {
        let of = |ops: &[TxnOp]| -> u64 {
            let each = ops.iter().map(|op| match op {
                TxnOp::Put(put) => put.growth(value_bytes),
                TxnOp::Txn(txn) => txn.growth(value_bytes),
                TxnOp::Range(_) | TxnOp::DeleteRange(_) => 0,
            });
            each.sum()
        };
        of(&self.success).max(of(&self.failure))
    }

    fn is_brief(&self) -> bool {
        let is_brief = |op: &TxnOp| match op {
            TxnOp::Put(put) => put.is_brief(),
            TxnOp::Range(Range { range, .. }) | TxnOp::DeleteRange(DeleteRange { range, .. }) => range.is_one(),
            TxnOp::Txn(_) => false,
        };
        self.compares.len() + self.success.len() + self.failure.len() <= BRIEF_MAX
            && self.compares.iter().all(|compare| compare.range.is_one())
            && self.success.iter().chain(&self.failure).all(is_brief)
    }

    fn puts(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match op {
            TxnOp::Put(_) => true,
            TxnOp::Txn(txn) => txn.puts(),
            TxnOp::Range(_) | TxnOp::DeleteRange(_) => false,
        })
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Put {
    pub key: Bytes,
    pub value: Bytes,
    /// 0 is no lease.
    pub lease: i64,
    /// Answer with the version that is replaced.
    pub prev_kv: bool,
    /// Keep the value of the existing key, which must exist.
    pub ignore_value: bool,
    /// Keep the lease of the existing key, which must exist.
    pub ignore_lease: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DeleteRange {
    pub range: KeyRange,
    /// Answer with the versions that are deleted.
    pub prev_kv: bool,
}

/// Compares, then one of two lists of operations, atomically.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Txn {
    pub compares: Vec<Compare>,
    pub success: Vec<TxnOp>,
    pub failure: Vec<TxnOp>,
}

/// One operation of a transaction. A wire operation without a request has no form here: the API layer answers it with
/// [`crate::StateError::KeyNotFound`], as etcd does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TxnOp {
    Range(Range),
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
}

/// Holds if it holds for every key of `range` (of one key: for the key, absent counting as zeros).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compare {
    pub range: KeyRange,
    pub result: CompareResult,
    pub target: CompareTarget,
}

/// How what is stored must relate to what is given.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompareResult {
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// What is compared, with what is given.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CompareTarget {
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    /// Never holds for a missing key.
    Value(Bytes),
    Lease(i64),
}

/// A set of keys in etcd's notation.
///
/// `range_end` empty: just `key`. `range_end` = [`FROM_KEY`]: every key at or above `key`. Else `[key, range_end)`,
/// empty when `range_end` ≤ `key`.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct KeyRange {
    pub key: Bytes,
    pub range_end: Bytes,
}

/// A read of a set of keys. The default of every option is etcd's default.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Range {
    pub range: KeyRange,
    /// 0 (or below) reads the current revision.
    pub revision: i64,
    /// Most keys to return; 0 is no limit.
    pub limit: i64,
    pub sort_order: SortOrder,
    pub sort_target: SortTarget,
    pub keys_only: bool,
    pub count_only: bool,
    /// Filters on revisions, inclusive; 0 is no filter.
    pub min_mod_revision: i64,
    pub max_mod_revision: i64,
    pub min_create_revision: i64,
    pub max_create_revision: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum SortOrder {
    #[default]
    None,
    Ascend,
    Descend,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    CreateRevision,
    ModRevision,
    Value,
}

impl KeyRange {
    /// Just `key`.
    pub fn one(key: impl Into<Bytes>) -> KeyRange {
        KeyRange { key: key.into(), range_end: Bytes::new() }
    }

    /// `[key, range_end)`, with the two special forms of `range_end`.
    pub fn new(key: impl Into<Bytes>, range_end: impl Into<Bytes>) -> KeyRange {
        KeyRange { key: key.into(), range_end: range_end.into() }
    }

    /// Every key that begins with `prefix`; every key at all for the empty one.
    pub fn prefix(prefix: impl Into<Bytes>) -> KeyRange {
        let prefix = prefix.into();
        let mut end = prefix.to_vec();
        while end.last() == Some(&0xff) {
            end.pop();
        }
        match end.last_mut() {
            Some(last) => *last += 1,
            None => end = FROM_KEY.to_vec(),
        }
        let key = if prefix.is_empty() { Bytes::from_static(FROM_KEY) } else { prefix };
        KeyRange { key, range_end: end.into() }
    }

    /// Every key.
    pub fn all() -> KeyRange {
        KeyRange { key: Bytes::from_static(FROM_KEY), range_end: Bytes::from_static(FROM_KEY) }
    }

    pub fn is_one(&self) -> bool {
        self.range_end.is_empty()
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_one() {
            return key == self.key;
        }
        key >= &self.key[..] && (self.range_end == FROM_KEY || key < &self.range_end[..])
    }

    /// Whether no key can be in it.
    pub fn is_empty(&self) -> bool {
        !self.is_one() && self.range_end != FROM_KEY && self.range_end <= self.key
    }
}

impl Txn {
    /// Whether it can be answered from a view without the log: both branches hold ranges only. A nested transaction
    /// makes it a write, as in etcd, even one of ranges only.
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            TxnOp::Range(_) => true,
            TxnOp::Put(_) | TxnOp::DeleteRange(_) | TxnOp::Txn(_) => false,
        })
    }
}

impl From<Put> for Command {
    fn from(put: Put) -> Command {
        Command::Put(put)
    }
}

impl From<DeleteRange> for Command {
    fn from(delete: DeleteRange) -> Command {
        Command::DeleteRange(delete)
    }
}

impl From<Txn> for Command {
    fn from(txn: Txn) -> Command {
        Command::Txn(txn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_makes_room_does_not_grow() {
        let put = Put { key: "k".into(), ..Put::default() };
        let delete = DeleteRange { range: KeyRange::one("k"), prev_kv: false };
        assert!(Command::Put(put.clone()).grows());
        assert!(!Command::DeleteRange(delete.clone()).grows());
        assert!(!Command::Compact { revision: 3 }.grows());
        let deleting = Txn { success: vec![TxnOp::DeleteRange(delete)], ..Txn::default() };
        assert!(!Command::Txn(deleting.clone()).grows());
        let nested =
            Txn { failure: vec![TxnOp::Txn(Txn { success: vec![TxnOp::Put(put)], ..deleting })], ..Txn::default() };
        assert!(Command::Txn(nested).grows());
    }
}
