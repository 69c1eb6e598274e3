//! Encodes and decodes log segments, batches, records and the slots of the meta file. `FORMAT.md` describes the layout.
//!
//! This module does no I/O. Decoders validate all input; `recover` decides whether invalid data is a torn write or
//! corruption.

use bytes::{Buf, Bytes, BytesMut};
use quorate_raft::types::{Entry, HardState, Index, Record, SnapshotMeta, Term};
use quorate_raft::wire::{
    decode_entry, decode_hard_state, decode_snapshot_meta, encode_entry, encode_hard_state, encode_snapshot_meta,
};

use crate::error::DirectoryOwner;
use crate::identity::{Boot, LINEAGE_MAX, Lineage};

/// The alignment of batches and of the slots in the meta file. It equals the usual page size, so a torn write cannot
/// damage an earlier block that is already durable.
pub const BLOCK_BYTES: usize = 4096;
/// Length of a batch header.
pub const HEADER_BYTES: usize = 128;
/// Length of the meta file: two slots of one block each.
pub const META_BYTES: usize = 2 * BLOCK_BYTES;
/// The on-disk format version. Increase it for any change that an older reader would misread.
pub const FORMAT_VERSION: u16 = 2;

/// The upper bound on indexes, IDs and sequence numbers. Decoders reject larger values even if the checksum is valid,
/// so that arithmetic on decoded values cannot overflow. No real log reaches this bound.
const NUMBER_MAX: u64 = u64::MAX >> 1;

const SEGMENT_MAGIC: u32 = u32::from_le_bytes(*b"QSEG");
const BATCH_MAGIC: u32 = u32::from_le_bytes(*b"QBAT");
const META_MAGIC: u32 = u32::from_le_bytes(*b"QMET");

const KIND_HARD_STATE: u8 = 1;
pub(crate) const KIND_APPEND: u8 = 2;
const KIND_TRUNCATE: u8 = 3;
const KIND_MARK: u8 = 4;

/// Writes little-endian fields in order into a fixed-size block whose last four bytes are a CRC.
struct FieldWriter<'a> {
    bytes: &'a mut [u8],
    at: usize,
}

impl FieldWriter<'_> {
    fn u16(&mut self, value: u16) {
        self.put(&value.to_le_bytes());
    }
    fn u32(&mut self, value: u32) {
        self.put(&value.to_le_bytes());
    }
    fn u64(&mut self, value: u64) {
        self.put(&value.to_le_bytes());
    }
    fn identity(&mut self, identity: &DirectoryOwner) {
        self.u64(identity.cluster_id);
        self.u64(identity.member_id);
        self.u64(identity.incarnation);
    }
    fn put(&mut self, value: &[u8]) {
        self.bytes[self.at..self.at + value.len()].copy_from_slice(value);
        self.at += value.len();
    }
}

fn get_identity(bytes: &mut &[u8]) -> DirectoryOwner {
    DirectoryOwner { cluster_id: bytes.get_u64_le(), member_id: bytes.get_u64_le(), incarnation: bytes.get_u64_le() }
}

/// Computes the block's CRC with the initial value `seed`, and stores the CRC in the last four bytes of the block.
fn seal(block: &mut [u8], seed: u32) -> u32 {
    let (body, tail) = block.split_at_mut(block.len() - 4);
    let crc = crc32c::crc32c_append(seed, body);
    tail.copy_from_slice(&crc.to_le_bytes());
    crc
}

fn is_sealed(block: &[u8], seed: u32) -> bool {
    let (body, tail) = block.split_at(block.len() - 4);
    crc32c::crc32c_append(seed, body).to_le_bytes() == tail
}

/// Whether `number` is valid for a counter that starts at 1, such as a sequence number.
fn is_number(number: u64) -> bool {
    (1..=NUMBER_MAX).contains(&number)
}

/// The header that occupies the first block of a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentHeader {
    pub identity: DirectoryOwner,
    pub segment_id: u64,
    /// The salt that seeds the CRCs of this segment's batch headers. Clients do not know the salt, so a value that a
    /// client stores cannot be mistaken for a batch header.
    pub salt: u64,
    /// The sequence number of the segment's first batch.
    pub first_seq: u64,
    /// The CRC of the last batch header before this segment.
    pub chain: u32,
}

impl SegmentHeader {
    pub fn encode(&self) -> [u8; BLOCK_BYTES] {
        let mut block = [0u8; BLOCK_BYTES];
        let mut f = FieldWriter { bytes: &mut block, at: 0 };
        f.u32(SEGMENT_MAGIC);
        f.u16(FORMAT_VERSION);
        f.u16(0);
        f.identity(&self.identity);
        f.u64(self.segment_id);
        f.u64(self.salt);
        f.u64(self.first_seq);
        f.u32(self.chain);
        seal(&mut block, 0);
        block
    }

    /// Returns `None` if the block is damaged or is not a segment header of this format version.
    pub fn decode(block: &[u8]) -> Option<SegmentHeader> {
        if block.len() < BLOCK_BYTES || !is_sealed(&block[..BLOCK_BYTES], 0) {
            return None;
        }
        let mut b = block;
        if b.get_u32_le() != SEGMENT_MAGIC || b.get_u16_le() != FORMAT_VERSION {
            return None;
        }
        b.advance(2);
        let header = SegmentHeader {
            identity: get_identity(&mut b),
            segment_id: b.get_u64_le(),
            salt: b.get_u64_le(),
            first_seq: b.get_u64_le(),
            chain: b.get_u32_le(),
        };
        (is_number(header.segment_id) && is_number(header.first_seq)).then_some(header)
    }

    /// Derives a salt that is unique per segment and process start. Clients never see it.
    pub fn salt_of(boot_nonce: u64, segment_id: u64) -> u64 {
        boot_nonce ^ segment_id.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    /// Reads the header fields without checking the CRC. Log repair uses this function and verifies the fields
    /// separately.
    ///
    /// # Panics
    /// Panics if `block` is shorter than `BLOCK_BYTES`.
    pub fn read_unsealed(block: &[u8]) -> SegmentHeader {
        let mut b = &block[8..BLOCK_BYTES];
        SegmentHeader {
            identity: get_identity(&mut b),
            segment_id: b.get_u64_le(),
            salt: b.get_u64_le(),
            first_seq: b.get_u64_le(),
            chain: b.get_u32_le(),
        }
    }

    fn seed(&self) -> u32 {
        (self.salt >> 32) as u32 ^ self.salt as u32
    }
}

/// A summary of the entries in a batch. Repair uses it to identify the contents of a damaged batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BatchEntries {
    /// The indexes of the first and last entry. Both are 0 if the batch has no entries.
    pub first_index: Index,
    pub last_index: Index,
    pub last_term: Term,
    /// A CRC computed over the CRCs of the individual entries.
    pub entries_crc: u32,
}

impl BatchEntries {
    /// Returns this summary, extended to include `entries`.
    pub(crate) fn and(self, entries: &[Entry]) -> BatchEntries {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return self };
        let mut buffer = BytesMut::new();
        let crc = entries.iter().fold(0, |crc, entry| {
            buffer.clear();
            encode_stored_entry(entry, crc, &mut buffer)
        });
        self.with(first.index, last, crc)
    }

    /// Like `and`, but takes the first index, the last entry and the combined CRC of the new entries instead of the
    /// entries themselves.
    pub(crate) fn with(self, first_index: Index, last: &Entry, crc: u32) -> BatchEntries {
        let follows = self.first_index != 0 && self.last_index + 1 == first_index;
        BatchEntries {
            first_index: if follows { self.first_index } else { first_index },
            last_index: last.index,
            last_term: last.term,
            entries_crc: crc32c::crc32c_append(if follows { self.entries_crc } else { 0 }, &crc.to_le_bytes()),
        }
    }
}

/// The header of a batch. A batch is a set of records that are made durable by one write and one flush.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchHeader {
    pub segment_id: u64,
    pub member_id: u64,
    pub cluster_id: u64,
    /// Sequence number of this batch. Batches are numbered consecutively across segments.
    pub seq: u64,
    /// All batches up to this sequence number were durable when this batch was written.
    pub durable_seq: u64,
    /// Current term after this batch.
    pub term: Term,
    pub body_bytes: u32,
    pub body_crc: u32,
    /// CRC of the previous batch's header.
    pub chain: u32,
    pub held: BatchEntries,
    /// A summary of the previous batch's entries. Log repair uses this summary if the previous batch is damaged.
    pub held_before: BatchEntries,
}

impl BatchHeader {
    /// Writes the header to the front of `block` and returns its CRC, which the next batch stores in its `chain` field.
    pub fn encode_into(&self, block: &mut [u8], segment: &SegmentHeader) -> u32 {
        let block = &mut block[..HEADER_BYTES];
        let mut f = FieldWriter { bytes: block, at: 0 };
        f.u32(BATCH_MAGIC);
        f.u16(FORMAT_VERSION);
        f.u16(0);
        f.u64(self.segment_id);
        f.u64(self.cluster_id);
        f.u64(self.member_id);
        f.u64(self.seq);
        f.u64(self.durable_seq);
        f.u64(self.term);
        f.u32(self.body_bytes);
        f.u32(self.body_crc);
        f.u64(self.held.first_index);
        f.u32((self.held.last_index - self.held.first_index) as u32);
        f.u32(self.held.entries_crc);
        f.u64(self.held.last_term);
        f.u32(self.chain);
        f.u64(self.held_before.first_index);
        f.u32((self.held_before.last_index - self.held_before.first_index) as u32);
        f.u32(self.held_before.entries_crc);
        f.u64(self.held_before.last_term);
        seal(block, segment.seed())
    }

    /// Decodes a batch header and its CRC. Returns `None` unless the bytes are a valid header that belongs to
    /// `segment`.
    pub fn decode(block: &[u8], segment: &SegmentHeader) -> Option<(BatchHeader, u32)> {
        if block.len() < HEADER_BYTES || !is_sealed(&block[..HEADER_BYTES], segment.seed()) {
            return None;
        }
        let mut b = &block[..HEADER_BYTES];
        if b.get_u32_le() != BATCH_MAGIC || b.get_u16_le() != FORMAT_VERSION {
            return None;
        }
        b.advance(2);
        let mut header = BatchHeader {
            segment_id: b.get_u64_le(),
            cluster_id: b.get_u64_le(),
            member_id: b.get_u64_le(),
            seq: b.get_u64_le(),
            durable_seq: b.get_u64_le(),
            term: b.get_u64_le(),
            body_bytes: b.get_u32_le(),
            body_crc: b.get_u32_le(),
            chain: 0,
            held: BatchEntries::default(),
            held_before: BatchEntries::default(),
        };
        header.held = get_held(&mut b);
        header.chain = b.get_u32_le();
        header.held_before = get_held(&mut b);
        let crc = u32::from_le_bytes(block[HEADER_BYTES - 4..HEADER_BYTES].try_into().ok()?);
        let ours = header.segment_id == segment.segment_id
            && header.cluster_id == segment.identity.cluster_id
            && header.member_id == segment.identity.member_id
            && is_number(header.seq)
            && header.durable_seq < header.seq
            && [&header.held, &header.held_before].iter().all(|held| held.last_index <= NUMBER_MAX);
        ours.then_some((header, crc))
    }
}

fn get_held(b: &mut &[u8]) -> BatchEntries {
    let first_index = b.get_u64_le();
    let span = u64::from(b.get_u32_le());
    let entries_crc = b.get_u32_le();
    BatchEntries { first_index, last_index: first_index.saturating_add(span), last_term: b.get_u64_le(), entries_crc }
}

/// Recovers the CRC seed of the batch header at the start of `bytes` by running the CRC computation backward. This
/// produces a seed even for invalid input, so the caller must verify the seed by decoding the header with it.
pub(crate) fn first_batch_seed(bytes: &[u8]) -> Option<u32> {
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    let header = bytes.get(..HEADER_BYTES)?;
    let mut table = [0u32; 256];
    for (at, item) in table.iter_mut().enumerate() {
        *item = (0..8).fold(at as u32, |crc, _| (crc >> 1) ^ if crc & 1 == 1 { POLYNOMIAL } else { 0 });
    }
    let crc = u32::from_le_bytes(header[HEADER_BYTES - 4..].try_into().ok()?);
    let before = header[..HEADER_BYTES - 4].iter().rev().try_fold(!crc, |state, byte| {
        let at = table.iter().position(|item| item >> 24 == state >> 24)?;
        Some(((state ^ table[at]) << 8) | (at as u32 ^ u32::from(*byte)))
    })?;
    Some(!before)
}

/// Length on disk of a batch with a body of this many bytes.
pub fn batch_len_bytes(body_bytes: usize) -> usize {
    (HEADER_BYTES + body_bytes).next_multiple_of(BLOCK_BYTES)
}

/// A decoded log record. Unlike `Record`, it also stores whether installing a snapshot kept the log entries after the
/// snapshot's index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StoredRecord {
    HardState(HardState),
    Append(Vec<Entry>),
    TruncateTo(Index),
    /// A snapshot mark, which records that a snapshot covers the log up to `meta`. `keeps` is true if the log contained
    /// an entry with the snapshot's index and term when this record was written. In that case the later entries are
    /// kept.
    Mark {
        meta: SnapshotMeta,
        keeps: bool,
    },
}

/// Appends the kind, length and payload of one record to `buf`.
pub fn encode_record(record: &Record, keeps: bool, buf: &mut BytesMut) -> u32 {
    let start = buf.len();
    buf.extend_from_slice(&[0; 5]);
    let mut entries_crc = 0;
    let kind = match record {
        Record::HardState(hard) => {
            encode_hard_state(hard, buf);
            KIND_HARD_STATE
        }
        Record::Append(entries) => {
            buf.extend_from_slice(&(entries.len() as u32).to_le_bytes());
            for entry in entries {
                entries_crc = encode_stored_entry(entry, entries_crc, buf);
            }
            KIND_APPEND
        }
        Record::TruncateTo(index) => {
            buf.extend_from_slice(&index.to_le_bytes());
            KIND_TRUNCATE
        }
        Record::SnapshotMark(meta) => {
            buf.extend_from_slice(&[u8::from(keeps)]);
            encode_snapshot_meta(meta, buf);
            KIND_MARK
        }
    };
    let len = (buf.len() - start - 5) as u32;
    buf[start] = kind;
    buf[start + 1..start + 5].copy_from_slice(&len.to_le_bytes());
    entries_crc
}

/// Appends the length, CRC and bytes of one entry. Returns the running CRC over the entries' CRCs.
fn encode_stored_entry(entry: &Entry, running_crc: u32, buf: &mut BytesMut) -> u32 {
    let start = buf.len();
    buf.extend_from_slice(&[0; 8]);
    encode_entry(entry, buf);
    let len = (buf.len() - start - 8) as u32;
    let crc = crc32c::crc32c(&buf[start + 8..]);
    buf[start..start + 4].copy_from_slice(&len.to_le_bytes());
    buf[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
    crc32c::crc32c_append(running_crc, &crc.to_le_bytes())
}

/// Decodes the records of a batch body whose CRC has already been verified. On failure, returns a description of what
/// is invalid.
pub fn decode_records(mut body: Bytes) -> Result<Vec<StoredRecord>, String> {
    let mut records = Vec::new();
    while !body.is_empty() {
        let kind = take(&mut body, 1, "record kind")?[0];
        let len = take(&mut body, 4, "record length")?.get_u32_le() as usize;
        let mut payload = take(&mut body, len, "record")?;
        records.push(decode_record(kind, &mut payload)?);
        if !payload.is_empty() {
            return Err(format!("a record of kind {kind} has {} trailing bytes", payload.len()));
        }
    }
    Ok(records)
}

fn decode_record(kind: u8, payload: &mut Bytes) -> Result<StoredRecord, String> {
    let bad = |e: quorate_raft::wire::WireError| e.to_string();
    match kind {
        KIND_HARD_STATE => Ok(StoredRecord::HardState(decode_hard_state(payload).map_err(bad)?)),
        KIND_APPEND => {
            let count = take(payload, 4, "entry count")?.get_u32_le() as usize;
            // Each entry takes at least 8 bytes. Cap the capacity accordingly, so that a corrupt count cannot cause a
            // huge allocation.
            let mut entries = Vec::with_capacity(count.min(payload.len() / 8));
            for _ in 0..count {
                entries.push(decode_entry_frame(payload)??);
            }
            Ok(StoredRecord::Append(entries))
        }
        KIND_TRUNCATE => match take(payload, 8, "truncation index")?.get_u64_le() {
            index if index <= NUMBER_MAX => Ok(StoredRecord::TruncateTo(index)),
            index => Err(format!("invalid truncation index {index}")),
        },
        KIND_MARK => {
            let keeps = take(payload, 1, "mark flag")?[0] == 1;
            let meta = decode_snapshot_meta(payload).map_err(bad)?;
            if meta.index > NUMBER_MAX {
                return Err(format!("invalid snapshot mark index {}", meta.index));
            }
            Ok(StoredRecord::Mark { meta, keeps })
        }
        other => Err(format!("unknown record kind {other}")),
    }
}

/// Consumes one stored entry from `payload`. An error in the outer `Result` means that the entry's length is invalid.
/// An error in the inner `Result` means that only the entry's contents are invalid; `payload` then points to the next
/// entry.
pub(crate) fn decode_entry_frame(payload: &mut Bytes) -> Result<Result<Entry, String>, String> {
    let len = take(payload, 4, "entry length")?.get_u32_le() as usize;
    let crc = take(payload, 4, "entry crc")?.get_u32_le();
    if len == 0 {
        return Err("an entry is empty".to_owned());
    }
    Ok(decode_checked_entry(take(payload, len, "entry")?, crc))
}

fn decode_checked_entry(mut bytes: Bytes, crc: u32) -> Result<Entry, String> {
    if crc32c::crc32c(&bytes) != crc {
        return Err("an entry does not match its crc".to_owned());
    }
    let entry = decode_entry(&mut bytes).map_err(|error| error.to_string())?;
    if !is_number(entry.index) {
        return Err(format!("invalid entry index {}", entry.index));
    }
    if bytes.is_empty() { Ok(entry) } else { Err("an entry has trailing bytes".to_owned()) }
}

pub(crate) fn take(buf: &mut Bytes, len: usize, field: &str) -> Result<Bytes, String> {
    if buf.len() < len {
        return Err(format!("{field} needs {len} bytes, {} are left", buf.len()));
    }
    Ok(buf.split_to(len))
}

/// One slot of the meta file. A slot holds the member's identity, generation, term and vote. The file has two slots,
/// which are written alternately.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MetaSlot {
    pub identity: DirectoryOwner,
    /// A counter that is incremented and flushed each time the log is opened.
    pub generation: u64,
    /// Random number that identifies the process run that wrote this slot.
    pub boot_nonce: u64,
    /// A counter of slot writes. The slot with the higher value is the newer one.
    pub write_no: u64,
    pub hard: HardState,
    /// All batches up to this sequence number were durable when the slot was written.
    pub durable_seq: u64,
    /// The earlier process starts on this data directory, excluding the start that wrote this slot.
    pub before: Lineage,
}

impl MetaSlot {
    /// Returns the format version of a valid slot if it differs from `FORMAT_VERSION`.
    pub fn other_version(block: &[u8]) -> Option<u16> {
        if block.len() < BLOCK_BYTES || !is_sealed(&block[..BLOCK_BYTES], 0) {
            return None;
        }
        let mut b = block;
        let (magic, version) = (b.get_u32_le(), b.get_u16_le());
        (magic == META_MAGIC && version != FORMAT_VERSION).then_some(version)
    }

    /// Returns the history of process starts, including the start that wrote this slot.
    pub fn lineage(&self) -> Lineage {
        self.before.after(Boot { generation: self.generation, nonce: self.boot_nonce })
    }

    pub fn encode(&self) -> [u8; BLOCK_BYTES] {
        let mut block = [0u8; BLOCK_BYTES];
        let mut f = FieldWriter { bytes: &mut block, at: 0 };
        f.u32(META_MAGIC);
        f.u16(FORMAT_VERSION);
        f.u16(0);
        f.identity(&self.identity);
        f.u64(self.generation);
        f.u64(self.boot_nonce);
        f.u64(self.write_no);
        f.u64(self.hard.term);
        f.u64(self.hard.vote.map_or(0, |id| id.0));
        f.u64(self.durable_seq);
        for boot in self.before.boots() {
            f.u64(boot.generation);
            f.u64(boot.nonce);
        }
        seal(&mut block, 0);
        block
    }

    /// Returns `None` if the slot is unwritten, torn or corrupt.
    pub fn decode(block: &[u8]) -> Option<MetaSlot> {
        if block.len() < BLOCK_BYTES || !is_sealed(&block[..BLOCK_BYTES], 0) {
            return None;
        }
        let mut b = block;
        if b.get_u32_le() != META_MAGIC || b.get_u16_le() != FORMAT_VERSION {
            return None;
        }
        b.advance(2);
        let identity = get_identity(&mut b);
        let (generation, boot_nonce, write_no) = (b.get_u64_le(), b.get_u64_le(), b.get_u64_le());
        let (term, vote) = (b.get_u64_le(), b.get_u64_le());
        let durable_seq = b.get_u64_le();
        let before: [Boot; LINEAGE_MAX] =
            std::array::from_fn(|_| Boot { generation: b.get_u64_le(), nonce: b.get_u64_le() });
        let before = Lineage::of(before.into_iter().take_while(|boot| is_number(boot.generation)));
        let are_ours = [generation, write_no, durable_seq].iter().all(|number| *number <= NUMBER_MAX);
        are_ours.then_some(MetaSlot {
            identity,
            generation,
            boot_nonce,
            write_no,
            hard: HardState { term, vote: (vote != 0).then_some(quorate_raft::types::MemberId(vote)) },
            durable_seq,
            before,
        })
    }
}
