//! Extracts entries from a batch that fails its checksum. Each entry has its own checksum, but other records do not.

use bytes::{Buf, Bytes};
use quorate_raft::types::Entry;

use super::UNREADABLE_BYTE;
use super::runs::Runs;
use crate::format::{
    BLOCK_BYTES, BatchEntries, BatchHeader, HEADER_BYTES, KIND_APPEND, batch_len_bytes, decode_entry_frame,
    decode_records, take,
};

/// The size of the kind and length fields that precede each record.
const RECORD_HEADER_BYTES: usize = 5;

pub(super) struct DamagedBatch {
    /// The entries in the order in which they were written. `None` marks a place where entries may be missing.
    entries: Vec<Option<Entry>>,
    /// The summary of the batch's entries from its own header, if that header is intact.
    summary: Option<BatchEntries>,
    /// True if the damage is more than a torn write could cause: a block is unreadable, or there is data after the end
    /// of the batch.
    pub(super) exceeds_one_write: bool,
}

impl DamagedBatch {
    /// Parses a damaged batch. `bytes` extend from the start of the batch to the next valid header or the end of the
    /// segment.
    pub(super) fn read(bytes: &[u8], header: Option<BatchHeader>) -> DamagedBatch {
        let beyond = header.as_ref().and_then(|header| bytes.get(batch_len_bytes(header.body_bytes as usize)..));
        let exceeds_one_write = beyond.is_some_and(|beyond| beyond.iter().any(|byte| *byte != 0))
            || bytes.chunks(BLOCK_BYTES).any(|block| block.iter().all(|byte| *byte == UNREADABLE_BYTE));
        let mut rest = Bytes::copy_from_slice(bytes.get(HEADER_BYTES..).unwrap_or_default());
        let mut entries = Vec::new();
        // Every batch has at least one record, so leading zeros are damage and not padding.
        loop {
            if read_record(&mut rest, &mut entries).is_none() {
                entries.push(None);
                break;
            }
            if rest.iter().all(|byte| *byte == 0) {
                break;
            }
        }
        DamagedBatch { entries, summary: header.map(|header| header.held), exceeds_one_write }
    }

    /// Adds the batch's readable entries to `runs`, which collects sequences of consecutive entries. `summary` is the
    /// description of this batch in the next batch's header.
    pub(super) fn replay(self, summary: Option<BatchEntries>, runs: &mut Runs) {
        let Some(summary) = self.summary.or(summary) else {
            // Stop at the first damaged entry. Without a summary of the batch, there is no proof that a later entry
            // belongs to this batch.
            for entry in self.entries {
                let Some(entry) = entry else { return runs.interrupt(None) };
                runs.append_after_damage(entry);
            }
            return runs.note_damage();
        };
        if summary.first_index != 0 {
            runs.truncate(summary.first_index - 1);
            let (mut last, mut has_gap, mut is_after_gap) = (None, false, false);
            for entry in self.entries {
                let in_range = |entry: &Entry| (summary.first_index..=summary.last_index).contains(&entry.index);
                let Some(entry) = entry.filter(|entry| !is_after_gap || in_range(entry)) else {
                    (has_gap, is_after_gap) = (true, true);
                    continue;
                };
                // The summary describes only the batch's last consecutive entries, so the gap may hide earlier ones.
                if std::mem::take(&mut has_gap) && !runs.has_predecessor_in_term(&entry) {
                    runs.interrupt(Some(entry.index));
                }
                last = Some((entry.index, entry.term));
                runs.append_after_damage(entry);
            }
            if last != Some((summary.last_index, summary.last_term)) {
                runs.interrupt(Some(summary.last_index + 1));
            }
        }
        runs.note_damage();
    }
}

/// Consumes one record and collects its entries. Returns `None` if the position of the next record is unknown.
fn read_record(rest: &mut Bytes, entries: &mut Vec<Option<Entry>>) -> Option<()> {
    let mut header = rest.get(..RECORD_HEADER_BYTES)?;
    let (kind, len) = (header.get_u8(), header.get_u32_le() as usize);
    if kind != KIND_APPEND {
        let record = take(rest, RECORD_HEADER_BYTES + len, "record").ok()?;
        if decode_records(record).is_err() {
            entries.push(None);
        }
        return (kind != 0).then_some(());
    }
    rest.advance(RECORD_HEADER_BYTES);
    let before = rest.len();
    for _ in 0..take(rest, 4, "entry count").ok()?.get_u32_le() {
        if before - rest.len() == len {
            // The record's entry count is damaged.
            break;
        }
        entries.push(decode_entry_frame(rest).ok()?.ok());
    }
    (before - rest.len() == len).then_some(())
}
