//! Creates log segments. A new segment uses the preallocated spare file if it is ready, and otherwise a new file. On a
//! full volume it is shorter than usual, or uses the reserve file.
//!
//! A file is not part of the log until it has its final name, so an attempt that runs out of space can be discarded and
//! retried.

use bytes::BytesMut;
use quorate_raft::types::{Entry, HardState, Record, SnapshotMeta};

use crate::disk::{Disk, FileId};
use crate::durable_end::DurableEnd;
use crate::error::{DirectoryOwner, LogError, is_shortage};
use crate::format::{BLOCK_BYTES, BatchEntries, HEADER_BYTES, MetaSlot, SegmentHeader, batch_len_bytes, encode_record};
use crate::identity::Lineage;
use crate::log::{
    META_NAME, Options, SPARE_NAME, Spare, Tail, UNFINISHED_SUFFIX, failed, no_space_or_failed, segment_name,
};
use crate::reserve::{RESERVE_NAME, ReserveFile};

const META_NEW_NAME: &str = "meta.new";

/// The preallocated files of an open log.
type PreallocatedFiles<'a> = Option<(&'a mut Option<Spare>, &'a mut ReserveFile)>;

/// The position in the sequence of batches at which a new segment starts.
#[derive(Debug)]
pub(crate) struct SegmentStart {
    pub(crate) segment_id: u64,
    pub(crate) first_seq: u64,
    pub(crate) chain: u32,
    pub(crate) held: BatchEntries,
}

/// Creates a segment. Its first batch repeats the current term, vote and snapshot position, so that older segments can
/// be removed.
#[allow(clippy::too_many_arguments, reason = "callers keep these values in separate variables")]
pub(crate) fn start_segment<D: Disk>(
    disk: &mut D,
    options: &Options,
    identity: &DirectoryOwner,
    place: &SegmentStart,
    hard: &HardState,
    mark: &SnapshotMeta,
    preallocated_bytes: u64,
    ahead: PreallocatedFiles<'_>,
) -> Result<Tail, LogError> {
    let salt = SegmentHeader::salt_of(options.boot_nonce, place.segment_id);
    let header = SegmentHeader {
        identity: *identity,
        segment_id: place.segment_id,
        salt,
        first_seq: place.first_seq,
        chain: place.chain,
    };
    let mut tail = Tail {
        file: FileId(0),
        header,
        len_bytes: 0,
        offset_bytes: BLOCK_BYTES as u64,
        seq: place.first_seq - 1,
        chain: place.chain,
        held: place.held,
    };
    let mut batch = BytesMut::zeroed(HEADER_BYTES);
    encode_record(&Record::HardState(*hard), true, &mut batch);
    encode_record(&Record::SnapshotMark(mark.clone()), true, &mut batch);
    let batch_header = tail.next_header(&batch[HEADER_BYTES..], hard.term, BatchEntries::default());
    let batch_bytes = batch_len_bytes(batch.len() - HEADER_BYTES);
    batch.resize(batch_bytes, 0);
    tail.chain = batch_header.encode_into(&mut batch, &tail.header);
    let needed_bytes = (BLOCK_BYTES + batch_bytes) as u64 + preallocated_bytes;
    let mut front = BytesMut::from(&tail.header.encode()[..]);
    front.extend_from_slice(&batch);
    let name = segment_name(place.segment_id);
    let unfinished;
    (tail.file, unfinished, tail.len_bytes) = begin_file(disk, options, place.segment_id, needed_bytes, &front, ahead)?;
    if let Err(source) = disk.rename(&unfinished, &name) {
        if !is_shortage(&source) {
            return Err(failed("renaming", &name)(source));
        }
        // Even a rename can fail on a full volume, because it may need space in the directory.
        disk.close(tail.file);
        disk.remove(&unfinished).map_err(failed("removing", &unfinished))?;
        return Err(LogError::NoSpace { file: name, wanted_bytes: BLOCK_BYTES as u64, source });
    }
    disk.sync_dir().map_err(failed("flushing the directory after creating", &name))?;
    tail.offset_bytes += batch_bytes as u64;
    tail.seq = place.first_seq;
    tail.held = BatchEntries::default();
    Ok(tail)
}

/// Maximum bytes of entries per batch in a rewritten log.
const REWRITE_BATCH_BYTES: usize = 16 << 20;

/// Writes a segment that supersedes all earlier segments. It contains the term and vote, a snapshot mark record that
/// discards earlier entries, and the entries after the snapshot's index. The segment is durable on return. Returns the
/// log's new end.
pub(crate) fn replace_log<D: Disk>(
    disk: &mut D,
    options: &Options,
    identity: &DirectoryOwner,
    place: &SegmentStart,
    (hard, mark): (HardState, &SnapshotMeta),
    entries: Vec<Entry>,
) -> Result<DurableEnd, LogError> {
    let header = SegmentHeader {
        identity: *identity,
        segment_id: place.segment_id,
        salt: SegmentHeader::salt_of(options.boot_nonce, place.segment_id),
        first_seq: place.first_seq,
        chain: place.chain,
    };
    let mut tail = Tail {
        file: FileId(0),
        len_bytes: 0,
        offset_bytes: 0,
        seq: place.first_seq - 1,
        chain: place.chain,
        held: place.held,
        header,
    };
    let mut segment = BytesMut::from(&tail.header.encode()[..]);
    tail.add_batch(&mut segment, hard.term, BatchEntries::default(), |body| {
        encode_record(&Record::HardState(hard), true, body);
        encode_record(&Record::SnapshotMark(mark.clone()), false, body);
    });
    let mut rest = &entries[..];
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.size_bytes();
            bytes <= REWRITE_BATCH_BYTES
        };
        let (now, later) = rest.split_at(rest.iter().take_while(fits).count().max(1));
        tail.add_batch(&mut segment, hard.term, BatchEntries::default().and(now), |body| {
            encode_record(&Record::Append(now.to_vec()), true, body);
        });
        rest = later;
    }
    let name = segment_name(place.segment_id);
    let (file, unfinished, _) = begin_file(disk, options, place.segment_id, segment.len() as u64, &segment, None)?;
    disk.close(file);
    disk.rename(&unfinished, &name).map_err(failed("renaming", &name))?;
    disk.sync_dir().map_err(failed("flushing the directory after creating", &name))?;
    Ok(DurableEnd { store: identity.store(), position: tail.seq, last_index: mark.index + entries.len() as u64 })
}

/// Writes `front` to the start of a file of at least `needed_bytes`, and flushes it. Returns the file with its
/// temporary name and its length.
fn begin_file<D: Disk>(
    disk: &mut D,
    options: &Options,
    segment_id: u64,
    needed_bytes: u64,
    front: &[u8],
    ahead: PreallocatedFiles<'_>,
) -> Result<(FileId, String, u64), LogError> {
    let (spare, reserve) = ahead.unzip();
    let mut len_bytes = needed_bytes.max(options.segment_bytes);
    let fill = |disk: &mut D, file, name: &str, len_bytes| {
        fill_unnamed(disk, file, name, len_bytes, front)?.map(|()| (file, name.to_owned(), len_bytes))
    };
    let ready = spare.and_then(|spare| spare.take_if(|spare| spare.synced && spare.filled_bytes >= len_bytes));
    let begun = if let Some(ready) = ready {
        fill(disk, ready.file, SPARE_NAME, len_bytes)
    } else {
        // Short segments let an open log use the last free space.
        if reserve.is_some() && disk.free_bytes().is_ok_and(|free| free < len_bytes) {
            len_bytes = needed_bytes.max(options.step_bytes());
        }
        let name = format!("{}{UNFINISHED_SUFFIX}", segment_name(segment_id));
        create_file(disk, &name, len_bytes).and_then(|file| fill(disk, file, &name, len_bytes))
    };
    match (&begun, reserve) {
        (Err(LogError::NoSpace { .. }), Some(reserve)) => match take_reserve(disk, reserve, needed_bytes)? {
            Some((file, len_bytes)) => fill(disk, file, RESERVE_NAME, len_bytes),
            None => begun,
        },
        _ => begun,
    }
}

/// Writes and flushes the start of a temporary file. If space runs out, removes the file and returns `Ok(Err(..))`.
pub(crate) fn fill_unnamed<D: Disk>(
    disk: &mut D,
    file: FileId,
    name: &str,
    len_bytes: u64,
    front: &[u8],
) -> Result<Result<(), LogError>, LogError> {
    let written = disk.write_at(file, 0, front).map_err(|source| ("writing", source));
    match written.and_then(|()| disk.datasync(file).map_err(|source| ("flushing", source))) {
        Ok(()) => Ok(Ok(())),
        Err((_, source)) if is_shortage(&source) => {
            disk.close(file);
            disk.remove(name).map_err(failed("removing", name))?;
            Ok(Err(LogError::NoSpace { file: name.to_owned(), wanted_bytes: len_bytes, source }))
        }
        Err((operation, source)) => Err(failed(operation, name)(source)),
    }
}

/// Creates a file that reads as zeros. On a copy-on-write volume it is a hole, because zeros would reserve nothing.
fn create_file<D: Disk>(disk: &mut D, name: &str, len_bytes: u64) -> Result<FileId, LogError> {
    let created = if disk.copies_on_write() {
        let file = disk.create(name, 0);
        file.and_then(|file| disk.set_len(file, len_bytes).map(|()| file).inspect_err(|_| disk.close(file)))
    } else {
        disk.create(name, len_bytes)
    };
    // Free the name for a retry. If the removal fails, that retry reports an error.
    created.inspect_err(|_| drop(disk.remove(name))).map_err(no_space_or_failed("creating", name, len_bytes))
}

/// Clears the reserve file in place, so that no other program can take its space. Returns the file and its length.
fn take_reserve<D: Disk>(
    disk: &mut D,
    reserve: &mut ReserveFile,
    needed_bytes: u64,
) -> Result<Option<(FileId, u64)>, LogError> {
    let error_of = |operation| no_space_or_failed(operation, RESERVE_NAME, needed_bytes);
    let Some(file) = reserve.open(disk).map_err(error_of("opening"))? else { return Ok(None) };
    if reserve.bytes < needed_bytes || disk.copies_on_write() {
        disk.close(file);
        return Ok(None);
    }
    let cleared = disk.set_len(file, reserve.bytes).and_then(|()| disk.zero_fill(file, 0, reserve.bytes));
    cleared.inspect_err(|_| disk.close(file)).map_err(error_of("clearing"))?;
    Ok(Some((file, std::mem::take(&mut reserve.bytes))))
}

pub(crate) fn write_first_meta<D: Disk>(
    disk: &mut D,
    options: &Options,
    identity: &DirectoryOwner,
    hard: HardState,
    durable_seq: u64,
) -> Result<FileId, LogError> {
    let slot = MetaSlot {
        identity: *identity,
        generation: 1,
        boot_nonce: options.boot_nonce,
        write_no: 1,
        hard,
        durable_seq,
        before: Lineage::default(),
    };
    let file = write_new_meta(disk, &slot)?;
    install_meta(disk).map(|()| file)
}

/// Writes and flushes a meta file under its temporary name.
pub(crate) fn write_new_meta<D: Disk>(disk: &mut D, slot: &MetaSlot) -> Result<FileId, LogError> {
    let file = disk.create(META_NEW_NAME, 0).map_err(failed("creating", META_NEW_NAME));
    // Both meta slots are initialized, so that an unreadable slot always indicates damage.
    let both = [slot.encode(), slot.encode()].concat();
    let written = file.and_then(|file| {
        let written = disk.write_at(file, 0, &both).and_then(|()| disk.datasync(file));
        written.map(|()| file).map_err(failed("writing", META_NEW_NAME)).inspect_err(|_| disk.close(file))
    });
    // Free the name for the next attempt.
    written.inspect_err(|_| drop(disk.remove(META_NEW_NAME)))
}

pub(crate) fn install_meta<D: Disk>(disk: &mut D) -> Result<(), LogError> {
    disk.rename(META_NEW_NAME, META_NAME).map_err(failed("renaming", META_NAME))?;
    disk.sync_dir().map_err(failed("flushing the directory after creating", META_NAME))
}
