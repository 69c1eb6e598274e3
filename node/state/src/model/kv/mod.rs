//! Operations on keys: ranges, puts, deletes and transactions within one cluster.

pub(crate) mod codec;
pub(crate) mod validate;

use bytes::Bytes;

use super::version::VERSION_OVERHEAD_BYTES;

/// The `range_end` that selects every key at or above `key`.
pub const FROM_KEY: &[u8] = b"\0";

/// The maximum number of compares and operations in a transaction that counts as fast to apply.
const BRIEF_MAX: usize = 16;
/// The maximum size of a value in a write that counts as fast to apply.
const BRIEF_BYTES_MAX: usize = 64 << 10;
/// The maximum number of compares and operations in a bounded transaction.
const BOUNDED_MAX: usize = 128;
/// The maximum number of bytes that a bounded transaction adds to the state.
const BOUNDED_BYTES_MAX: u64 = 256 << 10;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Put {
    pub key: Bytes,
    pub value: Bytes,
    /// The ID of the lease to attach the key to, or 0 for no lease.
    pub lease: i64,
    /// Return the version that the put replaces.
    pub prev_kv: bool,
    /// Keep the value of the existing key, which must exist.
    pub ignore_value: bool,
    /// Keep the lease of the existing key, which must exist.
    pub ignore_lease: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DeleteRange {
    pub range: KeyRange,
    /// Return the versions that are deleted.
    pub prev_kv: bool,
}

/// An atomic transaction: it evaluates the compares, and then runs one of two lists of operations.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Txn {
    pub compares: Vec<Compare>,
    pub success: Vec<TxnOp>,
    pub failure: Vec<TxnOp>,
}

/// One operation of a transaction. If an operation contains no request, the API layer returns
/// [`crate::StateError::KeyNotFound`], as etcd does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TxnOp {
    Range(Range),
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
}

/// A condition that must hold for every key in `range`. If the range is a single key that does not exist, the key's
/// numeric fields count as 0.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compare {
    pub range: KeyRange,
    pub result: CompareResult,
    pub target: CompareTarget,
}

/// The required relation of the stored field to the given operand.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompareResult {
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// The field to compare, with the operand.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CompareTarget {
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    /// A comparison of the value. It never holds for a missing key.
    Value(Bytes),
    Lease(i64),
}

/// A read of a set of keys. The default of every option is etcd's default.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Range {
    pub range: KeyRange,
    /// The revision to read. 0 or a negative number reads the current revision.
    pub revision: i64,
    /// The maximum number of keys to return, or 0 for no limit.
    pub limit: i64,
    pub sort_order: SortOrder,
    pub sort_target: SortTarget,
    pub keys_only: bool,
    pub count_only: bool,
    /// The four revision filters are inclusive, and 0 disables a filter.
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

/// A set of keys in etcd's notation.
///
/// If `range_end` is empty, the set is the single key `key`. If it is [`FROM_KEY`], the set is every key at or above
/// `key`. Otherwise the set is `[key, range_end)`, which is empty when `range_end` ≤ `key`.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct KeyRange {
    pub key: Bytes,
    pub range_end: Bytes,
}

impl KeyRange {
    /// The range that contains only `key`.
    pub fn one(key: impl Into<Bytes>) -> KeyRange {
        KeyRange { key: key.into(), range_end: Bytes::new() }
    }

    /// Returns the range `[key, range_end)`. An empty `range_end` selects only `key`, and [`FROM_KEY`] selects every
    /// key at or above `key`.
    pub fn new(key: impl Into<Bytes>, range_end: impl Into<Bytes>) -> KeyRange {
        KeyRange { key: key.into(), range_end: range_end.into() }
    }

    /// The range of all keys that begin with `prefix`. An empty prefix selects every key.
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

    /// The range of all keys.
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

    /// Whether the range cannot contain any key.
    pub fn is_empty(&self) -> bool {
        !self.is_one() && self.range_end != FROM_KEY && self.range_end <= self.key
    }
}

impl Range {
    /// The keys whose current values this request reads. Returns `None` for a read at a fixed revision, because no
    /// later write can change its result.
    pub(crate) fn current_keys(&self) -> Option<&KeyRange> {
        (self.revision <= 0).then_some(&self.range)
    }
}

impl Put {
    pub(crate) fn is_brief(&self) -> bool {
        self.value.len() <= BRIEF_BYTES_MAX
    }

    pub(crate) fn growth(&self, value_bytes: &dyn Fn(&[u8]) -> u64) -> u64 {
        let value = if self.ignore_value { value_bytes(&self.key) } else { self.value.len() as u64 };
        self.key.len() as u64 + value + VERSION_OVERHEAD_BYTES
    }
}

impl Txn {
    /// Visits the keys whose current values the transaction compares or reads, in both branches and at every depth.
    pub(crate) fn visit_current_keys(&self, visit: &mut impl FnMut(&KeyRange)) {
        self.compares.iter().for_each(|compare| visit(&compare.range));
        for op in self.success.iter().chain(&self.failure) {
            match op {
                TxnOp::Range(range) => range.current_keys().into_iter().for_each(&mut *visit),
                TxnOp::Txn(nested) => nested.visit_current_keys(visit),
                TxnOp::Put(_) | TxnOp::DeleteRange(_) => {}
            }
        }
    }

    /// An upper bound on the bytes that the transaction adds to the state, whichever branch runs.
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

    pub(crate) fn is_brief(&self) -> bool {
        self.has_only_brief_steps(BRIEF_MAX)
    }

    /// Whether applying the transaction takes about as long as a step of compaction at most.
    pub(crate) fn is_bounded(&self) -> bool {
        // A put that keeps its value hashes that value, which may have any size.
        self.has_only_brief_steps(BOUNDED_MAX) && self.growth(&|_| BOUNDED_BYTES_MAX) <= BOUNDED_BYTES_MAX
    }

    fn has_only_brief_steps(&self, steps_max: usize) -> bool {
        let is_brief = |op: &TxnOp| match op {
            TxnOp::Put(put) => put.is_brief(),
            TxnOp::Range(Range { range, .. }) | TxnOp::DeleteRange(DeleteRange { range, .. }) => range.is_one(),
            TxnOp::Txn(_) => false,
        };
        self.compares.len() + self.success.len() + self.failure.len() <= steps_max
            && self.compares.iter().all(|compare| compare.range.is_one())
            && self.success.iter().chain(&self.failure).all(is_brief)
    }

    pub(crate) fn puts(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match op {
            TxnOp::Put(_) => true,
            TxnOp::Txn(txn) => txn.puts(),
            TxnOp::Range(_) | TxnOp::DeleteRange(_) => false,
        })
    }

    /// Whether both branches contain only range reads, so that the transaction can be answered from a view without a
    /// log entry. As in etcd, a transaction that contains a nested transaction counts as a write, even if the nested
    /// transaction only reads.
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            TxnOp::Range(_) => true,
            TxnOp::Put(_) | TxnOp::DeleteRange(_) | TxnOp::Txn(_) => false,
        })
    }
}
