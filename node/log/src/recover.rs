//! Replays the log at startup and distinguishes torn writes from corruption.
//!
//! The replay changes nothing. Only a member that goes on to start zeroes a torn last batch, and removes unfinished and
//! obsolete files.

use bytes::Bytes;
use quorate_raft::types::{Entry, HardState, Index, Recovered, SnapshotMeta};

use crate::disk::{Disk, FileId};
use crate::durable_end::{DurableEnd, END_NAME};
use crate::error::{DirectoryOwner, LogError};
use crate::format::{
    BLOCK_BYTES, BatchEntries, BatchHeader, FORMAT_VERSION, HEADER_BYTES, META_BYTES, MetaSlot, SegmentHeader,
    StoredRecord, batch_len_bytes, decode_records,
};
use crate::log::{
    META_NAME, Options, SPARE_NAME, Segments, Tail, UNFINISHED_SUFFIX, failed, segment_id_of, segment_name,
};
use crate::reserve::{RESERVE_NAME, ReserveFile, ZEROED_RESERVE_NAME};

/// Recovery reads a segment in pieces of this size, so that it needs no more memory than the running member did.
const WINDOW_BYTES: u64 = 256 << 10;

/// The result of recovery, from which `Log::open` builds the log.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) segments: Segments,
    pub(crate) tail: Tail,
    /// The most recently written meta slot.
    pub(crate) meta: MetaSlot,
    pub(crate) meta_file: FileId,
    /// The index of the meta slot to write next: the unreadable slot if there is one, and otherwise the older slot.
    pub(crate) meta_slot: usize,
    pub(crate) next_generation: u64,
    names: Vec<String>,
    /// The range of a torn batch in the last segment.
    torn: Option<(u64, u64)>,
}

impl Found {
    /// Zeroes a torn batch and removes leftover files.
    pub(crate) fn clean_up<D: Disk>(&self, disk: &mut D, options: &Options) -> Result<ReserveFile, LogError> {
        if let Some(dirty) = self.torn {
            let (file, name) = (self.tail.file, segment_name(self.tail.header.segment_id));
            let cleared = if disk.copies_on_write() {
                // A hole needs no space.
                disk.set_len(file, dirty.0).and_then(|()| disk.set_len(file, self.tail.len_bytes))
            } else {
                disk.zero_fill(file, dirty.0, dirty.1 - dirty.0)
            };
            cleared.map_err(failed("clearing the torn end", &name))?;
            disk.datasync(file).map_err(failed("flushing", &name))?;
        }
        remove_leftovers(disk, &self.names, &live_segments(&self.names)?)?;
        ReserveFile::find(disk, &self.names, options.segment_bytes).map_err(failed("opening", RESERVE_NAME))
    }
}

/// The state that is accumulated while the log is replayed.
#[derive(Default)]
struct Replay {
    hard: HardState,
    hard_seq: u64,
    mark: Option<SnapshotMeta>,
    /// The entries replayed so far, with consecutive indexes. During replay there may be a gap before the first entry,
    /// if earlier entries were in segments that have been removed.
    entries: Vec<Entry>,
    segments: Segments,
    recorded: DurableEnd,
    /// The index that the log must reach according to `recorded` and the later truncations. It reveals a missing
    /// segment if no later segment has an entry.
    last_index_min: Index,
}

/// The two meta slots as they were read from disk.
pub(crate) struct Meta {
    pub(crate) file: FileId,
    pub(crate) slots: [Option<MetaSlot>; 2],
}

/// Whether the directory holds anything more than an interrupted [`crate::Log::create`] can leave.
pub fn has_history<D: Disk>(disk: &mut D) -> Result<bool, LogError> {
    let (names, first) = (disk.list().map_err(failed("listing", "."))?, segment_name(1));
    let is_later = |name: &String| {
        [META_NAME, END_NAME, RESERVE_NAME, ZEROED_RESERVE_NAME, SPARE_NAME].contains(&name.as_str())
            || segment_id_of(name) > Some(1)
    };
    if names.iter().any(is_later) {
        return Ok(true);
    }
    if !names.contains(&first) {
        return Ok(false);
    }
    let file = disk.open(&first).map_err(failed("opening", &first))?;
    let is_unused = is_unused_segment(disk, file, &first);
    disk.close(file);
    Ok(!is_unused?)
}

/// Whether a segment has only the batch with which it was created. It gets its name after that batch is durable.
fn is_unused_segment<D: Disk>(disk: &mut D, file: FileId, name: &str) -> Result<bool, LogError> {
    let file_bytes = disk.len_bytes(file).map_err(failed("measuring", name))?;
    let mut window = SegmentWindow { file, file_bytes, start: 0, bytes: Vec::new() };
    let front = window.read(disk, name, 0, 2 * BLOCK_BYTES as u64)?;
    let first = SegmentHeader::decode(front).and_then(|header| BatchHeader::decode(&front[BLOCK_BYTES..], &header));
    let Some((batch, _)) = first else { return Ok(false) };
    let used_bytes = BLOCK_BYTES + batch_len_bytes(batch.body_bytes as usize);
    for offset in (used_bytes as u64..file_bytes).step_by(WINDOW_BYTES as usize) {
        if window.read(disk, name, offset, WINDOW_BYTES)?.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(crate) fn read_end<D: Disk>(disk: &mut D, owner: DirectoryOwner) -> Result<DurableEnd, LogError> {
    DurableEnd::read(disk, owner.store()).map_err(failed("opening", END_NAME))
}

pub(crate) fn examine<D: Disk>(
    disk: &mut D,
    expected: Option<&DirectoryOwner>,
) -> Result<(Found, Recovered), LogError> {
    // A process crash can leave unflushed directory entries. Make them durable before relying on them.
    disk.sync_dir().map_err(failed("flushing", "the directory"))?;
    let names = disk.list().map_err(failed("listing", "."))?;
    if !names.iter().any(|name| name == META_NAME) {
        return Err(if has_history(disk)? { LogError::LostMeta } else { LogError::Missing });
    }
    let meta = read_meta(disk)?;
    let (newest_slot, newest) = check_meta(&meta, expected)?;
    let ids = live_segments(&names)?;
    let mut replay = Replay { recorded: read_end(disk, newest.identity)?, ..Replay::default() };
    let durable_seq = newest.durable_seq.max(replay.recorded.position);
    let mut tail: Option<Tail> = None;
    let mut torn = None;
    for (position, id) in ids.iter().enumerate() {
        let is_last = position + 1 == ids.len();
        let mut walk = Walk::read(disk, *id, &newest.identity, tail.as_ref())?;
        replay.segments.open(*id);
        walk.replay(disk, &mut replay)?;
        torn = walk.end(disk, is_last, durable_seq)?;
        if let Some(before) = tail.replace(walk.tail) {
            disk.close(before.file);
        }
    }
    let tail = tail.ok_or_else(|| corrupt(META_NAME, 0, "no segment file exists"))?;
    let (mark, entries, hard) = conclude(replay.mark, replay.entries, replay.hard, &tail)?;
    let last_index = mark.index + entries.len() as u64;
    if last_index < replay.last_index_min {
        let what = format!(
            "entries {} to {} were in an earlier segment, which is missing",
            last_index + 1,
            replay.last_index_min
        );
        return Err(corrupt(&segment_name(ids[0]), 0, what));
    }
    let unreadable = meta.slots.iter().position(Option::is_none);
    if torn.is_some()
        && let Some(slot) = unreadable
    {
        return Err(LogError::LostVote { slot });
    }
    check_vote(&hard, replay.hard_seq, &newest)?;
    // If a slot of the meta file is unreadable, it may have held a generation one higher than the readable slot. Skip a
    // generation in that case, so that no generation is used twice.
    let step = if unreadable.is_some() { 2 } else { 1 };
    let found = Found {
        segments: replay.segments,
        tail,
        meta: newest,
        meta_file: meta.file,
        meta_slot: unreadable.unwrap_or(1 - newest_slot),
        next_generation: newest.generation.saturating_add(step),
        names,
        torn,
    };
    Ok((found, Recovered { hard, snapshot: mark, entries, incarnation: newest.identity.incarnation }))
}

pub(crate) fn corrupt(file: &str, offset_bytes: u64, what: impl Into<String>) -> LogError {
    LogError::Corrupt { file: file.to_owned(), offset_bytes, what: what.into() }
}

pub(crate) fn read_meta<D: Disk>(disk: &mut D) -> Result<Meta, LogError> {
    let file = disk.open(META_NAME).map_err(failed("opening", META_NAME))?;
    disk.sync_and_forget(file).map_err(failed("flushing", META_NAME))?;
    let len_bytes = disk.len_bytes(file).map_err(failed("measuring", META_NAME))?;
    if len_bytes != META_BYTES as u64 {
        return Err(corrupt(META_NAME, len_bytes, format!("its length should be {META_BYTES}")));
    }
    let mut bytes = vec![0u8; META_BYTES];
    if let Err(error) = disk.read_at(file, 0, &mut bytes) {
        // A bad sector costs only the slot that contains it.
        let slots = bytes.chunks_mut(BLOCK_BYTES).zip([0, BLOCK_BYTES as u64]);
        let read = slots.map(|(slot, at)| disk.read_at(file, at, slot).inspect_err(|_| slot.fill(0)));
        if read.flatten().count() == 0 {
            return Err(failed("reading", META_NAME)(error));
        }
    }
    let other = bytes.chunks(BLOCK_BYTES).find_map(MetaSlot::other_version);
    if let Some(found) = other {
        return Err(LogError::Format { file: META_NAME.to_owned(), found, wanted: FORMAT_VERSION });
    }
    let slots = [MetaSlot::decode(&bytes[..BLOCK_BYTES]), MetaSlot::decode(&bytes[BLOCK_BYTES..])];
    Ok(Meta { file, slots })
}

/// Checks the directory's identity. Returns the index and the contents of the newest readable slot of the meta file.
pub(crate) fn check_meta(meta: &Meta, expected: Option<&DirectoryOwner>) -> Result<(usize, MetaSlot), LogError> {
    let readable = meta.slots.iter().enumerate().filter_map(|(at, slot)| slot.map(|slot| (at, slot)));
    let (at, newest) = readable
        .max_by_key(|(at, slot)| (slot.write_no, *at))
        .ok_or_else(|| corrupt(META_NAME, 0, "neither meta slot can be read"))?;
    if let Some(expected) = expected
        && newest.identity != *expected
    {
        return Err(LogError::ForeignIdentity { expected: *expected, found: newest.identity });
    }
    if meta.slots.iter().flatten().any(|slot| slot.identity != newest.identity) {
        return Err(corrupt(
            META_NAME,
            0,
            "the two meta slots (copies of the log's metadata) identify different members",
        ));
    }
    Ok((at, newest))
}

/// Returns the longest sequence of consecutive segment IDs that ends at the newest segment. Segments before a gap are
/// ignored, because segment removals are not flushed and obsolete segments can reappear after a power loss. If the gap
/// is a missing segment that is still needed, the end of the replay detects that.
pub(crate) fn live_segments(names: &[String]) -> Result<Vec<u64>, LogError> {
    let mut ids: Vec<u64> = names.iter().filter_map(|name| segment_id_of(name)).collect();
    ids.sort_unstable();
    let mut first = ids.len();
    while first > 0 && (first == ids.len() || ids[first - 1] + 1 == ids[first]) {
        first -= 1;
    }
    Ok(ids.split_off(first))
}

fn remove_leftovers<D: Disk>(disk: &mut D, names: &[String], live: &[u64]) -> Result<(), LogError> {
    for name in names {
        let dropped = segment_id_of(name).is_some_and(|id| !live.contains(&id));
        if dropped || (name.ends_with(UNFINISHED_SUFFIX) && name != RESERVE_NAME) {
            disk.remove(name).map_err(failed("removing", name))?;
        }
    }
    Ok(())
}

/// The part of a segment file that was read last.
struct SegmentWindow {
    file: FileId,
    file_bytes: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl SegmentWindow {
    /// Returns `len_bytes` bytes from `offset`, or fewer at the end of the file.
    fn read<D: Disk>(&mut self, disk: &mut D, name: &str, offset: u64, len_bytes: u64) -> Result<&[u8], LogError> {
        let (offset, end) = (offset.min(self.file_bytes), (offset + len_bytes).min(self.file_bytes));
        if offset < self.start || end > self.start + self.bytes.len() as u64 {
            self.start = offset;
            self.bytes.resize((end.max(offset + WINDOW_BYTES).min(self.file_bytes) - offset) as usize, 0);
            disk.read_at(self.file, offset, &mut self.bytes).map_err(failed("reading", name))?;
        }
        Ok(&self.bytes[(offset - self.start) as usize..(end - self.start) as usize])
    }
}

/// The progress of replaying one segment.
struct Walk {
    name: String,
    window: SegmentWindow,
    tail: Tail,
    first: bool,
}

impl Walk {
    fn read<D: Disk>(
        disk: &mut D,
        id: u64,
        identity: &DirectoryOwner,
        before: Option<&Tail>,
    ) -> Result<Walk, LogError> {
        let name = segment_name(id);
        let file = disk.open(&name).map_err(failed("opening", &name))?;
        disk.sync_and_forget(file).map_err(failed("flushing", &name))?;
        let len_bytes = disk.len_bytes(file).map_err(failed("measuring", &name))?;
        let mut window = SegmentWindow { file, file_bytes: len_bytes, start: 0, bytes: Vec::new() };
        let header = SegmentHeader::decode(window.read(disk, &name, 0, BLOCK_BYTES as u64)?)
            .ok_or_else(|| corrupt(&name, 0, "the segment header cannot be read"))?;
        let is_ours = header.identity == *identity && header.segment_id == id;
        if !is_ours {
            return Err(corrupt(&name, 0, format!("it belongs to {:?}", header.identity)));
        }
        if let Some(before) = before
            && (before.seq + 1 != header.first_seq || before.chain != header.chain)
        {
            let name = segment_name(before.header.segment_id);
            let what =
                format!("expected batch {}, but the next segment begins at batch {}", before.seq + 1, header.first_seq);
            return Err(corrupt(&name, before.offset_bytes, what));
        }
        let tail = Tail {
            file,
            len_bytes,
            offset_bytes: BLOCK_BYTES as u64,
            seq: header.first_seq - 1,
            chain: header.chain,
            held: BatchEntries::default(),
            header,
        };
        Ok(Walk { name, window, tail, first: before.is_none() })
    }

    /// Replays batches until one is invalid or out of sequence.
    fn replay<D: Disk>(&mut self, disk: &mut D, replay: &mut Replay) -> Result<(), LogError> {
        while let Some((header, crc, body)) = self.next_batch(disk)? {
            let offset_bytes = self.tail.offset_bytes;
            let bad = |what: String| corrupt(&self.name, offset_bytes, what);
            let body_bytes = body.len();
            if self.first && header.seq == self.tail.header.first_seq && replay.recorded.position < header.seq {
                replay.last_index_min = last_index_min_before(&header, &replay.recorded);
            }
            for record in decode_records(body).map_err(bad)? {
                replay.take(record, header.seq).map_err(bad)?;
            }
            if header.seq == replay.recorded.position {
                replay.last_index_min = replay.recorded.last_index;
            }
            self.tail.seq = header.seq;
            self.tail.chain = crc;
            self.tail.held = header.held;
            self.tail.offset_bytes += batch_len_bytes(body_bytes) as u64;
        }
        Ok(())
    }

    fn next_batch<D: Disk>(&mut self, disk: &mut D) -> Result<Option<(BatchHeader, u32, Bytes)>, LogError> {
        let at = self.tail.offset_bytes;
        let front = self.window.read(disk, &self.name, at, HEADER_BYTES as u64)?;
        let Some((header, crc)) = BatchHeader::decode(front, &self.tail.header) else { return Ok(None) };
        let body = self.window.read(disk, &self.name, at + HEADER_BYTES as u64, header.body_bytes.into())?;
        let whole = header.seq == self.tail.seq + 1
            && header.chain == self.tail.chain
            && body.len() == header.body_bytes as usize
            && crc32c::crc32c(body) == header.body_crc;
        Ok(whole.then(|| (header, crc, Bytes::copy_from_slice(body))))
    }

    /// Classifies the bytes after the last valid batch. Returns the range of a torn batch, which the caller must zero.
    fn end<D: Disk>(&mut self, disk: &mut D, is_last: bool, durable_seq: u64) -> Result<Option<(u64, u64)>, LogError> {
        let at = self.tail.offset_bytes;
        if self.tail.seq < self.tail.header.first_seq {
            let what =
                if self.first { "the segment's first batch cannot be read" } else { "its checkpoint cannot be read" };
            return Err(corrupt(&self.name, at, what));
        }
        let (expected_seq, mut dirty_end) = (self.tail.seq + 1, None);
        for offset in (at..self.tail.len_bytes).step_by(BLOCK_BYTES) {
            let block = self.window.read(disk, &self.name, offset, BLOCK_BYTES as u64)?;
            if *block == [0; BLOCK_BYTES][..block.len()] {
                continue;
            }
            dirty_end = Some(offset + block.len() as u64);
            if let Some((later, _)) = BatchHeader::decode(block, &self.tail.header)
                && later.seq > expected_seq
            {
                let what = format!("batch {expected_seq} was durable (batch {} follows) but cannot be read", later.seq);
                return Err(corrupt(&self.name, at, what));
            }
        }
        if is_last && durable_seq >= expected_seq {
            let what =
                format!("batch {expected_seq} was durable (the durable sequence is {durable_seq}) but cannot be read");
            return Err(corrupt(&self.name, at, what));
        }
        if dirty_end.is_some() && !is_last {
            // The log rotates only after the last batch is durable, so this cannot be a torn write.
            return Err(corrupt(&self.name, at, "unexpected data after the last batch of a finished segment"));
        }
        Ok(dirty_end.map(|end| (at, end)))
    }
}

/// Returns an index that the log had reached before the first remaining batch. `recorded` names an earlier batch.
fn last_index_min_before(first: &BatchHeader, recorded: &DurableEnd) -> Index {
    if recorded.position + 1 == first.seq {
        return recorded.last_index;
    }
    // A batch between the two may have truncated the log. The header describes only the last of these batches.
    recorded.last_index.min(first.held_before.last_index)
}

impl Replay {
    fn take(&mut self, record: StoredRecord, seq: u64) -> Result<(), String> {
        match record {
            StoredRecord::HardState(hard) => {
                self.hard = hard;
                self.hard_seq = seq;
            }
            StoredRecord::Append(entries) => {
                if let (Some(last), Some(first)) = (self.entries.last(), entries.first())
                    && last.index + 1 != first.index
                {
                    return Err(format!("entry {} does not follow {}", first.index, last.index));
                }
                if entries.windows(2).any(|pair| pair[0].index + 1 != pair[1].index) {
                    return Err("entries of a batch are not contiguous".to_owned());
                }
                if let Some(last) = entries.last() {
                    self.segments.appended(last.index);
                }
                self.entries.extend(entries);
            }
            StoredRecord::TruncateTo(index) => {
                let keep = self.entries.partition_point(|entry| entry.index <= index);
                self.entries.truncate(keep);
                self.segments.truncated(index);
                self.last_index_min = self.last_index_min.min(index);
            }
            StoredRecord::Mark { meta, keeps } => {
                if keeps {
                    let behind = self.entries.partition_point(|entry| entry.index <= meta.index);
                    self.entries.drain(..behind);
                } else {
                    self.entries.clear();
                    self.segments.cleared();
                    self.last_index_min = 0;
                }
                self.mark = Some(meta);
            }
        }
        Ok(())
    }
}

/// Checks that no entry is missing between the snapshot mark and the replayed entries.
fn conclude(
    mark: Option<SnapshotMeta>,
    entries: Vec<Entry>,
    hard: HardState,
    tail: &Tail,
) -> Result<(SnapshotMeta, Vec<Entry>, HardState), LogError> {
    let name = segment_name(tail.header.segment_id);
    let mark = mark.ok_or_else(|| corrupt(&name, 0, "no mark was found"))?;
    if let Some(first) = entries.first()
        && first.index != mark.index + 1
    {
        let what = format!("entries {} to {} are missing", mark.index + 1, first.index - 1);
        return Err(corrupt(&name, 0, what));
    }
    Ok((mark, entries, hard))
}

/// Fails if the term or vote in the meta file is newer than the one in the log. That indicates corruption, because the
/// meta file is updated only after the corresponding log record is durable.
fn check_vote(hard: &HardState, hard_seq: u64, newest: &MetaSlot) -> Result<(), LogError> {
    if newest.hard.term > hard.term
        || (newest.hard.term == hard.term && newest.durable_seq >= hard_seq && newest.hard != *hard)
    {
        let what = format!("the slot holds {:?}, the log {hard:?}", newest.hard);
        return Err(corrupt(META_NAME, 0, what));
    }
    Ok(())
}
