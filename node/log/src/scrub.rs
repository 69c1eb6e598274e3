//! Verifies the files of an open log in the background, to find corruption while it can still be repaired.
//!
//! The caller controls the rate of verification by calling `step`. Verification writes nothing, and holds at most part
//! of one batch in memory.

use std::io;

use crate::disk::{Disk, FileId};
use crate::error::{DirectoryOwner, LogError, is_shortage};
use crate::format::{BLOCK_BYTES, BatchHeader, HEADER_BYTES, SegmentHeader, batch_len_bytes};
use crate::log::{META_NAME, failed, segment_name};
use crate::recover::{corrupt, live_segments, read_meta};

/// Maximum number of bytes read per step.
const STEP_BYTES: usize = 256 << 10;

/// The result of one call to [`Scrub::step`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scrubbed {
    /// This many bytes were read, and the pass continues.
    Bytes(u64),
    /// Every file has been read once.
    Pass { segments: u64, bytes: u64 },
}

/// An incremental verification of the meta file and the segments of an open log.
#[derive(Debug)]
pub struct Scrub {
    identity: DirectoryOwner,
    durable_seq: u64,
    /// The ID of the segment that is being verified or was verified last. The meta file counts as segment 0.
    current: Option<u64>,
    /// The file that has failed once, and gets a second reading.
    suspect: Option<u64>,
    at: Option<ScrubPosition>,
    segments: u64,
    bytes: u64,
}

/// The scrub's position within one segment.
#[derive(Debug)]
struct ScrubPosition {
    file: FileId,
    id: u64,
    header: SegmentHeader,
    seq: u64,
    chain: u32,
    offset_bytes: u64,
    len_bytes: u64,
    /// For the active segment, the last batch to verify. Later ones may be incomplete.
    last_seq: Option<u64>,
    /// The batch whose body is being read: its header, the header's CRC, the number of body bytes read so far, and
    /// their CRC.
    body: Option<(BatchHeader, u32, u64, u32)>,
}

impl Scrub {
    /// The batches up to `durable_seq` must have been flushed.
    pub fn new(identity: DirectoryOwner, durable_seq: u64) -> Scrub {
        Scrub { identity, durable_seq, current: None, suspect: None, at: None, segments: 0, bytes: 0 }
    }

    /// Verifies the next header or the next part of a batch.
    ///
    /// # Errors
    /// Returns `Corrupt` if the current file was damaged or unreadable in two readings. The next step continues with
    /// the following file. After any other error the pass cannot be completed.
    pub fn step<D: Disk>(&mut self, disk: &mut D) -> Result<Scrubbed, LogError> {
        let damage = match self.advance(disk) {
            Err(LogError::Io { operation, file, source }) if operation != "listing" && !is_shortage(&source) => {
                corrupt(&file, 0, format!("{operation} it failed: {source}"))
            }
            Err(damage @ LogError::Corrupt { .. }) => damage,
            other => return other,
        };
        if std::mem::replace(&mut self.suspect, self.current) == self.current {
            return Err(damage);
        }
        self.current = self.current.and_then(|id| id.checked_sub(1));
        Ok(Scrubbed::Bytes(0))
    }

    fn advance<D: Disk>(&mut self, disk: &mut D) -> Result<Scrubbed, LogError> {
        if self.current.is_none() {
            self.current = Some(0);
            let meta = read_meta(disk)?;
            disk.close(meta.file);
            return match meta.slots.iter().position(|slot| slot.is_none_or(|slot| slot.identity != self.identity)) {
                Some(slot) => Err(corrupt(META_NAME, (slot * BLOCK_BYTES) as u64, "the slot cannot be read")),
                None => Ok(Scrubbed::Bytes(2 * BLOCK_BYTES as u64)),
            };
        }
        let Some(mut place) = self.at.take() else { return self.begin(disk) };
        let name = segment_name(place.id);
        match place.read_on(disk, &name) {
            Ok(Some(bytes)) => {
                self.bytes += bytes;
                self.at = Some(place);
                Ok(Scrubbed::Bytes(bytes))
            }
            ended => {
                self.segments += 1;
                let checked = ended.and_then(|_| place.check_end(disk, &name, &self.identity));
                disk.close(place.file);
                checked.map(|()| Scrubbed::Bytes(BLOCK_BYTES as u64))
            }
        }
    }

    /// Starts scrubbing the next segment.
    fn begin<D: Disk>(&mut self, disk: &mut D) -> Result<Scrubbed, LogError> {
        let names = disk.list().map_err(failed("listing", "."))?;
        let ids = live_segments(&names)?;
        let Some(id) = ids.iter().copied().find(|id| Some(*id) > self.current) else {
            let pass = Scrubbed::Pass { segments: self.segments, bytes: self.bytes };
            *self = Scrub::new(self.identity, self.durable_seq);
            return Ok(pass);
        };
        self.current = Some(id);
        let name = segment_name(id);
        let file = match disk.open(&name) {
            Ok(file) => file,
            // The segment was removed after it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Scrubbed::Bytes(0)),
            Err(error) => return Err(failed("opening", &name)(error)),
        };
        // Evict the cached pages, which would hide corruption on the device.
        disk.sync_and_forget(file).map_err(failed("flushing", &name))?;
        let len_bytes = disk.len_bytes(file).map_err(failed("measuring", &name))?;
        let mut block = vec![0u8; BLOCK_BYTES];
        let header = match disk.read_at(file, 0, &mut block) {
            Ok(()) => SegmentHeader::decode(&block),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
            Err(error) => return Err(failed("reading", &name)(error)),
        };
        let Some(header) = header.filter(|header| header.identity == self.identity && header.segment_id == id) else {
            disk.close(file);
            return Err(corrupt(&name, 0, "the segment header cannot be read"));
        };
        // A busy log can grow faster than it is verified, so the pass ends with the segments that existed at its start.
        if header.first_seq > self.durable_seq {
            disk.close(file);
            self.current = Some(u64::MAX);
            return Ok(Scrubbed::Bytes(BLOCK_BYTES as u64));
        }
        let (seq, chain) = (header.first_seq - 1, header.chain);
        self.at = Some(ScrubPosition {
            file,
            id,
            header,
            seq,
            chain,
            offset_bytes: BLOCK_BYTES as u64,
            len_bytes,
            last_seq: (ids.last() == Some(&id)).then_some(self.durable_seq),
            body: None,
        });
        Ok(Scrubbed::Bytes(BLOCK_BYTES as u64))
    }
}

impl ScrubPosition {
    /// Reads one header or part of a body, and returns the number of bytes read. Returns `None` after the last batch.
    fn read_on<D: Disk>(&mut self, disk: &mut D, name: &str) -> Result<Option<u64>, LogError> {
        let Some((header, crc, done_bytes, body_crc)) = self.body.take() else {
            if self.offset_bytes + HEADER_BYTES as u64 > self.len_bytes {
                return Ok(None);
            }
            // A start must also be able to read the block after the last batch.
            let mut block = vec![0u8; BLOCK_BYTES.min((self.len_bytes - self.offset_bytes) as usize)];
            disk.read_at(self.file, self.offset_bytes, &mut block).map_err(failed("reading", name))?;
            let Some((header, crc)) = BatchHeader::decode(&block, &self.header) else { return Ok(None) };
            if header.seq != self.seq + 1 || header.chain != self.chain || self.last_seq == Some(self.seq) {
                return Ok(None);
            }
            self.body = Some((header, crc, 0, 0));
            return Ok(Some(HEADER_BYTES as u64));
        };
        let truncated =
            || corrupt(name, self.offset_bytes, format!("batch {} extends past the end of the file", header.seq));
        let left_bytes = u64::from(header.body_bytes) - done_bytes;
        if left_bytes == 0 {
            if body_crc != header.body_crc {
                return Err(corrupt(name, self.offset_bytes, format!("batch {} does not match its crc", header.seq)));
            }
            // A start also needs the padding after the body, which no checksum covers.
            let end_bytes = self.offset_bytes + batch_len_bytes(header.body_bytes as usize) as u64;
            if end_bytes > self.len_bytes {
                return Err(truncated());
            }
            self.offset_bytes = end_bytes;
            (self.seq, self.chain) = (header.seq, crc);
            return Ok(Some(0));
        }
        let mut piece = vec![0u8; left_bytes.min(STEP_BYTES as u64) as usize];
        let from = self.offset_bytes + HEADER_BYTES as u64 + done_bytes;
        match disk.read_at(self.file, from, &mut piece) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(truncated()),
            Err(error) => return Err(failed("reading", name)(error)),
        }
        let read_bytes = piece.len() as u64;
        self.body = Some((header, crc, done_bytes + read_bytes, crc32c::crc32c_append(body_crc, &piece)));
        Ok(Some(read_bytes))
    }

    /// Checks that no durable batch is missing at the end of the segment.
    fn check_end<D: Disk>(&self, disk: &mut D, name: &str, identity: &DirectoryOwner) -> Result<(), LogError> {
        let missing =
            || corrupt(name, self.offset_bytes, format!("batch {} was durable but cannot be read", self.seq + 1));
        if let Some(last_seq) = self.last_seq {
            return if self.seq < last_seq { Err(missing()) } else { Ok(()) };
        }
        let next = segment_name(self.id + 1);
        let Ok(file) = disk.open(&next) else { return Ok(()) };
        let mut block = vec![0u8; BLOCK_BYTES];
        let read = disk.read_at(file, 0, &mut block);
        disk.close(file);
        let header = read.ok().and_then(|()| SegmentHeader::decode(&block)).filter(|h| h.identity == *identity);
        match header {
            Some(header) if (header.first_seq, header.chain) != (self.seq + 1, self.chain) => Err(missing()),
            // Damage to the next segment is reported when that segment is scrubbed.
            Some(_) | None => Ok(()),
        }
    }
}
