//! One version of one key, and its layout in memory.
//!
//! A member keeps every retained version in memory, so a version is packed into one shared byte string, its *record*:
//!
//! | Bytes | Content |
//! |---|---|
//! | 8 | the mod revision, which searches read most often |
//! | 1 | the offset of the key in the record |
//! | 5 to 45 | as varints: the key length, the version, the sub-revision, the revisions since the creation, and the lease |
//! | the rest | the key, and then the value unless the value is large |
//!
//! Records are never written to a file or sent to another member, so this layout can change freely.
//!
//! A struct with separate key and value buffers would take 128 bytes before the buffers, and three
//! cache misses to read. The price of the record is that accessors decode its fields, and that each
//! version of a key has its own copy of the key. Versions do not share larger blocks, because one
//! live version would keep a compacted block in memory.

use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

/// The overhead that is counted for each stored version, in addition to its key and value. Quotas and checkpoints
/// depend on this number, so it must be the same in every release. It exceeds the actual memory overhead of a small
/// version, which is about 90 bytes.
pub const VERSION_OVERHEAD_BYTES: u64 = 256;

/// If a key and its value together are at least this long, the value gets an allocation of its own. Many large values
/// have a length that is a power of two. Packing such a value together with its key would waste more memory than it
/// saves, because allocators round a size up by as much as a quarter.
const SPLIT_BYTES_MIN: usize = 512;

const KEY_OFFSET_AT: usize = 8;
const VARINTS_AT: usize = 9;
const HEADER_BYTES_MAX: usize = VARINTS_AT + 45;

/// The position of a change in the history: its main revision and its sub-revision.
pub type ChangePosition = (i64, u32);

/// The decoded contents of a [`KeyValue`]. A tombstone has version 0, no value and create revision 0.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KeyValueFields<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// Main revision at which the key was last created.
    pub create_revision: i64,
    /// Main revision that made this version.
    pub mod_revision: i64,
    /// Position among the changes of `mod_revision`, starting at 0. It orders watch events and is not sent to clients.
    pub sub_revision: u32,
    /// Number of puts since the key was created, starting at 1. It is 0 for a tombstone.
    pub version: i64,
    pub lease: i64,
}

/// One immutable version of one key. Clones share their memory. [`KeyValueFields`] describes what the accessors return.
#[derive(Clone)]
pub struct KeyValue(VersionLayout);

#[derive(Clone)]
enum VersionLayout {
    Packed(Arc<[u8]>),
    Split(Arc<SplitVersion>),
}

/// The layout of a version with a large value. The record ends after the key, and the value has its own allocation.
struct SplitVersion {
    record: Arc<[u8]>,
    value: Bytes,
    /// Kept so that compaction need not read the value.
    hash: OnceLock<u64>,
}

impl KeyValue {
    /// Creates a version. The key and the value are copied, so that the version does not keep their source, such as a
    /// log entry or a file chunk, in memory.
    pub fn new(fields: KeyValueFields<'_>) -> KeyValue {
        if fields.key.len() + fields.value.len() < SPLIT_BYTES_MIN {
            KeyValue(VersionLayout::Packed(encode_record(&fields, fields.value)))
        } else {
            KeyValue::split(&fields, Bytes::copy_from_slice(fields.value))
        }
    }

    fn split(fields: &KeyValueFields<'_>, value: Bytes) -> KeyValue {
        KeyValue(VersionLayout::Split(Arc::new(SplitVersion {
            record: encode_record(fields, &[]),
            value,
            hash: OnceLock::new(),
        })))
    }

    /// A version with the value of `self` and all other contents from `fields`. A large value is shared instead of
    /// copied.
    pub(crate) fn with_same_value(&self, fields: KeyValueFields<'_>) -> KeyValue {
        match &self.0 {
            VersionLayout::Packed(_) => KeyValue::new(KeyValueFields { value: self.value(), ..fields }),
            VersionLayout::Split(split) => KeyValue::split(&fields, split.value.clone()),
        }
    }

    /// Returns the result of `hash`, which is called only once for a large version.
    pub(super) fn cached_hash(&self, hash: impl FnOnce() -> u64) -> u64 {
        match &self.0 {
            VersionLayout::Packed(_) => hash(),
            VersionLayout::Split(split) => *split.hash.get_or_init(hash),
        }
    }

    /// Returns this version with an empty value. The key is copied only if it is shorter than [`SPLIT_BYTES_MIN`].
    pub(crate) fn without_value(&self) -> KeyValue {
        KeyValue(VersionLayout::Packed(match &self.0 {
            VersionLayout::Packed(record) => Arc::from(&record[..key_span(record).end]),
            VersionLayout::Split(split) => split.record.clone(),
        }))
    }

    /// Whether the value has an allocation of its own. This does not read the record.
    pub(crate) fn is_large(&self) -> bool {
        matches!(self.0, VersionLayout::Split(_))
    }

    #[inline]
    fn record(&self) -> &[u8] {
        match &self.0 {
            VersionLayout::Packed(record) => record,
            VersionLayout::Split(split) => &split.record,
        }
    }

    /// The varint at `position` in the header of the record.
    #[inline]
    fn varint(&self, position: usize) -> u64 {
        let mut varints = &self.record()[VARINTS_AT..];
        for _ in 0..position {
            take_varint(&mut varints);
        }
        take_varint(&mut varints)
    }

    /// Decodes all fields in one pass, which is faster than calling several accessors.
    #[inline]
    pub fn fields(&self) -> KeyValueFields<'_> {
        let mod_revision = self.mod_revision();
        let mut rest = &self.record()[VARINTS_AT..];
        let key_len = take_varint(&mut rest) as usize;
        let version = take_varint(&mut rest).cast_signed();
        let sub_revision = take_varint(&mut rest) as u32;
        let create_revision = mod_revision.wrapping_sub(take_varint(&mut rest).cast_signed());
        let lease = take_varint(&mut rest).cast_signed();
        let (key, packed_value) = rest.split_at(key_len);
        let value = match &self.0 {
            VersionLayout::Packed(_) => packed_value,
            VersionLayout::Split(split) => &split.value[..],
        };
        KeyValueFields { key, value, create_revision, mod_revision, sub_revision, version, lease }
    }

    #[inline]
    pub fn key(&self) -> &[u8] {
        let record = self.record();
        &record[key_span(record)]
    }

    #[inline]
    pub fn value(&self) -> &[u8] {
        match &self.0 {
            VersionLayout::Packed(record) => &record[key_span(record).end..],
            VersionLayout::Split(split) => &split.value[..],
        }
    }

    /// Returns a copy of the key. Holding the copy does not keep the version in memory.
    pub fn copy_key(&self) -> Bytes {
        Bytes::copy_from_slice(self.key())
    }

    /// The value as an owned buffer. A large value is shared with the version, and a small value is copied.
    pub fn shared_value(&self) -> Bytes {
        match &self.0 {
            VersionLayout::Packed(_) => Bytes::copy_from_slice(self.value()),
            VersionLayout::Split(split) => split.value.clone(),
        }
    }

    #[inline]
    pub fn mod_revision(&self) -> i64 {
        i64::from_le_bytes(*self.record().first_chunk().expect("a record starts with its mod revision"))
    }

    #[inline]
    pub fn version(&self) -> i64 {
        self.varint(1).cast_signed()
    }

    #[inline]
    pub fn sub_revision(&self) -> u32 {
        self.varint(2) as u32
    }

    #[inline]
    pub fn create_revision(&self) -> i64 {
        self.mod_revision().wrapping_sub(self.varint(3).cast_signed())
    }

    #[inline]
    pub fn lease(&self) -> i64 {
        self.varint(4).cast_signed()
    }

    #[inline]
    pub fn is_tombstone(&self) -> bool {
        self.version() == 0
    }

    /// The position of this version in the order of all changes.
    #[inline]
    pub fn at(&self) -> ChangePosition {
        (self.mod_revision(), self.sub_revision())
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.key().len() as u64 + self.value().len() as u64 + VERSION_OVERHEAD_BYTES
    }

    /// The sizes of the allocations that this version refers to, including their reference counts.
    #[cfg(test)]
    pub(crate) fn allocation_sizes(&self) -> Vec<usize> {
        let counts = 2 * size_of::<usize>();
        match &self.0 {
            VersionLayout::Packed(record) => vec![counts + record.len()],
            VersionLayout::Split(split) => {
                vec![counts + size_of::<SplitVersion>(), counts + split.record.len(), split.value.len()]
            }
        }
    }
}

impl PartialEq for KeyValue {
    fn eq(&self, other: &KeyValue) -> bool {
        self.fields() == other.fields()
    }
}

impl Eq for KeyValue {}

impl fmt::Debug for KeyValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyValue")
            .field("key", &self.copy_key())
            .field("value", &self.shared_value())
            .field("create_revision", &self.create_revision())
            .field("mod_revision", &self.mod_revision())
            .field("sub_revision", &self.sub_revision())
            .field("version", &self.version())
            .field("lease", &self.lease())
            .finish()
    }
}

/// Builds the packed byte string for a version. It ends with `packed_value`, and `fields.value` is ignored.
fn encode_record(fields: &KeyValueFields<'_>, packed_value: &[u8]) -> Arc<[u8]> {
    let mut record = Vec::with_capacity(HEADER_BYTES_MAX + fields.key.len() + packed_value.len());
    record.extend_from_slice(&fields.mod_revision.to_le_bytes());
    record.push(0);
    put_varint(&mut record, fields.key.len() as u64);
    put_varint(&mut record, fields.version.cast_unsigned());
    put_varint(&mut record, u64::from(fields.sub_revision));
    put_varint(&mut record, fields.mod_revision.wrapping_sub(fields.create_revision).cast_unsigned());
    put_varint(&mut record, fields.lease.cast_unsigned());
    let key_offset = u8::try_from(record.len()).expect("a header is shorter than 256 bytes");
    record[KEY_OFFSET_AT] = key_offset;
    record.extend_from_slice(fields.key);
    record.extend_from_slice(packed_value);
    Arc::from(record)
}

/// The position of the key in a record.
#[inline]
fn key_span(record: &[u8]) -> std::ops::Range<usize> {
    let start = usize::from(record[KEY_OFFSET_AT]);
    start..start + take_varint(&mut &record[VARINTS_AT..]) as usize
}

/// Writes seven bits per byte, lowest bits first. The high bit of a byte is set if more bytes follow.
fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push((number as u8) | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
fn take_varint(input: &mut &[u8]) -> u64 {
    // Most numbers in a header take one byte.
    if let [byte @ ..0x80, rest @ ..] = *input {
        *input = rest;
        return u64::from(*byte);
    }
    let (mut number, mut shift) = (0_u64, 0_u32);
    loop {
        let bytes = *input;
        let byte = bytes[0];
        *input = &bytes[1..];
        number |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return number;
        }
        shift += 7;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_of_a_key_version_is_returned_unchanged_in_both_memory_layouts() {
        let numbers = [0, 1, 127, 128, 1 << 40, i64::MAX, -1, i64::MIN];
        let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(20_000).collect();
        for (key_len, value_len) in [(0, 0), (1, 0), (127, 384), (128, 384), (3, 5_000), (16_384, 0)] {
            for choice in 0..numbers.len().pow(4) {
                let [create_revision, mod_revision, version, lease] =
                    [0, 3, 6, 9].map(|shift: usize| numbers[(choice >> shift) % numbers.len()]);
                let (key, value) = (&bytes[..key_len], &bytes[7..7 + value_len]);
                let sub_revision = [0, 128, u32::MAX][choice % 3];
                let fields = KeyValueFields { key, value, create_revision, mod_revision, sub_revision, version, lease };
                let kv = KeyValue::new(fields);
                assert_eq!(kv.fields(), fields);
                assert_eq!((kv.key(), kv.value(), kv.at()), (key, value, (mod_revision, sub_revision)));
                assert_eq!((kv.create_revision(), kv.version(), kv.lease()), (create_revision, version, lease));
                assert_eq!((&kv.copy_key()[..], &kv.shared_value()[..]), (key, value));
                assert_eq!(kv.without_value(), KeyValue::new(KeyValueFields { value: &[], ..fields }));
                let moved = kv.with_same_value(KeyValueFields { value: &[], lease: 5, ..fields });
                assert_eq!(moved.fields(), KeyValueFields { lease: 5, ..fields });
            }
        }
    }

    #[test]
    fn a_small_key_version_uses_one_allocation_with_30_bytes_of_overhead() {
        let revision = 1 << 50;
        let fields = KeyValueFields { create_revision: revision, mod_revision: revision, ..KeyValueFields::default() };
        let kv = KeyValue::new(KeyValueFields { key: &[b'k'; 27], value: &[0; 256], version: 1, ..fields });
        assert_eq!(kv.allocation_sizes(), [27 + 256 + 30]);
        assert_eq!(size_of::<KeyValue>(), 16);
    }

    #[test]
    fn a_large_value_has_an_allocation_of_its_exact_size_and_is_never_copied_again() {
        let kv = KeyValue::new(KeyValueFields { key: b"key", value: &[0; 1_024], ..KeyValueFields::default() });
        assert_eq!(kv.allocation_sizes(), [80, 33, 1_024]);
        assert_eq!(kv.shared_value().as_ptr(), kv.value().as_ptr());
        assert_eq!(kv.with_same_value(KeyValueFields::default()).value().as_ptr(), kv.value().as_ptr());
        assert_eq!(kv.without_value().key().as_ptr(), kv.key().as_ptr());
    }
}
