//! Rebuilds corrupt batches byte for byte, using their readable parts, the headers of neighboring batches, and entries
//! from other members.
//!
//! A rebuilt batch is accepted only if it matches a stored checksum: either the checksum in its own header, or the copy
//! in the `chain` field of the next batch's header. Otherwise the log stays corrupt and cannot be opened. Repair
//! therefore never invents a vote, a snapshot position or a truncation, and does not affect Raft's safety. This module
//! accesses only the disk; the caller fetches entries from other members.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use quorate_raft::types::{Entry, HardState, Index, MemberId, Payload, Record, SnapshotMeta, Term};

use crate::disk::Disk;
use crate::durable_end::END_NAME;
use crate::error::{DirectoryOwner, LogError, is_shortage};
use crate::format::{
    BLOCK_BYTES, BatchEntries, BatchHeader, HEADER_BYTES, MetaSlot, SegmentHeader, StoredRecord, batch_len_bytes,
    decode_records, encode_record, first_batch_seed,
};
use crate::log::{Options, SPARE_NAME, UNFINISHED_SUFFIX, failed, segment_name};
use crate::recover::{Meta, check_meta, corrupt, live_segments, read_end, read_meta};
use crate::reserve::{RESERVE_NAME, ZEROED_RESERVE_NAME};
use crate::segment::{SegmentStart, fill_unnamed, replace_log};

/// Suffix of the copy that is kept of each damaged file.
pub const ASIDE_SUFFIX: &str = ".damaged";
/// Maximum number of candidate reconstructions that are tried for one batch body.
const TRIES_MAX: u32 = 20_000;
/// Maximum number of lost votes, truncations and snapshot marks that the repair infers for one batch.
const INFERRED_MAX: u32 = 2;
/// Limits the work spent on large batches. Checking a candidate batch body counts as one extra attempt toward
/// `TRIES_MAX` for every `COST_BYTES` of its length.
const COST_BYTES: usize = 64 << 10;
/// The maximum number of terms to try when rebuilding a lost vote record that has been superseded by later votes.
const TERMS_MAX: u64 = 64;

/// An inclusive range of entries that must be fetched from another member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct MissingEntries {
    pub first: Index,
    pub last: Index,
}

/// Describes a rebuilt batch or header, for logging.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RepairNote {
    pub file: String,
    pub offset_bytes: u64,
    pub what: String,
}

/// The result of [`Repair::examine`].
#[derive(Debug)]
pub enum RepairStatus {
    /// No durable data is damaged.
    Intact,
    /// The repair needs entries from another member. Pass them to [`Repair::offer`], then call [`Repair::examine`]
    /// again.
    NeedsEntries(Vec<MissingEntries>),
    /// [`Repair::write`] can repair every damaged file.
    Repairable(Vec<RepairNote>),
}

/// A repair in progress. It changes nothing on disk until [`Repair::write`].
#[derive(Debug)]
pub struct Repair {
    options: Options,
    /// Snapshot positions to try when a lost snapshot mark record must be rebuilt. The caller derives them from the
    /// initial configuration and the checkpoints.
    hints: Vec<SnapshotMeta>,
    offered: BTreeMap<Index, Vec<Entry>>,
    rebuilt: Vec<(String, Vec<u8>)>,
    rewrite: Option<Rewrite>,
    /// Whether the log is open for writing, in which case its active segment is skipped.
    is_in_use: bool,
    identity: Option<DirectoryOwner>,
    /// See [`Repair::rely_on`].
    checkpoint: Option<SnapshotMeta>,
}

impl Repair {
    pub fn new(options: Options, hints: Vec<SnapshotMeta>) -> Repair {
        Repair {
            options,
            hints,
            offered: BTreeMap::new(),
            rebuilt: Vec::new(),
            rewrite: None,
            is_in_use: false,
            identity: None,
            checkpoint: None,
        }
    }

    /// Creates a repair for an open log. It examines only finished segments, which are no longer written.
    pub fn of_finished_segments(options: Options, hints: Vec<SnapshotMeta>) -> Repair {
        Repair { is_in_use: true, ..Repair::new(options, hints) }
    }

    /// The owner of the log, known after [`Repair::examine`].
    pub fn identity(&self) -> Option<DirectoryOwner> {
        self.identity
    }

    /// Adds entries from another member as candidate replacements for damaged entries. They are used only if they match
    /// this log's checksums. Returns whether any of them is new.
    pub fn offer(&mut self, entries: Vec<Entry>) -> bool {
        let mut is_new = false;
        for entry in entries {
            let known = self.offered.entry(entry.index).or_default();
            if !known.contains(&entry) {
                known.push(entry);
                is_new = true;
            }
        }
        is_new
    }

    /// Lets the repair give up damaged entries that this durable checkpoint covers, although the log still retains them
    /// for slow followers.
    pub fn rely_on(&mut self, checkpoint: SnapshotMeta) {
        self.checkpoint = Some(checkpoint);
    }

    /// Reads the whole log and rebuilds what it can. Changes nothing on disk.
    ///
    /// # Errors
    /// Returns `Corrupt` if some damage cannot be repaired, even with entries from other members.
    pub fn examine<D: Disk>(
        &mut self,
        disk: &mut D,
        expected: Option<&DirectoryOwner>,
    ) -> Result<RepairStatus, LogError> {
        let options = self.options;
        self.rebuilt.clear();
        let names = disk.list().map_err(failed("listing", "."))?;
        let meta = read_meta(disk)?;
        disk.close(meta.file);
        let (_, newest) = check_meta(&meta, expected)?;
        self.identity = Some(newest.identity);
        let ids = live_segments(&names)?;
        let mut known = KnownLog::new(&options, &meta, newest, read_end(disk, newest.identity)?.position, self);
        let (mut rewritten, mut rebuilt, mut damaged) = (Vec::new(), Vec::new(), Vec::new());
        let mut before: Option<End> = None;
        let mut next = ids.first().map(|id| read_segment(disk, *id)).transpose()?;
        for (position, id) in ids.iter().enumerate() {
            let Some((mut bytes, unreadable)) = next.take() else { break };
            if self.is_in_use && position + 1 == ids.len() {
                break;
            }
            next = ids.get(position + 1).map(|id| read_segment(disk, *id)).transpose()?;
            let after = next.as_ref().map(|(bytes, _)| After::of(bytes, *id + 1, &known));
            let (name, lost_before) = (segment_name(*id), known.lost.len());
            let mut walk = SegmentRepair {
                name: name.clone(),
                id: *id,
                bytes: &mut bytes,
                known: &mut known,
                rewritten: Vec::new(),
            };
            let end = walk.mend(before.as_ref(), after.as_ref(), &unreadable)?;
            let found = std::mem::take(&mut walk.rewritten);
            if !found.is_empty() || known.lost.len() > lost_before {
                damaged.push(name.clone());
            }
            if !found.is_empty() {
                rewritten.extend(found);
                rebuilt.push((name, bytes));
            }
            before = Some(end);
        }
        self.checkpoint.iter().for_each(|checkpoint| known.advance_mark(checkpoint));
        let lost = std::mem::take(&mut known.lost);
        let is_dead = |forgotten: &Forgotten| !self.is_in_use && known.is_dead(forgotten);
        let alive: Vec<&Forgotten> = lost.iter().filter(|forgotten| !is_dead(forgotten)).collect();
        let mut wanted: Vec<MissingEntries> = alive.iter().filter_map(|forgotten| forgotten.wanted).collect();
        if let Some(hopeless) = alive.iter().find(|forgotten| forgotten.wanted.is_none()) {
            return Err(corrupt(&hopeless.file, hopeless.at as u64, hopeless.why.clone()));
        }
        if !wanted.is_empty() {
            wanted.sort_unstable();
            wanted.dedup();
            return Ok(RepairStatus::NeedsEntries(wanted));
        }
        let rewrite = match before {
            Some(end) if !lost.is_empty() => Some(known.rewrite(&ids, &damaged, end)?),
            Some(_) | None => None,
        };
        for forgotten in &lost {
            let what = format!("batch {} is no longer needed: the snapshot covers all of its entries", forgotten.seq);
            rewritten.push(RepairNote { file: forgotten.file.clone(), offset_bytes: forgotten.at as u64, what });
        }
        (self.rebuilt, self.rewrite) = (rebuilt, rewrite);
        Ok(if rewritten.is_empty() { RepairStatus::Intact } else { RepairStatus::Repairable(rewritten) })
    }

    /// Saves a copy of each damaged file and atomically replaces it with the rebuilt version.
    ///
    /// # Durability
    /// The repaired files are durable when this method returns.
    pub fn write<D: Disk>(&mut self, disk: &mut D) -> Result<(), LogError> {
        // On a full volume, the rebuilt segment takes the space of the preallocated files. An open log still uses them.
        let longest =
            self.rebuilt.iter().map(|(_, bytes)| bytes.len() as u64).fold(self.options.segment_bytes, u64::max);
        for name in [SPARE_NAME, RESERVE_NAME, ZEROED_RESERVE_NAME] {
            if !self.is_in_use && disk.free_bytes().is_ok_and(|free| free < longest) {
                let _ = disk.remove(name);
            }
        }
        if let Some(rewrite) = self.rewrite.take() {
            return rewrite.write(disk, &self.options);
        }
        for (name, bytes) in std::mem::take(&mut self.rebuilt) {
            let (damaged, _) = read_whole(disk, &name)?;
            put_aside(disk, &name, &damaged)?;
            replace(disk, &name, &bytes)?;
        }
        Ok(())
    }
}

/// Saves a copy of a damaged file for diagnosis. If there is no space for it, the repair continues without it.
fn put_aside<D: Disk>(disk: &mut D, name: &str, bytes: &[u8]) -> Result<(), LogError> {
    // The rebuilt file must still fit afterwards.
    if disk.free_bytes().is_ok_and(|free| free < 2 * bytes.len() as u64) {
        return Ok(());
    }
    let aside = format!("{name}{ASIDE_SUFFIX}");
    let unfinished = format!("{aside}{UNFINISHED_SUFFIX}");
    match write_new(disk, &unfinished, bytes) {
        Ok(()) => disk.rename(&unfinished, &aside).map_err(failed("renaming", &aside)),
        Err(LogError::NoSpace { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

fn replace<D: Disk>(disk: &mut D, name: &str, bytes: &[u8]) -> Result<(), LogError> {
    let unfinished = format!("{name}{UNFINISHED_SUFFIX}");
    write_new(disk, &unfinished, bytes)?;
    disk.rename(&unfinished, name).map_err(failed("renaming", name))?;
    disk.sync_dir().map_err(failed("flushing the directory after repairing", name))
}

fn write_new<D: Disk>(disk: &mut D, name: &str, bytes: &[u8]) -> Result<(), LogError> {
    // Remove any file left by a crashed attempt. If the removal fails, `create` reports an error.
    let _ = disk.remove(name);
    let len_bytes = bytes.len() as u64;
    let file = match disk.create(name, len_bytes) {
        Ok(file) => file,
        Err(source) if is_shortage(&source) => {
            let _ = disk.remove(name);
            return Err(LogError::NoSpace { file: name.to_owned(), wanted_bytes: len_bytes, source });
        }
        Err(source) => return Err(failed("creating", name)(source)),
    };
    fill_unnamed(disk, file, name, len_bytes, bytes)??;
    disk.close(file);
    Ok(())
}

/// Returns the contents of a file, and the offsets of the blocks that the disk cannot read.
fn read_whole<D: Disk>(disk: &mut D, name: &str) -> Result<(Vec<u8>, Vec<usize>), LogError> {
    let file = disk.open(name).map_err(failed("opening", name))?;
    disk.sync_and_forget(file).map_err(failed("flushing", name))?;
    let len_bytes = disk.len_bytes(file).map_err(failed("measuring", name))?;
    let mut bytes = vec![0u8; len_bytes as usize];
    let mut unreadable = Vec::new();
    if disk.read_at(file, 0, &mut bytes).is_err() {
        // Retry block by block, and treat unreadable blocks as zeroed.
        for (at, block) in bytes.chunks_mut(BLOCK_BYTES).enumerate() {
            if disk.read_at(file, (at * BLOCK_BYTES) as u64, block).is_err() {
                block.fill(0);
                unreadable.push(at * BLOCK_BYTES);
            }
        }
    }
    disk.close(file);
    Ok((bytes, unreadable))
}

fn read_segment<D: Disk>(disk: &mut D, id: u64) -> Result<(Vec<u8>, Vec<usize>), LogError> {
    read_whole(disk, &segment_name(id))
}

/// Information about the log that is carried across segments during a repair.
struct KnownLog<'a> {
    identity: DirectoryOwner,
    newest: MetaSlot,
    /// Every batch up to this sequence number was durable, and so was its term and vote in the meta file.
    durable_seq: u64,
    nonces: Vec<u64>,
    /// Whether both meta slots are readable.
    has_both_slots: bool,
    slot_hards: Vec<HardState>,
    hints: &'a [SnapshotMeta],
    offered: &'a BTreeMap<Index, Vec<Entry>>,
    /// All members that this member may have voted for.
    voters: BTreeSet<MemberId>,
    state: RecordedState,
    /// The entries after the snapshot mark that have been read so far.
    entries: Vec<Entry>,
    hard_seq: u64,
    mark_seq: u64,
    lost: Vec<Forgotten>,
}

/// A batch that could not be rebuilt. The log can do without this batch if a later snapshot covers all of its entries.
struct Forgotten {
    file: String,
    at: usize,
    seq: u64,
    /// An upper bound on the log's last index after this batch was written.
    last_index: Index,
    wanted: Option<MissingEntries>,
    why: String,
}

impl<'a> KnownLog<'a> {
    fn new(options: &Options, meta: &Meta, newest: MetaSlot, recorded_seq: u64, repair: &'a Repair) -> KnownLog<'a> {
        let slots: Vec<&MetaSlot> = meta.slots.iter().flatten().collect();
        let mut nonces: Vec<u64> = slots.iter().map(|slot| slot.boot_nonce).collect();
        nonces.push(options.boot_nonce);
        let mut voters: BTreeSet<MemberId> = slots.iter().filter_map(|slot| slot.hard.vote).collect();
        voters.insert(MemberId(newest.identity.member_id));
        voters.extend(repair.hints.iter().flat_map(|meta| meta.config.members.keys().copied()));
        KnownLog {
            identity: newest.identity,
            newest,
            durable_seq: newest.durable_seq.max(recorded_seq),
            nonces,
            has_both_slots: slots.len() == meta.slots.len(),
            slot_hards: slots.iter().map(|slot| slot.hard).collect(),
            hints: &repair.hints,
            offered: &repair.offered,
            voters,
            state: RecordedState::default(),
            entries: Vec::new(),
            hard_seq: 0,
            mark_seq: 0,
            lost: Vec::new(),
        }
    }

    fn take(&mut self, record: &StoredRecord, seq: u64) {
        match record {
            StoredRecord::HardState(hard) => {
                self.voters.extend(hard.vote);
                self.hard_seq = seq;
            }
            StoredRecord::Append(entries) => {
                for entry in entries {
                    if let Payload::Config(config) = &entry.payload {
                        self.voters.extend(config.members.keys());
                    }
                }
                self.entries.extend(entries.iter().cloned());
            }
            StoredRecord::Mark { meta, keeps } => {
                self.voters.extend(meta.config.members.keys());
                self.entries.retain(|entry| *keeps && entry.index > meta.index);
                self.mark_seq = seq;
            }
            StoredRecord::TruncateTo(index) => self.entries.retain(|entry| entry.index <= *index),
        }
        self.state.take(record);
    }

    /// Continues as if the log ended with a mark at `checkpoint`, if that entry was read after the last lost batch.
    fn advance_mark(&mut self, checkpoint: &SnapshotMeta) {
        if self.entries.iter().any(|entry| entry.position() == checkpoint.position()) {
            self.take(&StoredRecord::Mark { meta: checkpoint.clone(), keeps: true }, u64::MAX);
        }
    }

    /// Records an unrecoverable batch and continues as if the log started after it.
    fn forget(&mut self, forgotten: Forgotten) {
        self.lost.push(forgotten);
        self.entries.clear();
        self.state.next = None;
    }

    /// Whether a batch that could not be rebuilt is no longer needed. Two conditions must hold. A later snapshot mark
    /// covers all entries up to the end of the batch. In addition, both slots of the meta file are readable, and the
    /// file's term and vote are at least as recent as the batch.
    fn is_dead(&self, forgotten: &Forgotten) -> bool {
        let mark = self.state.mark.as_ref().map_or(0, |mark| mark.index);
        self.mark_seq > forgotten.seq
            && forgotten.last_index <= mark
            && self.has_both_slots
            && self.durable_seq >= forgotten.seq
    }

    /// Prepares to rewrite the log as one new segment.
    fn rewrite(&self, ids: &[u64], damaged: &[String], end: End) -> Result<Rewrite, LogError> {
        let file = damaged.first().cloned().unwrap_or_default();
        let mark = self.state.mark.clone().ok_or_else(|| corrupt(&file, 0, "no mark was found"))?;
        let follows = self.entries.windows(2).all(|pair| pair[0].index + 1 == pair[1].index)
            && self.entries.first().is_none_or(|first| first.index == mark.index + 1);
        if !follows {
            return Err(corrupt(&file, 0, format!("entries above the mark {} are missing", mark.index)));
        }
        let hard = match self.state.hard {
            Some(hard) if self.hard_seq > self.newest.durable_seq => hard,
            Some(_) | None => self.newest.hard,
        };
        let place = SegmentStart {
            segment_id: ids.last().map_or(1, |id| id + 1),
            first_seq: end.seq + 1,
            chain: end.chain,
            held: end.held,
        };
        Ok(Rewrite {
            identity: self.identity,
            hard,
            mark,
            entries: self.entries.clone(),
            place,
            old: ids.to_vec(),
            damaged: damaged.to_vec(),
        })
    }
}

/// A segment that replaces a damaged log. It contains the vote, a snapshot mark record that discards all earlier
/// entries, and every entry after the snapshot's index.
#[derive(Debug)]
struct Rewrite {
    identity: DirectoryOwner,
    hard: HardState,
    mark: SnapshotMeta,
    entries: Vec<Entry>,
    place: SegmentStart,
    old: Vec<u64>,
    damaged: Vec<String>,
}

impl Rewrite {
    /// Writes the new segment. The old segments stay in effect until the new segment is renamed into place. If the
    /// process crashes before all old segments are removed, the repair runs again.
    fn write<D: Disk>(self, disk: &mut D, options: &Options) -> Result<(), LogError> {
        for name in &self.damaged {
            let (bytes, _) = read_whole(disk, name)?;
            put_aside(disk, name, &bytes)?;
        }
        // Remove any file left by a crashed attempt. If the removal fails, creating the file reports an error.
        let _ = disk.remove(&format!("{}{UNFINISHED_SUFFIX}", segment_name(self.place.segment_id)));
        let end = replace_log(disk, options, &self.identity, &self.place, (self.hard, &self.mark), self.entries)?;
        // The acknowledged entries are now in batches after the recorded end, where damage would pass for a torn write.
        // The member creates the first record itself, because it also proves that the registers have existed. A failure
        // must not prevent the repair, and the member tries again once the log is open.
        if disk.list().is_ok_and(|names| names.iter().any(|name| name == END_NAME)) {
            let _ = end.write(disk);
        }
        for id in self.old {
            let name = segment_name(id);
            disk.remove(&name).map_err(failed("removing", &name))?;
        }
        disk.sync_dir().map_err(failed("flushing", "the directory"))
    }
}

/// The next entry index, the term and vote, and the snapshot position, as they stand after a given record. A field is
/// `None` if its value is unknown.
#[derive(Clone, Debug, Default)]
struct RecordedState {
    next: Option<Index>,
    hard: Option<HardState>,
    mark: Option<SnapshotMeta>,
}

impl RecordedState {
    fn take(&mut self, record: &StoredRecord) {
        match record {
            StoredRecord::HardState(hard) => self.hard = Some(*hard),
            StoredRecord::Append(entries) => self.next = entries.last().map(|last| last.index + 1).or(self.next),
            StoredRecord::TruncateTo(index) => {
                self.next = Some(self.next.map_or(index + 1, |next| next.min(index + 1)))
            }
            StoredRecord::Mark { meta, keeps } => {
                if !keeps || self.next.is_none() && self.mark.is_none() {
                    self.next = (!keeps).then_some(meta.index + 1);
                }
                self.mark = Some(meta.clone());
            }
        }
    }
}

/// The position at which a segment's batches end.
struct End {
    seq: u64,
    chain: u32,
    held: BatchEntries,
}

/// The information that the start of the next segment gives about the last batch of the current segment.
enum After {
    Says {
        first_seq: u64,
        chain: u32,
        held: Option<BatchEntries>,
    },
    /// The next segment exists, but its header is unreadable too.
    UnreadableHeader,
}

impl After {
    fn of(bytes: &[u8], id: u64, known: &KnownLog<'_>) -> After {
        let Some(header) = find_header(bytes, id, known, None) else { return After::UnreadableHeader };
        let held = bytes.get(BLOCK_BYTES..).and_then(|rest| BatchHeader::decode(rest, &header));
        let held = held.map(|(batch, _)| batch.held_before);
        After::Says { first_seq: header.first_seq, chain: header.chain, held }
    }
}

/// Decodes or reconstructs the segment header. A reconstructed header must match either its own stored CRC or the CRC
/// of the segment's first batch.
fn find_header(bytes: &[u8], id: u64, known: &KnownLog<'_>, before: Option<&End>) -> Option<SegmentHeader> {
    let block = bytes.get(..BLOCK_BYTES)?;
    let ours = |header: &SegmentHeader| header.identity == known.identity && header.segment_id == id;
    if let Some(header) = SegmentHeader::decode(block).filter(ours) {
        return Some(header);
    }
    let found = SegmentHeader::read_unsealed(block);
    let mut places = vec![(found.first_seq, found.chain)];
    places.extend(before.map(|end| (end.seq + 1, end.chain)));
    let mut salts = vec![found.salt];
    salts.extend(known.nonces.iter().map(|nonce| SegmentHeader::salt_of(*nonce, id)));
    let header = |salt: u64, first_seq: u64, chain: u32| SegmentHeader {
        identity: known.identity,
        segment_id: id,
        salt,
        first_seq,
        chain,
    };
    for salt in &salts {
        for (first_seq, chain) in &places {
            let candidate = header(*salt, *first_seq, *chain);
            if candidate.encode()[BLOCK_BYTES - 4..] == block[BLOCK_BYTES - 4..] {
                return Some(candidate);
            }
        }
    }
    // No candidate header matches the stored header CRC. Derive a salt from the first batch instead, because that
    // batch's CRC is seeded with the segment's salt.
    let first = bytes.get(BLOCK_BYTES..)?;
    salts.extend(first_batch_seed(first).map(u64::from));
    salts.into_iter().find_map(|salt| {
        let (batch, _) = BatchHeader::decode(first, &header(salt, 0, 0))?;
        let follows = before.is_none_or(|end| (end.seq + 1, end.chain) == (batch.seq, batch.chain));
        (follows && batch.durable_seq + 1 == batch.seq).then(|| header(salt, batch.seq, batch.chain))
    })
}

/// The in-memory repair of one segment.
struct SegmentRepair<'a, 'k> {
    name: String,
    id: u64,
    bytes: &'a mut Vec<u8>,
    known: &'a mut KnownLog<'k>,
    rewritten: Vec<RepairNote>,
}

/// An unreadable batch and the facts known about it.
struct Lost {
    at: usize,
    seq: u64,
    chain: u32,
    held_before: BatchEntries,
    kind: LostKind,
}

enum LostKind {
    /// The batch's body is damaged. Its header is intact and gives the length and CRC of the body.
    Body { header: BatchHeader, crc: u32 },
    /// The batch's header is damaged, but the next batch's header records the damaged header's CRC and a summary of the
    /// batch's entries. `end` is the offset of the next batch, if that batch is in this segment.
    Header { end: Option<usize>, crc: u32, held: BatchEntries, term_max: Term },
}

impl SegmentRepair<'_, '_> {
    fn bad(&self, at: usize, what: impl Into<String>) -> LogError {
        corrupt(&self.name, at as u64, what)
    }

    fn note(&mut self, at: usize, what: String) {
        self.rewritten.push(RepairNote { file: self.name.clone(), offset_bytes: at as u64, what });
    }

    fn mend(&mut self, before: Option<&End>, after: Option<&After>, unreadable: &[usize]) -> Result<End, LogError> {
        let header = find_header(self.bytes, self.id, self.known, before)
            .ok_or_else(|| self.bad(0, "the segment header is unreadable and cannot be reconstructed"))?;
        let block = header.encode();
        if self.bytes[..BLOCK_BYTES] != block {
            self.bytes[..BLOCK_BYTES].copy_from_slice(&block);
            self.note(0, "the segment header".to_owned());
        }
        if before.is_some_and(|end| (end.seq + 1, end.chain) != (header.first_seq, header.chain)) {
            return Err(self.bad(0, "the segment does not continue the previous segment"));
        }
        let mut end = End {
            seq: header.first_seq - 1,
            chain: header.chain,
            held: before.map_or(BatchEntries::default(), |end| end.held),
        };
        let mut at = BLOCK_BYTES;
        loop {
            if let Some((batch, crc, records)) = whole_batch(self.bytes, at, &header, &end) {
                records.iter().for_each(|record| self.known.take(record, batch.seq));
                at += batch_len_bytes(batch.body_bytes as usize);
                end = End { seq: batch.seq, chain: crc, held: batch.held };
                continue;
            }
            let Some(lost) = self.judge(at, &header, &end, after)? else { break };
            let (next_at, next_end) = self.rebuild(&lost, &header)?;
            (at, end) = (next_at, next_end);
        }
        let begun = self.bytes.get(at..).and_then(|rest| BatchHeader::decode(rest, &header));
        let last_batch = at..at + begun.map_or(BLOCK_BYTES, |(batch, _)| batch_len_bytes(batch.body_bytes as usize));
        if after.is_none() && unreadable.iter().any(|block| last_batch.contains(block)) {
            return Err(self.bad(at, "the disk cannot read a block that may belong to the last batch"));
        }
        if let Some(block) = unreadable.first().filter(|_| self.rewritten.is_empty()) {
            self.note(*block, "a block that the disk cannot read".to_owned());
        }
        if after.is_some() && self.bytes[at.min(self.bytes.len())..].iter().any(|byte| *byte != 0) {
            // A finished segment contains only zeros after its last batch.
            let from = at.min(self.bytes.len());
            self.bytes[from..].fill(0);
            self.note(at, "zero padding after the last batch".to_owned());
        }
        Ok(end)
    }

    /// Classifies the invalid data at offset `at`. Returns the damaged batch that must be rebuilt, or `None` if the
    /// data is the end of the segment or a torn last write.
    fn judge(
        &self,
        at: usize,
        header: &SegmentHeader,
        end: &End,
        after: Option<&After>,
    ) -> Result<Option<Lost>, LogError> {
        let expected = end.seq + 1;
        let lost = |kind| Lost { at, seq: expected, chain: end.chain, held_before: end.held, kind };
        let rest = self.bytes.get(at..).unwrap_or_default();
        let own = BatchHeader::decode(rest, header).filter(|(own, _)| own.seq == expected && own.chain == end.chain);
        let later = (BLOCK_BYTES..rest.len()).step_by(BLOCK_BYTES).find_map(|offset| {
            let (later, _) = BatchHeader::decode(&rest[offset..], header)?;
            (later.seq > expected).then_some((at + offset, later))
        });
        let after_seq = match after {
            Some(After::Says { first_seq, .. }) => Some(*first_seq),
            Some(After::UnreadableHeader) | None => None,
        };
        let is_promised = later.is_some()
            || after_seq.is_some_and(|first_seq| first_seq > expected)
            || matches!(after, Some(After::UnreadableHeader)) && own.is_some()
            || after.is_none() && self.known.durable_seq >= expected;
        if !is_promised {
            return Ok(None);
        }
        if let Some((own, crc)) = own {
            return Ok(Some(lost(LostKind::Body { header: own, crc })));
        }
        match (later, after) {
            (Some((offset, later)), _) if later.seq == expected + 1 => Ok(Some(lost(LostKind::Header {
                end: Some(offset),
                crc: later.chain,
                held: later.held_before,
                term_max: later.term,
            }))),
            (Some((_, later)), _) => Err(self.bad(
                at,
                format!("batches {expected} to {} were durable but their headers cannot be read", later.seq - 1),
            )),
            (None, Some(After::Says { first_seq, chain, held: Some(held) })) if *first_seq == expected + 1 => {
                Ok(Some(lost(LostKind::Header {
                    end: None,
                    crc: *chain,
                    held: *held,
                    term_max: self.known.newest.hard.term,
                })))
            }
            (None, _) => Err(self.bad(
                at,
                format!("batch {expected} was durable, but its header is unreadable and no later batch describes it"),
            )),
        }
    }

    /// Rebuilds one batch in place, or records which entries are needed to do so.
    fn rebuild(&mut self, lost: &Lost, segment: &SegmentHeader) -> Result<(usize, End), LogError> {
        let (held, crc, space_end) = match &lost.kind {
            LostKind::Body { header, crc } => {
                let len = batch_len_bytes(header.body_bytes as usize);
                (header.held, *crc, Some(lost.at + len))
            }
            LostKind::Header { end, crc, held, .. } => (*held, *crc, *end),
        };
        let after = End { seq: lost.seq, chain: crc, held };
        if let Some(end) = space_end.filter(|end| *end > self.bytes.len()) {
            return Err(
                self.bad(lost.at, format!("batch {} extends to byte {end}, past the end of the file", lost.seq))
            );
        }
        if let Some((block, records)) = BodySearch::run(self, lost, segment) {
            let end = space_end.unwrap_or(lost.at + block.len());
            if lost.at + block.len() > end.min(self.bytes.len()) {
                return Err(self.bad(lost.at, "the rebuilt batch is longer than the original"));
            }
            self.bytes[lost.at..end].fill(0);
            self.bytes[lost.at..lost.at + block.len()].copy_from_slice(&block);
            records.iter().for_each(|record| self.known.take(record, lost.seq));
            self.note(lost.at, format!("batch {}, entries {} to {}", lost.seq, held.first_index, held.last_index));
            return Ok((end, after));
        }
        let missing = (held.first_index..=held.last_index).any(|index| !self.known.offered.contains_key(&index));
        let why = if held.first_index == 0 {
            format!("batch {} was durable but cannot be rebuilt, because it has no entries to fetch", lost.seq)
        } else {
            format!(
                "batch {} was durable (entries {} to {}), but the entries fetched from other members do not match the batch's checksum",
                lost.seq, held.first_index, held.last_index
            )
        };
        let wanted = MissingEntries { first: held.first_index, last: held.last_index };
        let last = self.known.state.next.map_or(0, |next| next - 1);
        self.known.forget(Forgotten {
            file: self.name.clone(),
            at: lost.at,
            seq: lost.seq,
            last_index: last.max(held.last_index),
            wanted: (held.first_index != 0 && missing).then_some(wanted),
            why,
        });
        let end = match space_end {
            Some(end) => end,
            // The damaged batch is the last one of a finished segment, so it may extend to the end of the file.
            None => self.bytes.len(),
        };
        Ok((end, after))
    }
}

/// Decodes the batch at `at` if it is valid and in sequence.
fn whole_batch(
    bytes: &[u8],
    at: usize,
    segment: &SegmentHeader,
    end: &End,
) -> Option<(BatchHeader, u32, Vec<StoredRecord>)> {
    let rest = bytes.get(at..)?;
    let (header, crc) = BatchHeader::decode(rest, segment)?;
    let body = rest.get(HEADER_BYTES..HEADER_BYTES.checked_add(header.body_bytes as usize)?)?;
    let is_whole = header.seq == end.seq + 1 && header.chain == end.chain && crc32c::crc32c(body) == header.body_crc;
    let records = is_whole.then(|| decode_records(Bytes::copy_from_slice(body)))?;
    records.ok().map(|records| (header, crc, records))
}

/// A backtracking search for a batch body that matches the stored checksums. It keeps the readable records and tries
/// candidates for the damaged records.
struct BodySearch<'a> {
    found: Bytes,
    lost: &'a Lost,
    segment: &'a SegmentHeader,
    held: BatchEntries,
    /// Length of the body, if the header is intact.
    body_bytes: Option<usize>,
    offered: &'a BTreeMap<Index, Vec<Entry>>,
    hards: Vec<HardState>,
    marks: Vec<SnapshotMeta>,
    tries_left: u32,
    /// The rebuilt batch, once found.
    answer: Option<Vec<u8>>,
}

/// A partially rebuilt body.
#[derive(Clone, Default)]
struct BodyDraft {
    body: BytesMut,
    held: BatchEntries,
    state: RecordedState,
    term: Term,
    /// The number of votes, truncations and snapshot marks that have been inferred for this body.
    inferred: u32,
}

impl BodySearch<'_> {
    fn run(walk: &SegmentRepair<'_, '_>, lost: &Lost, segment: &SegmentHeader) -> Option<(Vec<u8>, Vec<StoredRecord>)> {
        let known = &*walk.known;
        let start = lost.at + HEADER_BYTES;
        let (held, body_bytes, end, terms) = match &lost.kind {
            LostKind::Body { header, .. } => {
                let body_bytes = header.body_bytes as usize;
                (header.held, Some(body_bytes), start + body_bytes, (header.term, header.term))
            }
            LostKind::Header { end, held, term_max, .. } => {
                let lowest = known.state.hard.map_or(0, |hard| hard.term);
                (*held, None, end.unwrap_or(walk.bytes.len()), (lowest, (*term_max).min(lowest + TERMS_MAX)))
            }
        };
        let mut search = BodySearch {
            found: Bytes::copy_from_slice(walk.bytes.get(start..end)?),
            lost,
            segment,
            held,
            body_bytes,
            offered: known.offered,
            hards: hards(known, lost.seq, terms),
            marks: known.state.mark.iter().chain(known.hints).cloned().collect(),
            tries_left: TRIES_MAX,
            answer: None,
        };
        let state = known.state.clone();
        let term = state.hard.map_or(0, |hard| hard.term);
        search.go(&BodyDraft { state, term, ..BodyDraft::default() });
        let block = search.answer?;
        let (header, _) = BatchHeader::decode(&block, segment)?;
        let body = Bytes::copy_from_slice(&block[HEADER_BYTES..HEADER_BYTES + header.body_bytes as usize]);
        let records = decode_records(body).ok()?;
        Some((block, records))
    }

    /// Checks the candidate body against the original checksum, and stores it as the result if it matches.
    fn accept(&mut self, draft: &BodyDraft) -> bool {
        let header = match &self.lost.kind {
            LostKind::Body { header, .. } => header.clone(),
            LostKind::Header { .. } => BatchHeader {
                segment_id: self.segment.segment_id,
                member_id: self.segment.identity.member_id,
                cluster_id: self.segment.identity.cluster_id,
                seq: self.lost.seq,
                durable_seq: self.lost.seq - 1,
                term: draft.term,
                body_bytes: draft.body.len() as u32,
                body_crc: crc32c::crc32c(&draft.body),
                chain: self.lost.chain,
                held: draft.held,
                held_before: self.lost.held_before,
            },
        };
        let mut block = vec![0u8; batch_len_bytes(draft.body.len())];
        block[HEADER_BYTES..HEADER_BYTES + draft.body.len()].copy_from_slice(&draft.body);
        let crc = header.encode_into(&mut block, self.segment);
        let is_same = match &self.lost.kind {
            LostKind::Body { header, .. } => {
                header.body_bytes as usize == draft.body.len() && header.body_crc == crc32c::crc32c(&draft.body)
            }
            LostKind::Header { crc: named, .. } => crc == *named,
        };
        if is_same {
            self.answer = Some(block);
        }
        is_same
    }

    fn go(&mut self, draft: &BodyDraft) -> bool {
        if self.tries_left == 0 {
            return false;
        }
        let at = draft.body.len();
        self.tries_left = self.tries_left.saturating_sub(1 + (at / COST_BYTES) as u32);
        let may_end = self.body_bytes.map_or(at > 0, |len| len == at);
        if may_end && draft.held == self.held && self.accept(draft) {
            return true;
        }
        if at + 5 > self.body_bytes.unwrap_or(self.found.len()) {
            return false;
        }
        if let Some((record, bytes)) = self.as_found(at) {
            let is_certain = matches!(&record, StoredRecord::Append(entries) if !entries.is_empty());
            // Try no alternatives to a readable append record. It is known to be correct, because each entry has its
            // own checksum. Other kinds of record have no checksum.
            if self.with(draft, &record, &bytes) || is_certain {
                return self.answer.is_some();
            }
        }
        self.with_entries(draft) || self.with_what_is_known(draft)
    }

    /// Decodes the record at `at`, if it is readable.
    fn as_found(&self, at: usize) -> Option<(StoredRecord, Bytes)> {
        let head = self.found.get(at..at + 5)?;
        let len = u32::from_le_bytes(head[1..5].try_into().ok()?) as usize;
        if head[0] == 0 || at.checked_add(5)?.checked_add(len)? > self.found.len() {
            return None;
        }
        let bytes = self.found.slice(at..at + 5 + len);
        let record = decode_records(bytes.clone()).ok()?.pop()?;
        Some((record, bytes))
    }

    fn with(&mut self, draft: &BodyDraft, record: &StoredRecord, bytes: &[u8]) -> bool {
        if let StoredRecord::Append(entries) = record
            && (entries.windows(2).any(|pair| pair[0].index + 1 != pair[1].index)
                || draft.state.next.is_some_and(|next| entries.first().is_some_and(|first| first.index != next)))
        {
            return false;
        }
        let mut next = draft.clone();
        next.body.extend_from_slice(bytes);
        next.state.take(record);
        if let StoredRecord::HardState(hard) = record {
            next.term = hard.term;
        }
        if let StoredRecord::Append(entries) = record {
            next.held = next.held.and(entries);
        }
        self.go(&next)
    }

    fn with_record(&mut self, draft: &BodyDraft, record: &Record, keeps: bool) -> bool {
        let mut bytes = BytesMut::new();
        encode_record(record, keeps, &mut bytes);
        let stored = match record {
            Record::HardState(hard) => StoredRecord::HardState(*hard),
            Record::Append(entries) => StoredRecord::Append(entries.clone()),
            Record::TruncateTo(index) => StoredRecord::TruncateTo(*index),
            Record::SnapshotMark(meta) => StoredRecord::Mark { meta: meta.clone(), keeps },
        };
        self.with(draft, &stored, &bytes)
    }

    /// Tries an append record built from readable entries, with entries from other members in place of the damaged
    /// ones.
    fn with_entries(&mut self, draft: &BodyDraft) -> bool {
        let head = draft.body.len();
        let Some(first) = draft.state.next.or(Some(self.held.first_index).filter(|index| *index != 0)) else {
            return false;
        };
        let limit = self.body_bytes.unwrap_or(self.found.len());
        let (mut entries, mut at, mut ends) = (Vec::new(), head + 9, Vec::new());
        // Other members may offer several entries for one index. The checksums identify the right one.
        while let Some((entry, len)) = self.entry_at(at, first + entries.len() as u64, draft) {
            at += len;
            if at > limit {
                break;
            }
            entries.push(entry);
            ends.push(at);
            if first + entries.len() as u64 > self.held.last_index.max(first) && self.as_found(at).is_none() {
                break;
            }
        }
        let stored_count =
            self.found.get(head + 5..head + 9).and_then(|four| four.try_into().ok()).map(u32::from_le_bytes);
        let mut counts: Vec<usize> = (1..=entries.len()).rev().collect();
        counts.sort_by_key(|count| {
            let is_stored_count = stored_count == u32::try_from(*count).ok();
            let goes_on = self.as_found(ends[count - 1]).is_some();
            (!is_stored_count, !goes_on)
        });
        for count in counts {
            if self.with_record(draft, &Record::Append(entries[..count].to_vec()), true) {
                return true;
            }
            if self.tries_left == 0 {
                return false;
            }
        }
        false
    }

    /// Returns the best candidate for entry `index` at offset `at`, and its stored length.
    fn entry_at(&self, at: usize, index: Index, draft: &BodyDraft) -> Option<(Entry, usize)> {
        let as_found = || {
            let head = self.found.get(at..at + 8)?;
            let len = u32::from_le_bytes(head[..4].try_into().ok()?) as usize;
            let crc = u32::from_le_bytes(head[4..].try_into().ok()?);
            let end = at.checked_add(8)?.checked_add(len)?;
            let bytes = self.found.get(at + 8..end)?;
            if crc32c::crc32c(bytes) != crc {
                return None;
            }
            let mut bytes = Bytes::copy_from_slice(bytes);
            let entry = quorate_raft::wire::decode_entry(&mut bytes).ok()?;
            (entry.index == index && bytes.is_empty()).then_some((entry, 8 + len))
        };
        as_found().or_else(|| {
            let given = self.offered.get(&index)?;
            // Prefer the offered entry that matches the stored CRC. Otherwise use the last offered entry whose term is
            // possible at this position.
            let crc = self.found.get(at + 4..at + 8).and_then(|four| four.try_into().ok()).map(u32::from_le_bytes);
            let encoded = |entry: &Entry| {
                let mut bytes = BytesMut::new();
                quorate_raft::wire::encode_entry(entry, &mut bytes);
                (crc32c::crc32c(&bytes), bytes.len())
            };
            let term_max = draft.term.max(self.held.last_term);
            let named = given.iter().find(|entry| Some(encoded(entry).0) == crc);
            let entry = named.or_else(|| given.iter().rfind(|entry| entry.term <= term_max))?;
            Some((entry.clone(), 8 + encoded(entry).1))
        })
    }

    /// Tries to fill the damaged position with an inferred truncation, vote or snapshot mark record.
    fn with_what_is_known(&mut self, draft: &BodyDraft) -> bool {
        let mut draft = draft.clone();
        draft.inferred += 1;
        if draft.inferred > INFERRED_MAX {
            return false;
        }
        let draft = &draft;
        if let Some(to) = self.held.first_index.checked_sub(1)
            && draft.state.next.is_some_and(|next| next > to + 1)
            && self.with_record(draft, &Record::TruncateTo(to), true)
        {
            return true;
        }
        for hard in self.hards.clone() {
            if self.with_record(draft, &Record::HardState(hard), true) {
                return true;
            }
        }
        for mark in self.marks.clone() {
            for keeps in [true, false] {
                if self.with_record(draft, &Record::SnapshotMark(mark.clone()), keeps) {
                    return true;
                }
            }
        }
        false
    }
}

/// Returns the candidate terms and votes for a lost vote record. The previous term and vote are always a candidate.
/// Other candidates are added only if both slots of the meta file are readable and the file is at least as recent as
/// the batch. This ensures that a guessed record never determines the member's current vote.
fn hards(known: &KnownLog<'_>, seq: u64, (term_min, term_max): (Term, Term)) -> Vec<HardState> {
    let mut hards: Vec<HardState> = known.state.hard.into_iter().collect();
    if !known.has_both_slots || known.durable_seq < seq {
        return hards;
    }
    hards.extend(&known.slot_hards);
    for term in term_min..=term_max {
        hards.push(HardState { term, vote: None });
        hards.extend(known.voters.iter().map(|vote| HardState { term, vote: Some(*vote) }));
    }
    hards.retain(|hard| hard.term >= term_min.min(term_max) && hard.term <= term_max);
    let mut seen = BTreeSet::new();
    hards.retain(|hard| seen.insert((hard.term, hard.vote)));
    hards
}
