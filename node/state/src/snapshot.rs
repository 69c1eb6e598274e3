//! Serializes the state as sequences of checksummed chunks, called runs, and restores the state from them.
//!
//! A *run* is either full or incremental. A full run holds the whole state at one index. An incremental run identifies
//! the previous run and holds the changes since the end of that run. A full run and the incremental runs after it
//! together give the state at the index of the last run. The cost of a checkpoint is therefore proportional to the
//! changes since the previous checkpoint.
//!
//! From cluster version 0.6, a *base run* can replace the full run and the oldest incremental runs. It holds those of
//! their versions that a later state still retains. Its header describes that later state, and names the last run that
//! it replaces, so that the remaining runs follow it unchanged. It has no leases or catalog, and cannot be loaded
//! without the runs up to that state.
//!
//! A run is a sequence of chunks, each with a header of [`CHUNK_HEADER_BYTES`] and a body. The header holds a magic
//! number, the format version, a last-chunk flag, a sequence number, the body length, the CRC32C of the previous chunk
//! (0 for the first) and the CRC32C of the header and body. This detects corrupt, missing, duplicated, reordered and
//! unrelated chunks, and the last checksum identifies the whole run.
//!
//! Records do not span chunks, so chunks can be decoded in parallel. The first body starts with the run header, which
//! includes `meta`. The records are the key versions in (key, revision) order, then all leases, then the whole catalog.
//! The last body ends with the record count. The restored state must match the hash in the newest run header.
//!
//! Merging runs drops the same versions that compaction has removed. A version is dropped if the change that replaced
//! it has been compacted. A tombstone is dropped if its own change has been compacted. The run header records how far
//! compaction had progressed.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::vec::IntoIter;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::model::cluster_version::ClusterVersion;
use crate::model::codec::{DecodeError, get_i64, get_u8, get_u16, get_u64, put_bytes, put_i64, put_u64};
use crate::model::hash;
use crate::model::kv::KeyRange;
use crate::model::lease::{LEASE_BYTES, Lease};
use crate::model::version::{ChangePosition, KeyValue, KeyValueFields, VERSION_OVERHEAD_BYTES};
use crate::storage::catalog;
use crate::storage::catalog::Catalog;
use crate::storage::leases::{LeasedKeys, Leases};
use crate::storage::sorted_runs::SortedRuns;
use crate::storage::state::{ALARMS_MAX, State};
use crate::storage::store::{Loader, Store, TreeStore};
use crate::view::View;

/// The target chunk size. A chunk ends with the first record that reaches this size. The size is large enough to stream
/// at disk speed and small enough to resend a chunk.
pub const CHUNK_BYTES: usize = 1 << 20;
/// The maximum chunk size, including the header. It exceeds the target size because the last record of a chunk may be
/// as large as a log entry (16 MiB).
pub const CHUNK_BYTES_MAX: usize = 20 << 20;
/// Field sizes: magic 4, version 1, last flag 1, sequence 4, body length 4, previous CRC 4, CRC 4.
pub const CHUNK_HEADER_BYTES: usize = 22;
const VERSION_AT: usize = 4;
const BODY_BYTES_AT: usize = 10;
const MAGIC: u32 = 0x5153_4E50;
pub const FORMAT_VERSION: u8 = 3;
const RECORD: u8 = 1;
const END: u8 = 2;
/// Lease records follow the versions. They exist only if the cluster version supports leases, so older programs never
/// see them.
const LEASE: u8 = 3;
/// Catalog records follow the lease records. Like those, they exist only if the cluster version supports them.
const CATALOG_ENTRY: u8 = 4;
/// The kinds of run, as the run header stores them.
const FULL_RUN: u8 = 0;
const INCREMENTAL_RUN: u8 = 1;
const BASE_RUN: u8 = 2;
/// The bytes of a version's record besides its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 57;
const LEASE_RECORD_BYTES: u64 = 25;
/// Covers the headers of a run and the blocks of its file and directory.
const RUN_OVERHEAD_BYTES: u64 = 32 << 10;
/// A position after every change. It is stored as `first_unpruned` if compaction has already removed the versions that
/// all retained changes replaced.
const AFTER_ALL: ChangePosition = (i64::MAX, u32::MAX);

/// An invalid snapshot.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("chunk {sequence}: {found} (fetch the snapshot again)")]
    Chunk { sequence: u32, found: ChunkDamage },
    #[error("the run ends after {chunks} chunks, without its last one (fetch the rest)")]
    Truncated { chunks: u32 },
    #[error("the snapshot's records cannot be read (their format is incompatible with this program)")]
    Record(#[from] DecodeError),
    #[error("the snapshot's records are not in order of key and revision")]
    Order,
    #[error("a snapshot run does not continue the one before it")]
    Chain,
    #[error("the base run cannot be loaded without the incremental runs up to index {index}")]
    IncompleteBase { index: u64 },
    #[error("a key belongs to lease {id:x}, which is not in the snapshot")]
    Lease { id: i64 },
    #[error("the snapshot's {field} is {got}, but its header specifies {wanted}")]
    Promise { field: &'static str, wanted: u64, got: u64 },
}

/// A defect in one chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChunkDamage {
    #[error("the chunk length does not match its header")]
    Length,
    #[error("the chunk header is invalid, or its format version is not {FORMAT_VERSION}")]
    Header,
    #[error("the chunk's checksum does not match")]
    Checksum,
    #[error("the chunk is out of sequence or belongs to another snapshot")]
    Misplaced,
    #[error("the chunk comes after the chunk that is marked as the last")]
    AfterLast,
}

// ---- chunks ----------------------------------------------------------------------------------------------------

/// The header of a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkHeader {
    pub is_last: bool,
    pub sequence: u32,
    pub body_bytes: usize,
    crc_before: u32,
    /// The checksum of this chunk. Through `crc_before` it also covers all earlier chunks.
    pub crc: u32,
}

impl ChunkHeader {
    /// # Errors
    /// Fails if the header is invalid or specifies a body that is too long.
    pub fn parse(mut bytes: &[u8]) -> Result<ChunkHeader, ChunkDamage> {
        if bytes.len() < CHUNK_HEADER_BYTES {
            return Err(ChunkDamage::Length);
        }
        let (magic, version, last) = (bytes.get_u32_le(), bytes.get_u8(), bytes.get_u8());
        let (sequence, body) = (bytes.get_u32_le(), bytes.get_u32_le());
        let (crc_before, crc) = (bytes.get_u32_le(), bytes.get_u32_le());
        if magic != MAGIC || version != FORMAT_VERSION || last > 1 {
            return Err(ChunkDamage::Header);
        }
        let body_bytes = usize::try_from(body).unwrap_or(usize::MAX);
        if body_bytes > CHUNK_BYTES_MAX - CHUNK_HEADER_BYTES {
            return Err(ChunkDamage::Length);
        }
        Ok(ChunkHeader { is_last: last == 1, sequence, body_bytes, crc_before, crc })
    }

    pub fn chunk_bytes(&self) -> usize {
        CHUNK_HEADER_BYTES + self.body_bytes
    }
}

/// Computes the checksum of a complete chunk, excluding its CRC field.
fn crc_of(chunk: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&chunk[..CHUNK_HEADER_BYTES - 4]), &chunk[CHUNK_HEADER_BYTES..])
}

/// If `bytes` start with an intact chunk of another format version, returns that version. Such data must not be treated
/// as corrupt.
pub fn other_format(bytes: &[u8]) -> Option<u8> {
    let version = *bytes.get(VERSION_AT)?;
    let body_bytes = bytes.get(BODY_BYTES_AT..)?.first_chunk().map(|length| u32::from_le_bytes(*length))?;
    let chunk = bytes.get(..CHUNK_HEADER_BYTES.checked_add(usize::try_from(body_bytes).ok()?)?)?;
    let is_sound = chunk[CHUNK_HEADER_BYTES - 4..CHUNK_HEADER_BYTES] == crc_of(chunk).to_le_bytes();
    (bytes.starts_with(&MAGIC.to_le_bytes()) && version != FORMAT_VERSION && is_sound).then_some(version)
}

/// Verifies a chunk's length and checksum, but not its position in the run.
///
/// # Errors
/// Fails if the chunk is corrupt.
pub fn check(chunk: &[u8]) -> Result<ChunkHeader, ChunkDamage> {
    let head = ChunkHeader::parse(chunk)?;
    if chunk.len() != head.chunk_bytes() {
        return Err(ChunkDamage::Length);
    }
    if crc_of(chunk) != head.crc {
        return Err(ChunkDamage::Checksum);
    }
    Ok(head)
}

/// The expected position of the next chunk in a run.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RunPosition {
    /// The number of preceding chunks.
    pub sequence: u32,
    /// The checksum of the previous chunk.
    pub crc: u32,
    /// Whether the last chunk has been seen.
    pub is_over: bool,
}

impl RunPosition {
    /// Advances past the chunk with this header.
    ///
    /// # Errors
    /// Fails if the chunk is out of sequence.
    pub fn take(&mut self, head: &ChunkHeader) -> Result<(), ChunkDamage> {
        if self.is_over {
            return Err(ChunkDamage::AfterLast);
        }
        if (head.sequence, head.crc_before) != (self.sequence, self.crc) {
            return Err(ChunkDamage::Misplaced);
        }
        *self = RunPosition { sequence: self.sequence + 1, crc: head.crc, is_over: head.is_last };
        Ok(())
    }
}

fn seal(body: &[u8], place: &mut RunPosition, last: bool) -> Bytes {
    assert!(body.len() <= CHUNK_BYTES_MAX - CHUNK_HEADER_BYTES, "a record is no longer than an entry of the log");
    let mut chunk = BytesMut::with_capacity(CHUNK_HEADER_BYTES + body.len());
    chunk.put_u32_le(MAGIC);
    chunk.put_u8(FORMAT_VERSION);
    chunk.put_u8(u8::from(last));
    chunk.put_u32_le(place.sequence);
    chunk.put_u32_le(u32::try_from(body.len()).expect("a body is below 20 MiB"));
    chunk.put_u32_le(place.crc);
    let crc = crc32c::crc32c_append(crc32c::crc32c(&chunk), body);
    chunk.put_u32_le(crc);
    chunk.put_slice(body);
    *place = RunPosition { sequence: place.sequence + 1, crc, is_over: last };
    chunk.freeze()
}

// ---- writing ---------------------------------------------------------------------------------------------------

/// The end of a full or incremental checkpoint run: the applied index of its state, and the checksum of its last chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RunEnd {
    pub index: u64,
    pub crc: u32,
}

/// An iterator over the chunks of one full or incremental checkpoint. It owns its data, so it can be used on any thread
/// for any length of time.
#[derive(Clone, Debug)]
pub struct SnapshotChunks {
    source: Source,
    is_source_empty: bool,
    leases: Leases,
    /// The ID of the last lease written.
    lease: Option<i64>,
    catalog: Catalog,
    /// The key of the last catalog entry written.
    entry: Option<Bytes>,
    chunk_bytes: usize,
    pending: BytesMut,
    records: u64,
    place: RunPosition,
}

#[derive(Clone, Debug)]
enum Source {
    /// A full or base run, which contains the versions in `view` that are older than `before`. `after` is the last
    /// version that has been written.
    Whole { view: Box<View>, before: ChangePosition, after: Option<(Bytes, i64)> },
    /// An incremental run. `versions` has the changed versions in ascending order of (key, revision). `first_unpruned`
    /// is the position of the oldest change whose replaced version compaction has not yet removed.
    Changes { versions: Peekable<IntoIter<KeyValue>>, first_unpruned: ChangePosition },
}

impl SnapshotChunks {
    pub(crate) fn whole(view: View, meta: &[u8]) -> SnapshotChunks {
        let mut pending = BytesMut::new();
        RunHeader::of(view.state(), None, Bytes::copy_from_slice(meta)).put(&mut pending);
        let beside = (view.leases().clone(), view.catalog().clone());
        SnapshotChunks::new(Source::Whole { view: Box::new(view), before: AFTER_ALL, after: None }, beside, pending)
    }

    pub(crate) fn changes(view: &View, mut versions: Vec<KeyValue>, follows: RunEnd, meta: &[u8]) -> SnapshotChunks {
        let mut pending = BytesMut::new();
        let header = RunHeader::of(view.state(), Some(follows), Bytes::copy_from_slice(meta));
        header.put(&mut pending);
        versions.sort_unstable_by(|a, b| (a.key(), a.mod_revision()).cmp(&(b.key(), b.mod_revision())));
        let versions = versions.into_iter().peekable();
        SnapshotChunks::new(
            Source::Changes { versions, first_unpruned: header.first_unpruned },
            (view.leases().clone(), view.catalog().clone()),
            pending,
        )
    }

    fn new(source: Source, (leases, catalog): (Leases, Catalog), pending: BytesMut) -> SnapshotChunks {
        SnapshotChunks {
            source,
            is_source_empty: false,
            leases,
            lease: None,
            catalog,
            entry: None,
            chunk_bytes: CHUNK_BYTES,
            pending,
            records: 0,
            place: RunPosition::default(),
        }
    }

    /// Overrides the target chunk size.
    #[must_use]
    pub fn of_bytes(self, chunk_bytes: usize) -> SnapshotChunks {
        SnapshotChunks { chunk_bytes, ..self }
    }

    /// The position after the chunks returned so far.
    pub fn place(&self) -> RunPosition {
        self.place
    }

    /// Writes records until the body is full. Returns true if no records remain.
    fn fill(&mut self) -> bool {
        let full = self.chunk_bytes.saturating_sub(CHUNK_HEADER_BYTES).max(1);
        self.is_source_empty = self.is_source_empty || self.fill_with_versions(full);
        self.is_source_empty && self.fill_with_leases(full) && self.fill_with_catalog(full)
    }

    fn fill_with_catalog(&mut self, full: usize) -> bool {
        while self.pending.len() < full {
            let Some((key, value)) = self.catalog.next_after(self.entry.as_ref()) else { return true };
            self.pending.put_u8(CATALOG_ENTRY);
            put_bytes(&mut self.pending, key);
            put_bytes(&mut self.pending, value);
            self.records += 1;
            self.entry = Some(key.clone());
        }
        false
    }

    fn fill_with_leases(&mut self, full: usize) -> bool {
        while self.pending.len() < full {
            let Some((id, lease)) = self.leases.next_after(self.lease) else { return true };
            put_lease(&mut self.pending, id, lease);
            self.records += 1;
            self.lease = Some(id);
        }
        false
    }

    fn fill_with_versions(&mut self, full: usize) -> bool {
        match &mut self.source {
            Source::Whole { view, before, after } => {
                let from = after.take();
                let from = from.as_ref().map(|(key, revision)| (&key[..], *revision));
                let mut versions = view.state().store.versions(from).filter(|version| version.at() < *before);
                while self.pending.len() < full {
                    let Some(version) = versions.next() else { return true };
                    put_record(&mut self.pending, version);
                    self.records += 1;
                    if self.pending.len() >= full {
                        *after = Some((version.copy_key(), version.mod_revision()));
                    }
                }
            }
            Source::Changes { versions, first_unpruned } => {
                while self.pending.len() < full {
                    let Some(version) = versions.next() else { return true };
                    // Skip a version that compaction has already removed, since the merge would drop it.
                    let is_gone =
                        versions.peek().is_some_and(|next| next.key() == version.key() && next.at() < *first_unpruned);
                    if !is_gone {
                        put_record(&mut self.pending, &version);
                        self.records += 1;
                    }
                }
            }
        }
        false
    }
}

impl Iterator for SnapshotChunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.place.is_over {
            return None;
        }
        let is_last = self.fill();
        if is_last {
            self.pending.put_u8(END);
            put_u64(&mut self.pending, self.records);
        }
        let chunk = seal(&self.pending, &mut self.place, is_last);
        self.pending.clear();
        Some(chunk)
    }
}

/// The header of a full or incremental checkpoint run. It summarizes the state at the end of that run.
#[derive(Clone, Debug)]
pub struct RunHeader {
    pub applied_index: u64,
    /// The end of the previous run, or `None` for a full or base run.
    pub follows: Option<RunEnd>,
    /// For a base run, the end of the last run that it replaces.
    replaces: Option<RunEnd>,
    pub meta: Bytes,
    applied_term: u64,
    revision: i64,
    compact_revision: i64,
    first_change: Option<ChangePosition>,
    /// The position of the oldest change whose replaced version compaction has not yet removed.
    first_unpruned: ChangePosition,
    size_bytes: u64,
    hash: u64,
    cluster_version: ClusterVersion,
    alarms: BTreeSet<u64>,
}

impl RunHeader {
    fn of(state: &State<TreeStore>, follows: Option<RunEnd>, meta: Bytes) -> RunHeader {
        RunHeader {
            applied_index: state.applied_index,
            follows,
            replaces: None,
            meta,
            applied_term: state.applied_term,
            revision: state.revision,
            compact_revision: state.compact_revision,
            first_change: state.store.first_change(),
            first_unpruned: state.store.first_unpruned().unwrap_or(AFTER_ALL),
            size_bytes: state.size_bytes,
            hash: state.whole_hash(),
            cluster_version: state.cluster_version,
            alarms: state.alarms.clone(),
        }
    }

    /// Whether compaction had removed `version`, which `next` follows in the order of key and revision.
    fn has_removed(&self, version: &KeyValue, next: &KeyValue) -> bool {
        next.at() < self.first_unpruned && version.mod_revision() < next.mod_revision() && version.key() == next.key()
    }

    fn put(&self, out: &mut BytesMut) {
        put_u64(out, self.applied_index);
        let (kind, linked) = match (self.follows, self.replaces) {
            (Some(end), _) => (INCREMENTAL_RUN, end),
            (None, Some(end)) => (BASE_RUN, end),
            (None, None) => (FULL_RUN, RunEnd { index: 0, crc: 0 }),
        };
        out.put_u8(kind);
        put_u64(out, linked.index);
        put_u64(out, u64::from(linked.crc));
        put_u64(out, self.applied_term);
        put_i64(out, self.revision);
        put_i64(out, self.compact_revision);
        out.put_u8(u8::from(self.first_change.is_some()));
        put_at(out, self.first_change.unwrap_or_default());
        put_at(out, self.first_unpruned);
        put_u64(out, self.size_bytes);
        put_u64(out, self.hash);
        put_u64(out, u64::from(self.cluster_version.major));
        put_u64(out, u64::from(self.cluster_version.minor));
        put_u64(out, self.alarms.len() as u64);
        self.alarms.iter().for_each(|member| put_u64(out, *member));
        put_bytes(out, &self.meta);
    }

    fn get(input: &mut &[u8]) -> Result<RunHeader, DecodeError> {
        let applied_index = get_u64(input, "applied index")?;
        let kind = get_u8(input, "run kind")?;
        if kind > BASE_RUN {
            return Err(DecodeError::Tag { field: "run kind", got: kind });
        }
        let linked = RunEnd { index: get_u64(input, "index before")?, crc: get_u32(input, "checksum before")? };
        let applied_term = get_u64(input, "applied term")?;
        let revision = get_i64(input, "revision")?;
        let compact_revision = get_i64(input, "compact revision")?;
        let has_change = get_u8(input, "has change")? != 0;
        let first = get_at(input, "first change")?;
        Ok(RunHeader {
            applied_index,
            follows: (kind == INCREMENTAL_RUN).then_some(linked),
            replaces: (kind == BASE_RUN).then_some(linked),
            applied_term,
            revision,
            compact_revision,
            first_change: has_change.then_some(first),
            first_unpruned: get_at(input, "first unpruned change")?,
            size_bytes: get_u64(input, "size")?,
            hash: get_u64(input, "hash")?,
            cluster_version: ClusterVersion::new(get_u16(input, "major")?, get_u16(input, "minor")?),
            alarms: get_alarms(input)?,
            meta: get_copy(input, "meta")?,
        })
    }
}

fn get_alarms(input: &mut &[u8]) -> Result<BTreeSet<u64>, DecodeError> {
    let got = get_u64(input, "alarm count")?;
    if got > ALARMS_MAX as u64 {
        return Err(DecodeError::TooLarge { field: "alarm count", got, limit: ALARMS_MAX });
    }
    (0..got).map(|_| get_u64(input, "alarm member")).collect()
}

fn put_at(out: &mut BytesMut, (main, sub): ChangePosition) {
    put_i64(out, main);
    put_u64(out, u64::from(sub));
}

fn get_at(input: &mut &[u8], field: &'static str) -> Result<ChangePosition, DecodeError> {
    Ok((get_i64(input, field)?, get_u32(input, field)?))
}

fn put_record(out: &mut BytesMut, version: &KeyValue) {
    let KeyValueFields { key, value, create_revision, mod_revision, sub_revision, version, lease } = version.fields();
    out.put_u8(RECORD);
    put_bytes(out, key);
    put_bytes(out, value);
    put_i64(out, create_revision);
    put_i64(out, mod_revision);
    put_u64(out, u64::from(sub_revision));
    put_i64(out, version);
    put_i64(out, lease);
}

fn put_lease(out: &mut BytesMut, id: i64, lease: Lease) {
    let Lease { ttl, granted_at } = lease;
    out.put_u8(LEASE);
    put_i64(out, id);
    put_i64(out, ttl);
    put_u64(out, granted_at);
}

// ---- reading ---------------------------------------------------------------------------------------------------

fn get_record(input: &mut &[u8]) -> Result<KeyValue, DecodeError> {
    Ok(KeyValue::new(KeyValueFields {
        key: get_slice(input, "key")?,
        value: get_slice(input, "value")?,
        create_revision: get_i64(input, "create revision")?,
        mod_revision: get_i64(input, "mod revision")?,
        sub_revision: get_u32(input, "sub-revision")?,
        version: get_i64(input, "version")?,
        lease: get_i64(input, "lease")?,
    }))
}

fn get_lease(input: &mut &[u8]) -> Result<(i64, Lease), DecodeError> {
    let id = get_i64(input, "lease")?;
    Ok((id, Lease { ttl: get_i64(input, "ttl")?, granted_at: get_u64(input, "index of the grant")? }))
}

/// Copies the bytes, because a slice would keep the whole chunk in memory.
fn get_copy(input: &mut &[u8], field: &'static str) -> Result<Bytes, DecodeError> {
    get_slice(input, field).map(Bytes::copy_from_slice)
}

fn get_slice<'a>(input: &mut &'a [u8], field: &'static str) -> Result<&'a [u8], DecodeError> {
    let len = usize::try_from(get_u64(input, field)?).unwrap_or(usize::MAX);
    let (bytes, rest) = input.split_at_checked(len).ok_or(DecodeError::Short { field })?;
    *input = rest;
    Ok(bytes)
}

fn get_u32(input: &mut &[u8], field: &'static str) -> Result<u32, DecodeError> {
    let got = get_u64(input, field)?;
    u32::try_from(got).map_err(|_| DecodeError::TooLarge { field, got, limit: u32::MAX as usize })
}

/// A verified and decoded chunk. Its position in the run has not been checked yet.
#[derive(Debug)]
pub struct DecodedChunk {
    head: ChunkHeader,
    header: Option<RunHeader>,
    versions: Vec<KeyValue>,
    leases: Vec<(i64, Lease)>,
    catalog: Vec<(Bytes, Bytes)>,
    /// The sum of the versions' hashes.
    hash: u64,
    size_bytes: u64,
    /// The record count that the end mark of the run declares.
    promised: Option<u64>,
}

/// Verifies and decodes one chunk. This function does most of the work of loading and has no side effects, so chunks
/// can be decoded in parallel. `at` is the chunk number for error messages.
///
/// # Errors
/// Fails if the chunk is corrupt.
pub fn decode(chunk: &[u8], at: u32) -> Result<DecodedChunk, RestoreError> {
    let head = check(chunk).map_err(|found| RestoreError::Chunk { sequence: at, found })?;
    let input = &mut &chunk[CHUNK_HEADER_BYTES..];
    let header = if head.sequence == 0 { Some(RunHeader::get(input)?) } else { None };
    let mut decoded = DecodedChunk {
        head,
        header,
        versions: Vec::new(),
        leases: Vec::new(),
        catalog: Vec::new(),
        hash: 0,
        size_bytes: 0,
        promised: None,
    };
    while !input.is_empty() && decoded.promised.is_none() {
        match get_u8(input, "record")? {
            RECORD => decoded.take(get_record(input)?)?,
            LEASE => decoded.leases.push(get_lease(input)?),
            CATALOG_ENTRY => {
                let (key, value) = (get_copy(input, "catalog key")?, get_copy(input, "catalog value")?);
                if key.is_empty() {
                    return Err(DecodeError::Short { field: "catalog key" }.into());
                }
                decoded.catalog.push((key, value));
            }
            END if head.is_last => decoded.promised = Some(get_u64(input, "record count")?),
            got => return Err(DecodeError::Tag { field: "record", got }.into()),
        }
    }
    if input.is_empty() { Ok(decoded) } else { Err(DecodeError::Trailing { left: input.len() }.into()) }
}

impl DecodedChunk {
    /// If this is the first chunk of an incremental run, returns the end of the run that it follows.
    pub fn follows(&self) -> Option<RunEnd> {
        self.header.as_ref()?.follows
    }

    /// The number of records in the chunk.
    pub fn record_count(&self) -> usize {
        self.versions.len() + self.leases.len() + self.catalog.len()
    }

    /// Replaces each version that `view` also holds with a reference to the copy in `view`, so that a member can load a
    /// snapshot without keeping two copies of its unchanged keys in memory.
    pub fn share_with(&mut self, view: &View) {
        for version in &mut self.versions {
            if let Some(held) = view.state().store.at(version.key(), version.mod_revision())
                && *held == *version
            {
                *version = held.clone();
            }
        }
    }

    fn take(&mut self, version: KeyValue) -> Result<(), RestoreError> {
        if self.versions.last().is_some_and(|before| !is_after(before, &version)) {
            return Err(RestoreError::Order);
        }
        self.hash = self.hash.wrapping_add(hash::of_version(&version));
        self.size_bytes += version.size_bytes();
        self.versions.push(version);
        Ok(())
    }
}

fn is_after(before: &KeyValue, version: &KeyValue) -> bool {
    (before.key(), before.mod_revision()) < (version.key(), version.mod_revision())
}

/// The full or incremental checkpoint run that is currently being read.
#[derive(Default, Debug)]
struct TakenRun {
    place: RunPosition,
    header: Option<RunHeader>,
    last: Option<KeyValue>,
    /// The versions of an incremental run that are not yet in [`Restorer::changes`].
    changes: Vec<KeyValue>,
    leases: Leases,
    catalog: Catalog,
    records: u64,
}

impl TakenRun {
    fn take(&mut self, decoded: &mut DecodedChunk) -> Result<(), RestoreError> {
        let sequence = self.place.sequence;
        self.place.take(&decoded.head).map_err(|found| RestoreError::Chunk { sequence, found })?;
        if let Some(header) = decoded.header.take() {
            self.header = Some(header);
        }
        if let (Some(before), Some(first)) = (&self.last, decoded.versions.first())
            && !is_after(before, first)
        {
            return Err(RestoreError::Order);
        }
        for (id, lease) in &decoded.leases {
            if self.leases.insert(*id, *lease).is_some() {
                return Err(RestoreError::Order);
            }
        }
        self.records += decoded.record_count() as u64;
        for (key, value) in decoded.catalog.drain(..) {
            if self.catalog.restore(key, value).is_some() {
                return Err(RestoreError::Order);
            }
        }
        self.last = decoded.versions.last().cloned().or(self.last.take());
        match decoded.promised {
            Some(wanted) if wanted != self.records => {
                Err(RestoreError::Promise { field: "record count", wanted, got: self.records })
            }
            None if decoded.head.is_last => Err(DecodeError::Short { field: "end mark" }.into()),
            Some(_) | None => Ok(()),
        }
    }
}

/// Builds a state machine from decoded checkpoint chunks. Push the incremental runs first, from newest to oldest, and
/// then the full run on which they are based. The chunks of the full run are merged with the changes as they arrive.
/// In this order, a compacted version arrives after the change that replaced it, and can be dropped early. Loading
/// therefore needs little more memory than the final state, however large the state was in between.
///
/// # Errors
/// After an error, the restorer must be discarded.
#[derive(Default, Debug)]
pub struct Restorer {
    run: TakenRun,
    /// The header and end of each completed run.
    ended: Vec<(RunHeader, RunEnd)>,
    /// The leases of the newest run. `catalog` also comes from that run.
    leases: Leases,
    catalog: Catalog,
    changes: SortedRuns,
    /// The size of `changes` after their obsolete versions were last dropped.
    pruned_bytes: u64,
    hash: u64,
    size_bytes: u64,
    merge: Option<Merge>,
}

impl Restorer {
    /// Adds the next chunk.
    pub fn push(&mut self, mut decoded: DecodedChunk) -> Result<(), RestoreError> {
        if self.run.place.is_over {
            if self.merge.is_some() {
                let sequence = self.run.place.sequence;
                return Err(RestoreError::Chunk { sequence, found: ChunkDamage::AfterLast });
            }
            self.end_run();
        }
        let state_bytes = self.ended.first().map_or(0, |(newest, _)| newest.size_bytes).max(self.pruned_bytes);
        let full_run = decoded.header.as_ref().filter(|header| header.follows.is_none());
        let expected_bytes = self.size_bytes.saturating_add(full_run.map_or(0, |header| header.size_bytes));
        // The margin limits how often the changes are pruned. The merge drops the obsolete versions that remain.
        if self.merge.is_none() && expected_bytes > state_bytes + state_bytes / 16 {
            self.prune_changes();
        }
        self.run.take(&mut decoded)?;
        self.hash = self.hash.wrapping_add(decoded.hash);
        self.size_bytes += decoded.size_bytes;
        let header = self.run.header.as_ref().expect("the first chunk of a run has a header");
        if header.follows.is_some() {
            self.run.changes.append(&mut decoded.versions);
            return Ok(());
        }
        if self.merge.is_none() {
            let index = header.applied_index;
            if header.replaces.is_some() && self.ended.first().is_none_or(|(_, end)| end.index < index) {
                return Err(RestoreError::IncompleteBase { index });
            }
            let newest = self.ended.first().map_or(header, |(newest, _)| newest);
            self.merge = Some(Merge::new(newest.clone(), std::mem::take(&mut self.changes)));
        }
        let merge = self.merge.as_mut().expect("the merge was initialized above");
        decoded.versions.into_iter().try_for_each(|version| merge.push(version))
    }

    /// Drops the changes that compaction had removed by the end of the newest run.
    fn prune_changes(&mut self) {
        let Some((newest, _)) = self.ended.first() else { return };
        self.changes.push(std::mem::take(&mut self.run.changes));
        let mut kept = Vec::new();
        for next in &mut self.changes {
            if let Some(removed) = kept.pop_if(|version| newest.has_removed(version, &next)) {
                self.hash = self.hash.wrapping_sub(hash::of_version(&removed));
                self.size_bytes -= removed.size_bytes();
            }
            kept.push(next);
        }
        self.changes.push(kept);
        self.pruned_bytes = self.size_bytes;
    }

    fn end_run(&mut self) {
        let run = std::mem::take(&mut self.run);
        let header = run.header.expect("a completed snapshot run has a header");
        let end = RunEnd { index: header.applied_index, crc: run.place.crc };
        // Keep the leases and the catalog of the newest run.
        if self.ended.is_empty() {
            (self.leases, self.catalog) = (run.leases, run.catalog);
        }
        self.changes.push(run.changes);
        self.ended.push((header, end));
    }

    /// Returns the verified state and the metadata of the newest run.
    pub(crate) fn into_state(mut self) -> Result<(State<TreeStore>, Bytes), RestoreError> {
        let chunks = self.run.place.sequence;
        let (true, Some(merge)) = (self.run.place.is_over, self.merge.take()) else {
            return Err(RestoreError::Truncated { chunks });
        };
        self.end_run();
        let ((first, whole), changes) = self.ended.split_last().expect("end_run added a run");
        let mut end = first.replaces.unwrap_or(*whole);
        for (header, next) in changes.iter().rev() {
            if header.follows != Some(end) {
                return Err(RestoreError::Chain);
            }
            end = *next;
        }
        merge.finish(self.hash, self.size_bytes, self.leases, self.catalog)
    }
}

/// Merges the incremental changes into the full run, one key at a time.
#[derive(Debug)]
struct Merge {
    header: RunHeader,
    changes: Peekable<SortedRuns>,
    /// The versions of the key that is currently being merged.
    group: Vec<KeyValue>,
    loader: Loader,
    /// The sum of the hashes of the versions that the merge has dropped.
    hash: u64,
    size_bytes: u64,
    pruned: usize,
    /// The keys of each lease, ascending. They are copied while their versions are in the processor's cache.
    leased: BTreeMap<i64, Vec<Bytes>>,
}

impl Merge {
    fn new(header: RunHeader, changes: SortedRuns) -> Merge {
        let loader = Loader::new(header.first_change);
        let changes = changes.peekable();
        Merge { header, changes, group: Vec::new(), loader, hash: 0, size_bytes: 0, pruned: 0, leased: BTreeMap::new() }
    }

    fn push(&mut self, version: KeyValue) -> Result<(), RestoreError> {
        while let Some(change) = self.changes.next_if(|change| change.key() < version.key()) {
            self.add(change)?;
        }
        self.add(version)
    }

    fn add(&mut self, version: KeyValue) -> Result<(), RestoreError> {
        match self.group.last() {
            Some(last) if last.key() != version.key() => self.end_key(),
            Some(last) if last.mod_revision() >= version.mod_revision() => return Err(RestoreError::Order),
            Some(_) | None => {}
        }
        if let Some(replaced) = self.group.pop_if(|last| self.header.has_removed(last, &version)) {
            self.hash = self.hash.wrapping_add(hash::of_version(&replaced));
            self.size_bytes += replaced.size_bytes();
        }
        self.group.push(version);
        Ok(())
    }

    /// Finishes the current key, dropping the tombstones that compaction had removed.
    fn end_key(&mut self) {
        let first = self.header.first_change.unwrap_or(AFTER_ALL);
        let mut versions = self.group.drain(..).peekable();
        while let Some(version) = versions.next() {
            let at = version.at();
            if version.is_tombstone() && at < first {
                self.hash = self.hash.wrapping_add(hash::of_version(&version));
                self.size_bytes += version.size_bytes();
                continue;
            }
            self.pruned += usize::from(first <= at && at < self.header.first_unpruned);
            // No separate check for a deleted key is needed, because a tombstone has no lease.
            if versions.peek().is_none() && version.lease() != 0 {
                self.leased.entry(version.lease()).or_insert_with(|| Vec::with_capacity(1)).push(version.copy_key());
            }
            self.loader.push(version);
        }
    }

    fn finish(
        mut self,
        hash: u64,
        size_bytes: u64,
        leases: Leases,
        catalog: Catalog,
    ) -> Result<(State<TreeStore>, Bytes), RestoreError> {
        while let Some(change) = self.changes.next() {
            self.add(change)?;
        }
        self.end_key();
        let mut leased_keys = LeasedKeys::default();
        // Inserting in the order of the index avoids most cache misses.
        for (id, keys) in self.leased {
            leases.get(id).ok_or(RestoreError::Lease { id })?;
            keys.into_iter().for_each(|key| leased_keys.attach(id, key));
        }
        let hash = leases.iter().fold(hash, |hash, (id, lease)| hash.wrapping_add(lease.hash(id)));
        let hash = catalog.entries().fold(hash, |hash, (key, value)| hash.wrapping_add(hash::of_entry(key, value)));
        let size_bytes = size_bytes + leases.len() as u64 * LEASE_BYTES;
        let size_bytes = catalog.entries().fold(size_bytes, |sum, (key, value)| sum + catalog::entry_bytes(key, value));
        let header = self.header;
        let state = State {
            store: self.loader.finish(self.pruned),
            applied_index: header.applied_index,
            applied_term: header.applied_term,
            revision: header.revision,
            compact_revision: header.compact_revision,
            hash: hash.wrapping_sub(self.hash),
            size_bytes: size_bytes - self.size_bytes,
            cluster_version: header.cluster_version,
            alarms: header.alarms,
            leases,
            leased_keys,
            catalog,
        };
        let promises = [("size", header.size_bytes, state.size_bytes), ("state hash", header.hash, state.whole_hash())];
        for (field, wanted, got) in promises {
            if wanted != got {
                return Err(RestoreError::Promise { field, wanted, got });
            }
        }
        Ok((state, header.meta))
    }
}

/// Whether `start` is the beginning of a run that was written in a later format, or at a cluster version above
/// `version`. Returns false if `start` is damaged, or ends before the run header does.
pub fn is_newer_than(start: &[u8], version: ClusterVersion) -> bool {
    let Some((head, mut body)) = start.split_at_checked(CHUNK_HEADER_BYTES) else { return false };
    let is_newer_format = head[VERSION_AT] > FORMAT_VERSION;
    head.starts_with(&MAGIC.to_le_bytes())
        && (is_newer_format || RunHeader::get(&mut body).is_ok_and(|header| header.cluster_version > version))
}

/// Loads a full run that was split into parts at arbitrary offsets. Returns `None` if it is damaged or incomplete.
pub(crate) fn load_seed(parts: &[Bytes]) -> Option<State<TreeStore>> {
    let (mut restorer, mut unread) = (Restorer::default(), BytesMut::new());
    for part in parts {
        unread.put_slice(part);
        while unread.len() >= CHUNK_HEADER_BYTES {
            let head = ChunkHeader::parse(&unread).ok()?;
            let Some(chunk) = unread.get(..head.chunk_bytes()) else { break };
            restorer.push(decode(chunk, head.sequence).ok()?).ok()?;
            unread.advance(head.chunk_bytes());
        }
    }
    restorer.into_state().ok().filter(|_| unread.is_empty()).map(|(state, _)| state)
}

impl View {
    /// An upper estimate of the file size of a full run. It takes O(log n).
    pub fn full_run_bytes(&self) -> u64 {
        let store = &self.state().store;
        let versions_min = store.count(&KeyRange::all(), self.revision()).max(store.change_count()) as u64;
        self.size_bytes() - versions_min * (VERSION_OVERHEAD_BYTES - RECORD_OVERHEAD_BYTES) + RUN_OVERHEAD_BYTES
    }

    /// Estimates the space that it takes to delete and compact all keys: the tombstones and leases in the next full
    /// run, and one byte for each change, for the log entries that free them in steps.
    pub fn deletion_bytes(&self) -> u64 {
        let store = &self.state().store;
        let (keys, changes) = (store.usage(&KeyRange::all()).keys, store.change_count() as u64);
        let tombstone_bytes = keys * RECORD_OVERHEAD_BYTES + store.living_key_bytes();
        tombstone_bytes + self.leases().len() as u64 * LEASE_BYTES + keys + changes
    }

    /// An upper estimate of the file size of an incremental run with these changes. Every run repeats the leases and
    /// the catalog.
    pub fn incremental_run_bytes(&self, changes: &[KeyValue]) -> u64 {
        let catalog_bytes: u64 = self.catalog().entries().map(|(key, value)| catalog::entry_bytes(key, value)).sum();
        let change_bytes: u64 = changes.iter().map(KeyValue::size_bytes).sum();
        change_bytes + catalog_bytes + self.leases().len() as u64 * LEASE_RECORD_BYTES + RUN_OVERHEAD_BYTES
    }

    /// Serializes the state as a full run. `meta` is stored with it and returned by [`crate::Machine::restore`].
    pub fn snapshot_chunks(&self, meta: &[u8]) -> SnapshotChunks {
        SnapshotChunks::whole(self.clone(), meta)
    }

    /// Serializes a base run that replaces all runs up to `replaces`. `before` is the position of the first change
    /// after that run. Only releases that support cluster version 0.6 can read the result.
    pub fn base_chunks(&self, replaces: RunEnd, before: ChangePosition) -> SnapshotChunks {
        let mut pending = BytesMut::new();
        RunHeader { replaces: Some(replaces), ..RunHeader::of(self.state(), None, Bytes::new()) }.put(&mut pending);
        let source = Source::Whole { view: Box::new(self.clone()), before, after: None };
        SnapshotChunks::new(source, (Leases::default(), Catalog::default()), pending)
    }

    /// Serializes an incremental run, which covers the changes between the end of the run `follows` and this view.
    /// `changes` must contain all of those changes, in any order, as reported by [`crate::Applied::events`].
    pub fn change_chunks(&self, changes: Vec<KeyValue>, follows: RunEnd, meta: &[u8]) -> SnapshotChunks {
        SnapshotChunks::changes(self, changes, follows, meta)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Machine, Put};

    #[test]
    fn loading_does_not_repeat_an_earlier_peak_of_the_state() {
        let (mut machine, mut restorer, mut runs) = (Machine::new(), Restorer::default(), Vec::new());
        let whole: Vec<Bytes> = machine.view().snapshot_chunks(b"").collect();
        let mut follows = RunEnd { index: 0, crc: check(&whole[0]).expect("a chunk").crc };
        for index in 1..=21 {
            let put = Command::Put(Put { key: "hot".into(), value: vec![0; 10_000].into(), ..Put::default() });
            let command = if index <= 20 { put } else { Command::Compact { revision: machine.revision() } };
            let changes = machine.apply(index, 1, Some(&command)).events.into_iter().map(|event| event.kv).collect();
            let mut chunks = machine.view().change_chunks(changes, follows, b"");
            runs.push(Vec::from_iter(&mut chunks));
            follows = RunEnd { index, crc: chunks.place().crc };
        }
        for chunk in runs.iter().rev().flatten() {
            restorer.push(decode(chunk, 0).expect("a chunk")).expect("fits");
            assert!(restorer.size_bytes < 30_000, "{} bytes are in memory", restorer.size_bytes);
        }
        restorer.push(decode(&whole[0], 0).expect("a chunk")).expect("fits");
        assert_eq!(restorer.into_state().expect("loads").0.whole_hash(), machine.state_hash());
    }
}
