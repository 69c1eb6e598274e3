//! One member's registers. Each request yields a reply and the records that must be durable before the reply is sent.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::codec::{KEY_BYTES_MAX, PAGE_KEYS_MAX};
use crate::epoch::Epoch;

/// Estimated bytes per register in addition to its key and value.
const OVERHEAD_BYTES: u64 = 160;

/// A version tag that orders the values of one register. The zero tag precedes every write.
///
/// Tags do not use clocks. A writer picks a counter above the highest counter that it found on a quorum, and a random
/// nonce breaks ties between concurrent writers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Tag {
    pub counter: u64,
    pub nonce: u64,
}

/// A value with its tag.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Stamped {
    pub tag: Tag,
    pub value: Bytes,
}

/// A request from a coordinator to a copy, which may be on the same member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RegisterRequest {
    /// Only announces the request's epoch to the copy. No register is accessed.
    Epoch,
    /// Reads the register's tag without its value.
    Tag {
        key: Bytes,
    },
    Value {
        key: Bytes,
    },
    /// Stores the value, unless the register already has the same or a higher tag.
    Store {
        key: Bytes,
        stamped: Stamped,
    },
    /// Lists the keys greater than `after`, in ascending order.
    Keys {
        after: Bytes,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EpochRequest {
    pub epoch: Arc<Epoch>,
    pub question: RegisterRequest,
}

impl EpochRequest {
    /// The approximate size in memory.
    pub fn size_bytes(&self) -> usize {
        match &self.question {
            RegisterRequest::Epoch => 0,
            RegisterRequest::Tag { key } | RegisterRequest::Value { key } | RegisterRequest::Keys { after: key } => {
                key.len()
            }
            RegisterRequest::Store { key, stamped } => key.len() + stamped.value.len(),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The request is rejected, because the copy has already accepted a later epoch.
    Refused {
        epoch: Arc<Epoch>,
    },
    /// The durably stored tag and value. The value is empty if only the tag was requested.
    Holds(Stamped),
    /// The value, or a newer value, is stored durably.
    Done,
    /// The write is rejected, because the value does not fit in the quota or in the free disk space.
    Full,
    Keys {
        keys: Vec<Bytes>,
        is_last: bool,
    },
}

impl Reply {
    /// The approximate size in memory.
    pub fn size_bytes(&self) -> usize {
        match self {
            Reply::Refused { .. } | Reply::Done | Reply::Full => 0,
            Reply::Holds(stamped) => stamped.value.len(),
            Reply::Keys { keys, .. } => keys.iter().map(Bytes::len).sum(),
        }
    }
}

/// A record in a copy's file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RegisterRecord {
    /// From this record on, requests from earlier epochs are rejected.
    Epoch(Arc<Epoch>),
    Stored {
        key: Bytes,
        stamped: Stamped,
    },
}

/// One member's registers.
///
/// # Invariants
/// - `bytes` is the total size of `registers`.
#[derive(Clone, Default, Debug)]
pub struct RegisterCopy {
    epoch: Arc<Epoch>,
    registers: BTreeMap<Bytes, Stamped>,
    bytes: u64,
}

impl Stamped {
    /// Whether the register's current value can be replaced with `value` without using additional space. Always false
    /// for a register that was never written.
    pub fn has_capacity_for(&self, value: &[u8]) -> bool {
        self.tag != Tag::default() && value.len() <= self.value.len()
    }
}

/// Returns the bytes that a register counts against the quota.
pub fn register_bytes(key: &[u8], value: &[u8]) -> u64 {
    key.len() as u64 + value.len() as u64 + OVERHEAD_BYTES
}

impl RegisterCopy {
    pub fn epoch(&self) -> &Arc<Epoch> {
        &self.epoch
    }

    /// The estimated size of all registers in memory. Their size on disk is similar.
    pub fn size_bytes(&self) -> u64 {
        self.bytes
    }

    pub fn len(&self) -> usize {
        self.registers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.registers.is_empty()
    }

    /// The bytes that a register counts against the quota, or 0 if it was never written.
    pub fn size_of(&self, key: &[u8]) -> u64 {
        self.registers.get(key).map_or(0, |stamped| register_bytes(key, &stamped.value))
    }

    /// The key and size of each register from `first` on, in ascending order.
    pub fn sizes_from<'a>(&'a self, first: &Bytes) -> impl Iterator<Item = (&'a Bytes, u64)> + use<'a> {
        self.registers.range(first.clone()..).map(|(key, stamped)| (key, register_bytes(key, &stamped.value)))
    }

    /// Handles a request, and adds the records to persist to `records`. The reply may be sent once these and all
    /// earlier records are durable. `bytes_max` is the quota. A write that does not grow its register is accepted even
    /// if the quota is exceeded.
    pub fn take(&mut self, asked: &EpochRequest, bytes_max: u64, records: &mut Vec<RegisterRecord>) -> Reply {
        let epoch = &asked.epoch;
        if epoch.number < self.epoch.number {
            return Reply::Refused { epoch: self.epoch.clone() };
        }
        if epoch.number > self.epoch.number {
            self.epoch = epoch.clone();
            records.push(RegisterRecord::Epoch(epoch.clone()));
        }
        match &asked.question {
            RegisterRequest::Epoch => Reply::Done,
            RegisterRequest::Tag { key } => Reply::Holds(Stamped { tag: self.tag(key), value: Bytes::new() }),
            RegisterRequest::Value { key } => Reply::Holds(self.registers.get(key).cloned().unwrap_or_default()),
            RegisterRequest::Store { key, stamped } => self.store(key, stamped, bytes_max, records),
            RegisterRequest::Keys { after } => self.keys(after),
        }
    }

    fn tag(&self, key: &Bytes) -> Tag {
        self.registers.get(key).map_or(Tag::default(), |stamped| stamped.tag)
    }

    fn store(&mut self, key: &Bytes, stamped: &Stamped, bytes_max: u64, records: &mut Vec<RegisterRecord>) -> Reply {
        if stamped.tag <= self.tag(key) {
            return Reply::Done;
        }
        let before = self.size_of(key);
        let after = register_bytes(key, &stamped.value);
        if after > before && self.bytes - before + after > bytes_max {
            return Reply::Full;
        }
        // Copy the bytes, because a slice would keep the whole message in memory.
        let key = Bytes::copy_from_slice(key);
        let stamped = Stamped { tag: stamped.tag, value: Bytes::copy_from_slice(&stamped.value) };
        records.push(RegisterRecord::Stored { key: key.clone(), stamped: stamped.clone() });
        self.put(key, stamped);
        Reply::Done
    }

    fn put(&mut self, key: Bytes, stamped: Stamped) {
        self.bytes += register_bytes(&key, &stamped.value);
        if let Some(before) = self.registers.insert(key.clone(), stamped) {
            self.bytes -= register_bytes(&key, &before.value);
        }
    }

    fn keys(&self, after: &Bytes) -> Reply {
        let behind = self.registers.range((Bound::Excluded(after.clone()), Bound::Unbounded));
        let keys: Vec<Bytes> = behind.take(PAGE_KEYS_MAX).map(|(key, _)| key.clone()).collect();
        let is_last = keys.len() < PAGE_KEYS_MAX;
        Reply::Keys { keys, is_last }
    }

    /// Applies a record that was read from disk.
    pub(crate) fn restore(&mut self, record: RegisterRecord) {
        match record {
            RegisterRecord::Epoch(epoch) if epoch.number > self.epoch.number => self.epoch = epoch,
            RegisterRecord::Stored { key, stamped } if stamped.tag > self.tag(&key) => {
                let value = Bytes::copy_from_slice(&stamped.value);
                self.put(Bytes::copy_from_slice(&key), Stamped { tag: stamped.tag, value });
            }
            RegisterRecord::Epoch(_) | RegisterRecord::Stored { .. } => {}
        }
    }

    pub(crate) fn into_values(self) -> BTreeMap<Bytes, Bytes> {
        self.registers.into_iter().map(|(key, stamped)| (key, stamped.value)).collect()
    }

    /// Returns the records that reproduce the current state.
    pub(crate) fn records(&self) -> impl Iterator<Item = RegisterRecord> {
        let stored = self.registers.iter();
        std::iter::once(RegisterRecord::Epoch(self.epoch.clone()))
            .chain(stored.map(|(key, stamped)| RegisterRecord::Stored { key: key.clone(), stamped: stamped.clone() }))
    }
}

/// Validates a key from a client.
///
/// # Errors
/// Fails if the key is empty or too long.
pub fn check_key(key: &[u8]) -> Result<(), String> {
    match key.len() {
        0 => Err("key is empty: name a register".to_owned()),
        len if len > KEY_BYTES_MAX => Err(format!("key has {len} bytes: use at most {KEY_BYTES_MAX}")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(number: u64, question: RegisterRequest) -> EpochRequest {
        EpochRequest { epoch: Arc::new(Epoch { number, ..Epoch::default() }), question }
    }

    fn store(key: &'static str, counter: u64, value: &'static str) -> RegisterRequest {
        let stamped = Stamped { tag: Tag { counter, nonce: 1 }, value: value.into() };
        RegisterRequest::Store { key: key.into(), stamped }
    }

    fn take(copy: &mut RegisterCopy, asked: &EpochRequest, bytes_max: u64) -> (Reply, usize) {
        let mut records = Vec::new();
        (copy.take(asked, bytes_max, &mut records), records.len())
    }

    #[test]
    fn a_copy_keeps_the_highest_tag_and_rejects_earlier_epochs() {
        let mut copy = RegisterCopy::default();
        assert_eq!(take(&mut copy, &asked(2, store("k", 5, "new")), 1 << 20), (Reply::Done, 2));
        assert_eq!(take(&mut copy, &asked(2, store("k", 4, "old")), 1 << 20), (Reply::Done, 0));
        let (held, _) = take(&mut copy, &asked(2, RegisterRequest::Value { key: "k".into() }), 0);
        assert_eq!(held, Reply::Holds(Stamped { tag: Tag { counter: 5, nonce: 1 }, value: "new".into() }));
        let (refused, _) = take(&mut copy, &asked(1, RegisterRequest::Value { key: "k".into() }), 0);
        assert!(matches!(refused, Reply::Refused { epoch } if epoch.number == 2), "the copy has accepted epoch 2");
    }

    #[test]
    fn a_full_copy_rejects_writes_that_add_data_but_accepts_smaller_values() {
        let mut copy = RegisterCopy::default();
        let quota_bytes = register_bytes(b"k", b"1234");
        assert_eq!(take(&mut copy, &asked(1, store("k", 1, "1234")), quota_bytes).0, Reply::Done);
        assert_eq!(take(&mut copy, &asked(1, store("k", 2, "12345")), quota_bytes), (Reply::Full, 0));
        assert_eq!(take(&mut copy, &asked(1, store("j", 1, "")), quota_bytes).0, Reply::Full);
        assert_eq!(take(&mut copy, &asked(1, store("k", 2, "")), 0).0, Reply::Done);
        assert_eq!(copy.size_bytes(), quota_bytes - 4);
        let held = Stamped { tag: Tag { counter: 1, nonce: 1 }, value: "1234".into() };
        assert!(held.has_capacity_for(b"") && held.has_capacity_for(b"4321") && !held.has_capacity_for(b"12345"));
        assert!(!Stamped::default().has_capacity_for(b""), "a new key needs space even for an empty value");
    }

    #[test]
    fn key_listing_continues_after_the_last_key() {
        let mut copy = RegisterCopy::default();
        for number in 0..=PAGE_KEYS_MAX {
            let stamped = Stamped { tag: Tag { counter: 1, nonce: 1 }, value: Bytes::new() };
            copy.restore(RegisterRecord::Stored { key: format!("{number:05}").into(), stamped });
        }
        let Reply::Keys { keys, is_last: false } = copy.keys(&Bytes::new()) else { panic!("expected another page") };
        let last = keys.last().expect("a full page");
        assert_eq!(copy.keys(last), Reply::Keys { keys: vec![format!("{PAGE_KEYS_MAX:05}").into()], is_last: true });
    }
}
