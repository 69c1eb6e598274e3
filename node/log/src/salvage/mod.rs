//! Reads as much as possible of a log that may be damaged. This is used to recover a cluster from its last surviving
//! disk.
//!
//! Unlike recovery at startup, salvage needs only the entries after a checkpoint. It needs neither votes nor earlier
//! entries. When it finds damage, it can therefore continue at the next valid batch header. Values that clients stored
//! cannot be mistaken for headers, because header checksums are salted. Salvage changes nothing on disk, and a member
//! must not use the result to vote.

mod damaged_batch;
mod runs;

use bytes::Bytes;
use quorate_raft::types::{Entry, Index, LogPosition, Recovered};

use crate::disk::Disk;
use crate::durable_end::DurableEnd;
use crate::error::{DirectoryOwner, LogError};
use crate::format::{
    BLOCK_BYTES, BatchHeader, HEADER_BYTES, MetaSlot, SegmentHeader, batch_len_bytes, decode_records, first_batch_seed,
};
use crate::log::{META_NAME, failed, segment_id_of, segment_name};
use crate::recover::{check_meta, corrupt, has_history, read_end, read_meta};
use damaged_batch::DamagedBatch;
use runs::Runs;

/// The filler byte for a block that the device cannot read. The value is arbitrary, but a stored value is unlikely to
/// consist of it.
const UNREADABLE_BYTE: u8 = 0xd7;

/// The result of [`salvage_log`].
#[derive(Debug)]
pub struct SalvagedLog {
    pub owner: DirectoryOwner,
    /// The entries that follow the checkpoint without a gap. The field `snapshot` holds the checkpoint's log position,
    /// together with the Raft configuration from the newest readable snapshot mark record.
    pub log: Recovered,
    /// Every place where durable data is unreadable, whether or not it causes a loss.
    pub damage: Vec<LogDamage>,
    pub loss: Option<LogLoss>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogDamage {
    pub file: String,
    pub offset_bytes: u64,
}

/// The lost entries: those that the log contained, or may have contained, after the last salvaged entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogLoss {
    pub first_index: Index,
    /// The index of the last lost entry, or `None` if the damage makes it unknown.
    pub last_index: Option<Index>,
    /// The lost entries that are intact, but cannot be applied because an earlier entry is missing.
    pub readable: Vec<Entry>,
    /// True if the damage could be a torn write caused by a power loss. That requires that only the last batch is
    /// affected, and that nothing shows that the batch was ever durable.
    pub may_be_torn_write: bool,
}

/// Reads the entries after `checkpoint`, and reports those that cannot be recovered.
///
/// # Errors
/// Returns `Missing`, `Format` or `Io` if the log cannot be read, and `Corrupt` if no file identifies the log's owner
/// or an intact batch cannot be decoded.
pub fn salvage_log<D: Disk>(disk: &mut D, checkpoint: LogPosition) -> Result<SalvagedLog, LogError> {
    let names = disk.list().map_err(failed("listing", "."))?;
    if !has_history(disk)? {
        return Err(LogError::Missing);
    }
    let slot = if names.iter().any(|name| name == META_NAME) { newest_slot(disk)? } else { None };
    // A running member may append meanwhile, so read the recorded end before the segments are listed.
    let recorded = slot.map(|slot| read_end(disk, slot.identity)).transpose()?;
    let names = disk.list().map_err(failed("listing", "."))?;
    let runs = Runs::new(checkpoint);
    let mut scan = Scan { runs, recorded, last_seq: None, seq_max: 0, chain: None, pending: None, damage: Vec::new() };
    if slot.is_none() {
        scan.damage.push(LogDamage { file: META_NAME.to_owned(), offset_bytes: 0 });
    }
    let mut owner = slot.map(|slot| slot.identity);
    let mut ids: Vec<u64> = names.iter().filter_map(|name| segment_id_of(name)).collect();
    ids.sort_unstable();
    for id in ids {
        let file = segment_name(id);
        let bytes = read_segment(disk, &file)?;
        let intact = SegmentHeader::decode(&bytes);
        let header = intact.clone().or_else(|| infer_header(&bytes, id, owner?));
        let header =
            header.filter(|header| header.segment_id == id && *owner.get_or_insert(header.identity) == header.identity);
        if intact.is_none() || header.is_none() {
            scan.damage.push(LogDamage { file: file.clone(), offset_bytes: 0 });
        }
        if scan.recorded.is_none() {
            scan.recorded = owner.map(|owner| read_end(disk, owner)).transpose()?;
        }
        match header {
            Some(header) => scan.segment(&file, &bytes, &header)?,
            None => scan.skip_segment(),
        }
    }
    let owner = owner.ok_or_else(|| corrupt(META_NAME, 0, "neither meta slot nor any segment header can be read"))?;
    Ok(scan.finish(owner, slot.map_or(0, |slot| slot.durable_seq)))
}

/// Returns the newest meta slot, or `None` if the meta file is damaged. The log's owner can then be read from the
/// segment headers.
fn newest_slot<D: Disk>(disk: &mut D) -> Result<Option<MetaSlot>, LogError> {
    let read = read_meta(disk).and_then(|meta| {
        disk.close(meta.file);
        check_meta(&meta, None)
    });
    match read {
        Ok((_, slot)) => Ok(Some(slot)),
        Err(LogError::Corrupt { .. } | LogError::Io { operation: "reading", .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads a file. After an I/O error it reads each block separately, so that a bad sector loses only the block that
/// contains it.
fn read_segment<D: Disk>(disk: &mut D, name: &str) -> Result<Vec<u8>, LogError> {
    let file = disk.open(name).map_err(failed("opening", name))?;
    disk.sync_and_forget(file).map_err(failed("flushing", name))?;
    let mut bytes = vec![0; disk.len_bytes(file).map_err(failed("measuring", name))? as usize];
    if disk.read_at(file, 0, &mut bytes).is_err() {
        for (number, block) in bytes.chunks_mut(BLOCK_BYTES).enumerate() {
            if disk.read_at(file, (number * BLOCK_BYTES) as u64, block).is_err() {
                block.fill(UNREADABLE_BYTE);
            }
        }
    }
    disk.close(file);
    Ok(bytes)
}

/// Derives a replacement for a damaged segment header from the header of the segment's first batch.
fn infer_header(bytes: &[u8], segment_id: u64, identity: DirectoryOwner) -> Option<SegmentHeader> {
    let first_batch = bytes.get(BLOCK_BYTES..)?;
    let header =
        SegmentHeader { identity, segment_id, salt: first_batch_seed(first_batch)?.into(), first_seq: 1, chain: 0 };
    let (batch, _) = BatchHeader::decode(first_batch, &header)?;
    Some(SegmentHeader { first_seq: batch.seq, chain: batch.chain, ..header })
}

/// The state of a pass over all segments.
struct Scan {
    runs: Runs,
    /// The recorded end of the log. It is `None` until the meta file or a segment has identified the log's owner.
    recorded: Option<DurableEnd>,
    /// The sequence number of the last batch that was processed.
    last_seq: Option<u64>,
    /// The highest sequence number so far. A misdirected write can repeat a batch after later ones.
    seq_max: u64,
    /// The header checksum of the last processed batch, if it is known.
    chain: Option<u32>,
    /// Invalid bytes after the last processed batch. The next valid header shows whether these bytes were a batch and,
    /// if so, which entries that batch contained.
    pending: Option<(LogDamage, DamagedBatch)>,
    damage: Vec<LogDamage>,
}

impl Scan {
    fn segment(&mut self, file: &str, bytes: &[u8], segment: &SegmentHeader) -> Result<(), LogError> {
        let place = |offset: usize| LogDamage { file: file.to_owned(), offset_bytes: offset as u64 };
        let header_at = |offset: usize| BatchHeader::decode(bytes.get(offset..)?, segment);
        self.reach(segment.first_seq, None, place(0));
        let mut offset = BLOCK_BYTES;
        while offset < bytes.len() {
            let header = header_at(offset);
            if let Some((header, crc)) = &header {
                self.reach(header.seq, Some(header), place(offset));
                self.chain = Some(*crc);
                let body = bytes[offset + HEADER_BYTES..].get(..header.body_bytes as usize);
                if let Some(body) = body.filter(|body| crc32c::crc32c(body) == header.body_crc) {
                    let records = decode_records(Bytes::copy_from_slice(body));
                    for record in records.map_err(|what| corrupt(file, offset as u64, what))? {
                        self.runs.replay(record);
                    }
                    self.complete_batch(header.seq);
                    // The log ends with the previous batch's entries or at a later snapshot mark. Only the first batch
                    // of a segment repeats that mark.
                    if offset == BLOCK_BYTES && header.seq == segment.first_seq && header.held_before.last_index > 0 {
                        self.runs.limit_last_index(header.held_before.last_index);
                    }
                    offset += batch_len_bytes(body.len());
                    continue;
                }
            }
            let next =
                (offset + BLOCK_BYTES..bytes.len()).step_by(BLOCK_BYTES).find(|offset| header_at(*offset).is_some());
            let invalid = &bytes[offset..next.unwrap_or(bytes.len())];
            if next.is_some() || invalid.iter().any(|byte| *byte != 0) {
                self.pending = Some((place(offset), DamagedBatch::read(invalid, header.map(|(header, _)| header))));
            }
            offset = next.unwrap_or(bytes.len());
        }
        Ok(())
    }

    /// Processes any invalid bytes and missing batches that precede batch `seq`. `header` is the header of batch `seq`,
    /// or `None` at the start of a segment.
    fn reach(&mut self, seq: u64, header: Option<&BatchHeader>, place: LogDamage) {
        let mut expected = *self.last_seq.get_or_insert(seq - 1) + 1;
        if let Some((damage, batch)) = self.pending.take() {
            self.damage.push(damage);
            // If batches are missing, the invalid bytes are the first of them. Otherwise the bytes lie in unused space
            // and hold no entries.
            if seq > expected {
                let summary = header.filter(|_| seq == expected + 1).map(|header| header.held_before);
                batch.replay(summary, &mut self.runs);
                (expected, self.chain) = (expected + 1, None);
            }
        } else if seq != expected && header.is_some() {
            // Report missing batches as damage only within a segment. A gap between segments is not evidence of damage,
            // because a deleted segment can reappear after a power loss.
            self.damage.push(place);
        }
        let is_chained = header.zip(self.chain).is_none_or(|(header, chain)| header.chain == chain);
        if seq != expected || !is_chained {
            self.runs.interrupt(None);
            self.chain = None;
        }
        self.complete_batch(seq - 1);
    }

    /// Notes that all batches up to `seq` have been processed.
    fn complete_batch(&mut self, seq: u64) {
        self.last_seq = Some(seq);
        if let Some(recorded) = self.recorded.filter(|recorded| recorded.position == seq && seq > self.seq_max) {
            self.runs.confirm_last_index(recorded.last_index);
        }
        self.seq_max = self.seq_max.max(seq);
    }

    fn skip_segment(&mut self) {
        if let Some((damage, batch)) = self.pending.take() {
            self.damage.push(damage);
            batch.replay(None, &mut self.runs);
        }
        self.runs.interrupt(None);
        (self.last_seq, self.chain) = (None, None);
    }

    fn finish(mut self, owner: DirectoryOwner, sealed_seq: u64) -> SalvagedLog {
        let durable_seq = sealed_seq.max(self.recorded.map_or(0, |recorded| recorded.position));
        let mut last_seq = self.last_seq.unwrap_or(0);
        let mut may_be_torn_write = false;
        if let Some((damage, batch)) = self.pending.take() {
            last_seq += 1;
            let exceeds_one_write = batch.exceeds_one_write;
            if last_seq <= durable_seq || exceeds_one_write {
                self.damage.push(damage);
            } else {
                may_be_torn_write = self.runs.is_complete();
            }
            batch.replay(None, &mut self.runs);
            self.complete_batch(last_seq);
            if exceeds_one_write {
                self.runs.interrupt(None);
            }
        }
        if last_seq < durable_seq {
            self.runs.interrupt(None);
        }
        let (snapshot, entries, loss) = self.runs.finish();
        let log = Recovered { snapshot, entries, incarnation: owner.incarnation, ..Recovered::default() };
        SalvagedLog { owner, log, damage: self.damage, loss: loss.map(|loss| LogLoss { may_be_torn_write, ..loss }) }
    }
}
