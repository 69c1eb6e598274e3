//! The write-ahead log. It has a single writer and at most one flush in progress.
//!
//! Each `append` writes one batch with one write and one flush. If it returns `Ok`, the batch survives any crash. After
//! an error that leaves the disk contents unknown, the log stops permanently and does not retry. This module must not
//! read the clock, generate random numbers or repair damage.

use std::collections::VecDeque;
use std::fmt;
use std::io;

use bytes::BytesMut;
use quorate_raft::types::{HardState, Index, Record, Recovered, SnapshotMeta, Term, WriteSeq};

use crate::disk::{Disk, FileId};
use crate::durable_end::DurableEnd;
use crate::error::{DirectoryOwner, LogError, is_shortage};
use crate::format::{
    BLOCK_BYTES, BatchEntries, BatchHeader, HEADER_BYTES, MetaSlot, SegmentHeader, batch_len_bytes, encode_record,
};
use crate::identity::Lineage;
use crate::recover;
use crate::reserve::{RESERVE_NAME, ReserveFile};
use crate::segment::{SegmentStart, start_segment, write_first_meta};

mod contents;
mod damage;
mod preallocation;
mod space;

pub(crate) use contents::{Segments, TermIndex};
pub(crate) use preallocation::Spare;
pub use space::VolumeSpace;

/// Name of the meta file, which stores the member's identity, term and vote in two slots. This file is created last.
pub const META_NAME: &str = "meta";
/// Files with this suffix are incomplete and are removed when the log is opened.
pub(crate) const UNFINISHED_SUFFIX: &str = ".new";
pub(crate) const SPARE_NAME: &str = "spare.new";
/// Default segment length. Preallocating a segment with zeros halves the flush latency.
pub const SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;
/// The maximum number of obsolete segments that may be waiting for [`Log::do_background_work`] to remove them. Beyond
/// this limit, `append` removes a segment itself.
const REMOVALS_WAITING_MAX: usize = 4;
/// Maximum length of a batch body, which the header stores in 32 bits. The Raft core's batch limits are far lower.
const BODY_BYTES_MAX: usize = 1 << 30;
/// The write buffer is freed if it grows beyond this size, so that one large batch does not hold memory forever.
const BUFFER_KEPT_BYTES: usize = 4 << 20;

pub(crate) fn segment_name(id: u64) -> String {
    format!("wal-{id:016x}.seg")
}

/// Returns the number of the segment that has this file name.
pub fn segment_id_of(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("wal-")?.strip_suffix(".seg")?;
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?
}

/// Options for opening a log: the segment size, and the nonce of this process start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// The length of a segment. A batch that exceeds it is written to a dedicated, larger segment.
    pub segment_bytes: u64,
    /// A random number that the caller generates at each start.
    pub boot_nonce: u64,
}

impl Options {
    /// Returns options with the default segment size.
    pub fn new(boot_nonce: u64) -> Options {
        Options { segment_bytes: SEGMENT_BYTES_DEFAULT, boot_nonce }
    }

    /// The unit in which a log on a full volume takes and releases space.
    pub(crate) fn step_bytes(&self) -> u64 {
        (self.segment_bytes / 8).next_multiple_of(BLOCK_BYTES as u64)
    }
}

/// Returns a function that adds the operation and file name to an I/O error.
pub(crate) fn failed(operation: &'static str, file: &str) -> impl FnOnce(io::Error) -> LogError {
    let file = file.to_owned();
    move |source| LogError::Io { operation, file, source }
}

/// Like [`failed`], for an operation that may be retried after a lack of space.
pub(crate) fn no_space_or_failed(
    operation: &'static str,
    file: &str,
    wanted_bytes: u64,
) -> impl FnOnce(io::Error) -> LogError {
    move |source| {
        if is_shortage(&source) {
            LogError::NoSpace { file: file.to_owned(), wanted_bytes, source }
        } else {
            failed(operation, file)(source)
        }
    }
}

/// Whether a write error leaves the disk contents unknown.
fn is_doubtful(error: &LogError) -> bool {
    !matches!(error, LogError::NoSpace { .. })
}

/// The write position of the next batch, and the values needed to build that batch's header.
#[derive(Clone, Debug)]
pub(crate) struct Tail {
    pub(crate) file: FileId,
    pub(crate) header: SegmentHeader,
    pub(crate) len_bytes: u64,
    /// Offset of the next batch.
    pub(crate) offset_bytes: u64,
    /// The sequence number of the last durable batch.
    pub(crate) seq: u64,
    /// CRC of the last batch's header.
    pub(crate) chain: u32,
    pub(crate) held: BatchEntries,
}

/// A write-ahead log that is stored on a [`Disk`].
///
/// # Invariants
/// - The active segment is durable before `tail.offset_bytes`. After that offset it is zero, except for a partial write
///   of a batch that ran out of space.
/// - The newest meta slot refers to no batch above `tail.seq`.
pub struct Log<D> {
    disk: D,
    options: Options,
    identity: DirectoryOwner,
    generation: u64,
    /// The earlier process starts on this data directory.
    before: Lineage,
    meta_file: FileId,
    meta_write_no: u64,
    /// For each of the two slots of the meta file, the sequence number of the last batch that the slot records as
    /// durable.
    meta_durable: [u64; 2],
    /// The index of the meta slot to write next.
    meta_slot: usize,
    hard: HardState,
    mark: SnapshotMeta,
    /// The index of the last mark that [`Log::discard_covered`] has written.
    own_mark_index: Index,
    terms: TermIndex,
    segments: Segments,
    tail: Tail,
    /// If a batch ran out of space and left a partial write in the segment, the offset at which that partial write
    /// ends.
    remains_end: u64,
    spare: Option<Spare>,
    /// The number of background work calls to skip before preallocation of the next segment is retried.
    spare_pause: u32,
    reserve: ReserveFile,
    /// What the reserve file holds beyond the log's own needs.
    extra_reserve_bytes: u64,
    copies_on_write: bool,
    /// The last record of a durable batch whose vote found no space in the meta file.
    awaits_meta: Option<WriteSeq>,
    /// Whether a checkpoint needs the free space, so that nothing may be preallocated.
    is_space_lent: bool,
    removals: VecDeque<u64>,
    last_write: WriteSeq,
    consumed_bytes: u64,
    /// A moving average of the size of recent batches.
    mean_batch_bytes: u64,
    buffer: BytesMut,
    stopped: bool,
}

impl<D: fmt::Debug> fmt::Debug for Log<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log")
            .field("identity", &self.identity)
            .field("generation", &self.generation)
            .field("hard", &self.hard)
            .field("mark", &self.mark.position())
            .field("last", &self.terms.last)
            .field("disk", &self.disk)
            .finish_non_exhaustive()
    }
}

impl<D: Disk> Log<D> {
    /// Creates a log that starts at `bootstrap`.
    ///
    /// # Errors
    /// Returns `Exists` if the directory already has a log, or the remains of one. Files left by an interrupted
    /// `create` hold no acknowledged write and are removed.
    ///
    /// # Durability
    /// On return the log, its identity and its first generation are durable.
    pub fn create(
        mut disk: D,
        options: Options,
        identity: DirectoryOwner,
        bootstrap: SnapshotMeta,
    ) -> Result<Log<D>, LogError> {
        let names = disk.list().map_err(failed("listing", "."))?;
        if recover::has_history(&mut disk)? {
            return Err(LogError::Exists);
        }
        let is_remains = |n: &&String| n.ends_with(UNFINISHED_SUFFIX) || segment_id_of(n).is_some();
        for name in names.iter().filter(is_remains) {
            disk.remove(name).map_err(failed("removing", name))?;
        }
        let hard = HardState::default();
        let place = SegmentStart { segment_id: 1, first_seq: 1, chain: 0, held: BatchEntries::default() };
        let tail = start_segment(&mut disk, &options, &identity, &place, &hard, &bootstrap, 0, None)?;
        let meta_file = write_first_meta(&mut disk, &options, &identity, hard, tail.seq)?;
        let mut segments = Segments::default();
        segments.open(1);
        Ok(Log {
            copies_on_write: disk.copies_on_write(),
            disk,
            options,
            identity,
            generation: 1,
            before: Lineage::default(),
            meta_file,
            meta_write_no: 1,
            meta_durable: [tail.seq; 2],
            meta_slot: 1,
            hard,
            terms: TermIndex::new(&bootstrap, &[]),
            mark: bootstrap,
            segments,
            tail,
            own_mark_index: 0,
            remains_end: 0,
            spare: None,
            spare_pause: 0,
            reserve: ReserveFile::default(),
            extra_reserve_bytes: 0,
            awaits_meta: None,
            is_space_lent: false,
            removals: VecDeque::new(),
            last_write: WriteSeq(0),
            consumed_bytes: 0,
            mean_batch_bytes: 0,
            buffer: BytesMut::new(),
            stopped: false,
        })
    }

    /// Opens the log in a directory and returns its contents.
    ///
    /// Files are flushed and then read from the device, so data that exists only in the page cache is never trusted.
    ///
    /// # Errors
    /// Returns `Missing`, `LostMeta`, `ForeignIdentity`, `Corrupt`, `LostVote` or `Io`. After any of these errors, the
    /// member must not join the cluster. A failed open does not change any durable record.
    ///
    /// # Durability
    /// On return, the returned contents, the new generation and the boot nonce are durable.
    pub fn open(disk: D, options: Options, expected: Option<&DirectoryOwner>) -> Result<(Log<D>, Recovered), LogError> {
        Log::examine(disk, options, expected)?.open()
    }

    /// The first half of [`Log::open`], which reads and verifies the log but changes no file.
    pub fn examine(
        mut disk: D,
        options: Options,
        expected: Option<&DirectoryOwner>,
    ) -> Result<ExaminedLog<D>, LogError> {
        let (found, recovered) = recover::examine(&mut disk, expected)?;
        Ok(ExaminedLog { disk, options, found, recovered })
    }

    /// Makes the records durable, in order, as one batch.
    ///
    /// # Errors
    /// `NoSpace` means that the same batch must be retried later. `OutOfOrder` means that the caller has a bug.
    /// After any other error, part of the batch may be on disk, and the log has stopped.
    ///
    /// # Panics
    /// If the batch lowers the term.
    ///
    /// # Durability
    /// On `Ok`, every record is durable, and a `HardState` is durable in both the log and the meta file.
    pub fn append(&mut self, batch: &[(WriteSeq, Record)]) -> Result<(), LogError> {
        if self.stopped {
            return Err(LogError::Stopped);
        }
        let Some((last_write, _)) = batch.last() else { return Ok(()) };
        if self.awaits_meta == Some(*last_write) && self.last_write == *last_write {
            self.write_meta().inspect_err(|error| self.stopped = is_doubtful(error))?;
            self.removals.extend(self.segments.drop_behind(self.mark.index));
            return Ok(());
        }
        self.buffer.clear();
        self.buffer.resize(HEADER_BYTES, 0);
        let staged = self.stage(batch)?;
        let len_bytes = batch_len_bytes(self.buffer.len() - HEADER_BYTES);
        let is_early = self.should_rotate_early(len_bytes as u64);
        if is_early {
            // The unused end may be most of the former reserve file.
            self.shorten_tail(self.tail.len_bytes).inspect_err(|_| self.stopped = true)?;
        }
        let must_rotate = self.tail.offset_bytes + len_bytes as u64 > self.tail.len_bytes;
        if must_rotate || is_early {
            let mut rotated = self.rotate(len_bytes as u64);
            if must_rotate && matches!(rotated, Err(LogError::NoSpace { .. })) {
                rotated = self.release_for_segment(len_bytes as u64).and_then(|()| self.rotate(len_bytes as u64));
            }
            self.stopped = rotated.as_ref().is_err_and(is_doubtful);
            if must_rotate || self.stopped {
                rotated?;
            }
        }
        let result = self.write_staged(len_bytes, staged);
        // After any error other than `NoSpace`, the disk contents are unknown, so stop the log instead of retrying.
        self.stopped = result.as_ref().is_err_and(is_doubtful);
        result
    }

    /// Reconciles the log with the checkpoint that was loaded at startup. Installing a checkpoint is normally followed
    /// by a snapshot mark, the log record that stores the checkpoint's position. After a crash between those two steps,
    /// the checkpoint can conflict with the log or lie beyond its end. In that case, this method appends the missing
    /// mark, and updates `recovered` to the state from which the Raft core must restart. The caller's `WriteSeq`
    /// numbers still start at 1.
    ///
    /// # Errors
    /// Returns `CheckpointBehind` if the log has dropped entries that the checkpoint does not contain.
    ///
    /// # Durability
    /// Any snapshot mark that this method appends is durable on return.
    pub fn adopt_checkpoint(&mut self, recovered: &mut Recovered, checkpoint: &SnapshotMeta) -> Result<(), LogError> {
        if checkpoint.index < self.mark.index {
            return Err(LogError::CheckpointBehind { checkpoint: checkpoint.index, mark: self.mark.index });
        }
        if self.terms.holds(checkpoint) {
            return Ok(());
        }
        let mut batch = Vec::new();
        if checkpoint.term > self.hard.term {
            // The checkpoint was installed before its term was stored durably. This member therefore sent no vote or
            // acknowledgement in that term, and the term can be recorded without a vote.
            batch.push((WriteSeq(1), Record::HardState(HardState { term: checkpoint.term, vote: None })));
        }
        batch.push((WriteSeq(2), Record::SnapshotMark(checkpoint.clone())));
        self.append(&batch)?;
        self.last_write = WriteSeq(0);
        *recovered = Recovered {
            hard: self.hard,
            snapshot: checkpoint.clone(),
            entries: Vec::new(),
            incarnation: recovered.incarnation,
        };
        Ok(())
    }

    /// Checks the order of the records and encodes them after the space reserved for the header. Changes only the
    /// buffer.
    fn stage(&mut self, batch: &[(WriteSeq, Record)]) -> Result<StagedBatch, LogError> {
        let mut staged = StagedBatch {
            terms: self.terms.clone(),
            segment_steps: Vec::new(),
            held: BatchEntries::default(),
            hard: self.hard,
            mark: None,
            has_hard: false,
            last_write: self.last_write,
        };
        for (seq, record) in batch {
            if *seq <= staged.last_write {
                let what = format!("it follows write {}", staged.last_write.0);
                return Err(LogError::OutOfOrder { seq: seq.0, what });
            }
            staged.last_write = *seq;
            let record = match record {
                Record::SnapshotMark(meta) if meta.index < self.own_mark_index => {
                    &Record::SnapshotMark(self.mark.clone())
                }
                record => record,
            };
            let keeps = staged.terms.apply(record).map_err(|what| LogError::OutOfOrder { seq: seq.0, what })?;
            let entries_crc = encode_record(record, keeps, &mut self.buffer);
            staged.note(record, keeps, entries_crc);
        }
        if self.buffer.len() > BODY_BYTES_MAX {
            let what = format!("a batch of {} bytes is above {BODY_BYTES_MAX}", self.buffer.len());
            return Err(LogError::OutOfOrder { seq: staged.last_write.0, what });
        }
        Ok(staged)
    }

    /// Panics if writing `staged` would break an invariant. Only a bug can cause that, and nothing is written yet.
    fn assert_may_write(&self, len_bytes: usize, staged: &StagedBatch) {
        let mark_index = staged.mark.as_ref().unwrap_or(&self.mark).index;
        assert!(staged.hard.term >= self.hard.term, "the durable term never decreases");
        assert!(mark_index >= self.mark.index, "the snapshot mark never moves back");
        assert!(staged.terms.last >= mark_index, "the log never ends before its snapshot mark");
        assert!(self.tail.offset_bytes + len_bytes as u64 <= self.tail.len_bytes, "a batch lies inside its segment");
    }

    fn write_staged(&mut self, len_bytes: usize, staged: StagedBatch) -> Result<(), LogError> {
        self.assert_may_write(len_bytes, &staged);
        let header = self.tail.next_header(&self.buffer[HEADER_BYTES..], staged.hard.term, staged.held);
        self.buffer.resize(len_bytes, 0);
        let crc = header.encode_into(&mut self.buffer, &self.tail.header);
        let name = segment_name(self.tail.header.segment_id);
        // An earlier batch that ran out of space may have left a partial write that is longer than this batch. Pad this
        // batch with zeros to overwrite it.
        let end_bytes = self.tail.offset_bytes + len_bytes as u64;
        self.buffer.resize(len_bytes + self.remains_end.saturating_sub(end_bytes) as usize, 0);
        let buffer = std::mem::take(&mut self.buffer);
        let written = self.write_inside(self.tail.file, self.tail.offset_bytes, &buffer);
        self.buffer = buffer;
        if let Err(source) = written {
            if !is_shortage(&source) {
                return Err(failed("writing", &name)(source));
            }
            self.remains_end = self.remains_end.max(end_bytes);
            return Err(LogError::NoSpace { file: name, wanted_bytes: len_bytes as u64, source });
        }
        self.disk.datasync(self.tail.file).map_err(failed("flushing", &name))?;
        self.remains_end = 0;
        self.tail.seq += 1;
        self.tail.chain = crc;
        self.tail.held = staged.held;
        self.tail.offset_bytes += len_bytes as u64;
        self.consumed_bytes += len_bytes as u64;
        self.mean_batch_bytes = (63 * self.mean_batch_bytes + len_bytes as u64) / 64;
        self.terms = staged.terms;
        self.hard = staged.hard;
        self.last_write = staged.last_write;
        for step in staged.segment_steps {
            step.apply(&mut self.segments);
        }
        let has_mark = staged.mark.map(|mark| self.mark = mark).is_some();
        if staged.has_hard {
            self.write_meta().inspect_err(|_| self.awaits_meta = Some(staged.last_write))?;
        }
        if has_mark {
            self.removals.extend(self.segments.drop_behind(self.mark.index));
            while self.removals.len() > REMOVALS_WAITING_MAX {
                self.remove_one()?;
            }
        }
        if self.buffer.capacity() > BUFFER_KEPT_BYTES {
            self.buffer = BytesMut::new();
        }
        Ok(())
    }

    /// Overwrites bytes that are already allocated. On a copy-on-write file system, even an overwrite needs free space.
    /// If the volume is full, this therefore releases reserved space in steps, and retries after each step.
    fn write_inside(&mut self, file: FileId, offset_bytes: u64, bytes: &[u8]) -> io::Result<()> {
        loop {
            match self.disk.write_at(file, offset_bytes, bytes) {
                Err(error) if is_shortage(&error) && self.release_for_write(bytes.len() as u64)? => {}
                written => return written,
            }
        }
    }

    /// Zeroes any partial write, because a finished segment must contain only zeros after its last batch.
    fn clear_remains(&mut self) -> Result<(), LogError> {
        let dirty_bytes = self.remains_end.saturating_sub(self.tail.offset_bytes);
        if dirty_bytes == 0 {
            return Ok(());
        }
        let name = segment_name(self.tail.header.segment_id);
        self.write_inside(self.tail.file, self.tail.offset_bytes, &vec![0; dirty_bytes as usize])
            .map_err(no_space_or_failed("writing", &name, dirty_bytes))?;
        self.disk.datasync(self.tail.file).map_err(failed("flushing", &name))?;
        self.remains_end = 0;
        Ok(())
    }

    /// Switches to a new segment with enough space for a batch of `batch_bytes`.
    fn rotate(&mut self, batch_bytes: u64) -> Result<(), LogError> {
        self.clear_remains()?;
        let place = SegmentStart {
            segment_id: self.segments.active() + 1,
            first_seq: self.tail.seq + 1,
            chain: self.tail.chain,
            held: self.tail.held,
        };
        let tail = start_segment(
            &mut self.disk,
            &self.options,
            &self.identity,
            &place,
            &self.hard,
            &self.mark,
            batch_bytes,
            Some((&mut self.spare, &mut self.reserve)),
        );
        let before = std::mem::replace(&mut self.tail, tail?);
        self.disk.close(before.file);
        self.consumed_bytes += before.len_bytes - before.offset_bytes + self.tail.offset_bytes;
        self.segments.open(place.segment_id);
        Ok(())
    }

    fn next_meta_slot(&self) -> MetaSlot {
        MetaSlot {
            identity: self.identity,
            generation: self.generation,
            boot_nonce: self.options.boot_nonce,
            write_no: self.meta_write_no + 1,
            hard: self.hard,
            durable_seq: self.tail.seq,
            before: self.before,
        }
    }

    /// Writes the identity, generation, term and vote into the older meta slot.
    fn write_meta(&mut self) -> Result<(), LogError> {
        let slot = self.next_meta_slot();
        assert!(
            self.meta_durable.iter().all(|recorded| *recorded <= slot.durable_seq),
            "the meta file refers to no batch beyond the durable end"
        );
        let offset_bytes = (self.meta_slot * BLOCK_BYTES) as u64;
        self.write_inside(self.meta_file, offset_bytes, &slot.encode()).map_err(no_space_or_failed(
            "writing",
            META_NAME,
            BLOCK_BYTES as u64,
        ))?;
        // The flush needs space if another program has truncated the file. It may be retried, unlike that of a batch,
        // because the log already holds the vote, and the next attempt writes the same slot again in full.
        self.disk.datasync(self.meta_file).map_err(no_space_or_failed("flushing", META_NAME, BLOCK_BYTES as u64))?;
        self.meta_write_no = slot.write_no;
        self.meta_durable[self.meta_slot] = slot.durable_seq;
        self.meta_slot = 1 - self.meta_slot;
        Ok(())
    }

    /// How far the log is durable. Once this has been recorded, recovery treats damage up to there as corruption,
    /// instead of discarding it as a torn write.
    pub fn durable_end(&self) -> DurableEnd {
        DurableEnd { store: self.identity.store(), position: self.tail.seq, last_index: self.terms.last }
    }

    /// Records the durable end in the meta file too, where every release looks for it. Call this after the last append.
    /// It costs up to two flushes, and a failure stops the log, because the meta file also holds the vote.
    pub fn seal_tail(&mut self) -> Result<(), LogError> {
        if self.stopped {
            return Err(LogError::Stopped);
        }
        // Write both meta slots, so that the durable sequence number survives the loss of either slot.
        for _ in 0..self.meta_durable.len() {
            if self.meta_durable.iter().any(|durable| *durable < self.tail.seq) {
                let result = self.write_meta();
                self.stopped = result.is_err();
                result?;
            }
        }
        Ok(())
    }

    /// Checks that a restart would find the files of this log. Writes to an open file succeed even after it was
    /// deleted.
    ///
    /// # Errors
    /// Returns `Vanished` if a file was removed or replaced, or the active segment was truncated. The log has then
    /// stopped.
    pub fn check_files(&mut self) -> Result<(), LogError> {
        let active = segment_name(self.tail.header.segment_id);
        let is_truncated = self.disk.len_bytes(self.tail.file).is_ok_and(|len_bytes| len_bytes < self.tail.len_bytes);
        let open = [(META_NAME.to_owned(), Some(self.meta_file)), (active.clone(), Some(self.tail.file))];
        // Finished segments need only exist, because a repair replaces them while the log is open.
        let finished = self.segments.finished().map(|id| (segment_name(id), None));
        // An error such as a lack of memory does not show that a file is gone.
        let missing = open
            .into_iter()
            .chain(finished)
            .find(|(name, file)| matches!(self.disk.is_in_place(name, *file), Ok(false)));
        let Some(file) = missing.map(|(name, _)| name).or(is_truncated.then_some(active)) else { return Ok(()) };
        self.stopped = true;
        Err(LogError::Vanished { file })
    }

    /// The owner of this log.
    pub fn identity(&self) -> DirectoryOwner {
        self.identity
    }
    /// Returns a counter that increases each time the directory is opened. It may skip values but never decreases.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the earlier process starts on this data directory.
    pub fn lineage(&self) -> &Lineage {
        &self.before
    }
    /// Number of segment files that are still needed.
    pub fn segment_count(&self) -> usize {
        self.segments.count()
    }
    /// The space that batches have taken since the log was opened, including padding and the unused ends of segments.
    pub fn consumed_bytes(&self) -> u64 {
        self.consumed_bytes
    }
    /// The index of the last entry. If the log has no entry after the last snapshot, this is the snapshot's index.
    pub fn last_index(&self) -> Index {
        self.terms.last
    }
    /// The newest term and vote that are durable.
    pub fn hard_state(&self) -> HardState {
        self.hard
    }
    /// Consumes the log and returns its disk. A partly preallocated segment stays on the disk and is removed at the
    /// next open.
    pub fn into_disk(self) -> D {
        self.disk
    }
}

/// A log that has been read and found intact, and whose files are still unchanged.
#[derive(Debug)]
pub struct ExaminedLog<D> {
    disk: D,
    options: Options,
    found: recover::Found,
    recovered: Recovered,
}

impl<D: Disk> ExaminedLog<D> {
    pub fn identity(&self) -> DirectoryOwner {
        self.found.meta.identity
    }

    pub fn recovered(&self) -> &Recovered {
        &self.recovered
    }

    /// Whether [`ExaminedLog::open`] needs free space, and has neither `wanted_bytes` of it nor a reserve file.
    pub fn lacks_space(&mut self, wanted_bytes: u64) -> bool {
        self.disk.copies_on_write()
            && matches!(self.disk.is_in_place(RESERVE_NAME, None), Ok(false))
            && self.disk.free_bytes().is_ok_and(|free| free < wanted_bytes)
    }

    /// Removes what a crash has left, and begins the next generation.
    pub fn open(self) -> Result<(Log<D>, Recovered), LogError> {
        let ExaminedLog { mut disk, options, found, recovered } = self;
        let reserve = found.clean_up(&mut disk, &options)?;
        let mut log = Log {
            copies_on_write: disk.copies_on_write(),
            disk,
            options,
            identity: found.meta.identity,
            generation: found.next_generation,
            before: found.meta.lineage(),
            meta_file: found.meta_file,
            meta_write_no: found.meta.write_no,
            meta_durable: [0; 2],
            meta_slot: found.meta_slot,
            hard: recovered.hard,
            terms: TermIndex::new(&recovered.snapshot, &recovered.entries),
            mark: recovered.snapshot.clone(),
            segments: found.segments,
            tail: found.tail,
            own_mark_index: 0,
            remains_end: 0,
            spare: None,
            spare_pause: 0,
            reserve,
            extra_reserve_bytes: 0,
            awaits_meta: None,
            is_space_lent: false,
            removals: VecDeque::new(),
            last_write: WriteSeq(0),
            consumed_bytes: 0,
            mean_batch_bytes: 0,
            buffer: BytesMut::new(),
            stopped: false,
        };
        log.write_meta()?;
        log.removals.extend(log.segments.drop_behind(log.mark.index));
        Ok((log, recovered))
    }
}

impl Tail {
    /// Encodes the next batch and appends it to `out`.
    pub(crate) fn add_batch(
        &mut self,
        out: &mut BytesMut,
        term: Term,
        held: BatchEntries,
        write: impl FnOnce(&mut BytesMut),
    ) {
        let mut batch = BytesMut::zeroed(HEADER_BYTES);
        write(&mut batch);
        let header = self.next_header(&batch[HEADER_BYTES..], term, held);
        let len_bytes = batch_len_bytes(batch.len() - HEADER_BYTES);
        batch.resize(len_bytes, 0);
        self.chain = header.encode_into(&mut batch, &self.header);
        self.seq += 1;
        self.held = held;
        out.extend_from_slice(&batch);
    }

    pub(crate) fn next_header(&self, body: &[u8], term: Term, held: BatchEntries) -> BatchHeader {
        BatchHeader {
            segment_id: self.header.segment_id,
            cluster_id: self.header.identity.cluster_id,
            member_id: self.header.identity.member_id,
            seq: self.seq + 1,
            durable_seq: self.seq,
            term,
            body_bytes: body.len() as u32,
            body_crc: crc32c::crc32c(body),
            chain: self.chain,
            held,
            held_before: self.held,
        }
    }
}

/// The changes to apply to the log's state once a batch is durable.
struct StagedBatch {
    terms: TermIndex,
    segment_steps: Vec<SegmentStep>,
    held: BatchEntries,
    hard: HardState,
    mark: Option<SnapshotMeta>,
    has_hard: bool,
    last_write: WriteSeq,
}

/// A change to the range of log indexes that each segment holds.
enum SegmentStep {
    Appended(Index),
    Truncated(Index),
    Cleared,
}

impl SegmentStep {
    fn apply(&self, segments: &mut Segments) {
        match self {
            SegmentStep::Appended(last) => segments.appended(*last),
            SegmentStep::Truncated(to) => segments.truncated(*to),
            SegmentStep::Cleared => segments.cleared(),
        }
    }
}

impl StagedBatch {
    fn note(&mut self, record: &Record, keeps: bool, entries_crc: u32) {
        match record {
            Record::HardState(hard) => {
                self.hard = *hard;
                self.has_hard = true;
            }
            Record::Append(entries) => {
                let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
                self.segment_steps.push(SegmentStep::Appended(last.index));
                self.held = self.held.with(first.index, last, entries_crc);
            }
            Record::TruncateTo(index) => self.segment_steps.push(SegmentStep::Truncated(*index)),
            Record::SnapshotMark(meta) => {
                if !keeps {
                    self.segment_steps.push(SegmentStep::Cleared);
                }
                self.mark = Some(meta.clone());
            }
        }
    }
}
