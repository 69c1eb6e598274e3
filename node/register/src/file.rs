//! The file of a replica: records in the order in which they came, in batches with checksums.
//!
//! ```text
//! block of 64 bytes      magic, format, salt, cluster, member, checksum
//! batch, any number      mark (salt and place), length, checksum, records, zeros up to the next multiple of 8
//! zeros                  set aside, so that a write inside changes no metadata
//! ```
//!
//! A batch that is not whole at the end counts as never flushed, so that nobody was told of it: it is cut off. (Should the medium
//! lose exactly the last batch, that cannot be told apart, here as in the log.) With a whole one behind it, it is damage, and the
//! member must not answer for registers any more. The mark depends on a secret salt and on the place, so
//! nothing that a client stores can look like a batch.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_log::{Disk, FileId, is_shortage};

use crate::codec::CodecError;
use crate::replica::RegisterRecord;

const NAME: &str = "registers";
/// Becomes the file once it is whole.
const NEW_NAME: &str = "registers.new";
const MAGIC: u64 = u64::from_le_bytes(*b"QREGSTRS");
const FORMAT: u32 = 1;
const HEAD_BYTES: usize = 64;
const HEAD_CRC_AT: usize = HEAD_BYTES - 4;
const BATCH_HEAD_BYTES: usize = 16;
const ALIGN_BYTES: u64 = 8;
/// Of a file that is written anew, a batch ends after the record that makes it this long.
const BATCH_BYTES: usize = 1 << 20;
/// Far above what is asked at one time.
const BATCH_BYTES_MAX: usize = 64 << 20;
/// Zeros written ahead.
const AHEAD_BYTES: u64 = 64 << 10;
/// Read at one time when something is looked for.
const SCAN_BYTES: usize = 1 << 20;
/// Left on the volume for the log and for small records of our own.
const ROOM_BYTES_MIN: u64 = 32 << 20;

/// Whose registers they are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegisterOwner {
    pub cluster_id: u64,
    pub member_id: u64,
    /// Drawn for this start.
    pub salt: u64,
}

/// Why a member must not answer for registers.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    #[error("its registers are gone, and it may have promised to hold some: replace this member under a new id")]
    Missing,
    #[error("the file of its registers is damaged at byte {at}: replace this member under a new id")]
    Damaged { at: u64 },
    #[error("the file of its registers belongs to member {member_id:x} of cluster {cluster_id:x}")]
    Foreign { cluster_id: u64, member_id: u64 },
    #[error("the file of its registers: {0}")]
    Io(#[from] io::Error),
    #[error("an earlier write of its registers failed: start this member again")]
    Failed,
}

#[derive(Debug)]
pub struct RegisterFile<D: Disk> {
    disk: D,
    owner: RegisterOwner,
    file: FileId,
    salt: u64,
    end: u64,
    /// Bytes of the file, zeros included.
    allocated: u64,
    /// Something stands behind the end that is neither a batch nor zeros.
    is_torn: bool,
}

fn mark(salt: u64, at: u64) -> u64 {
    salt.wrapping_add(at).rotate_left(23) ^ salt
}

fn checksum(mark: u64, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&mark.to_le_bytes()), body)
}

fn head(owner: RegisterOwner, salt: u64) -> [u8; HEAD_BYTES] {
    let mut out = BytesMut::with_capacity(HEAD_BYTES);
    out.put_u64_le(MAGIC);
    out.put_u32_le(FORMAT);
    [salt, owner.cluster_id, owner.member_id].into_iter().for_each(|word| out.put_u64_le(word));
    out.resize(HEAD_CRC_AT, 0);
    out.put_u32_le(crc32c::crc32c(&out));
    out[..].try_into().expect("it has this length")
}

/// The salt of a file that belongs to this member.
fn read_head(head: &[u8; HEAD_BYTES], owner: RegisterOwner) -> Result<u64, RegisterError> {
    let mut fields = &head[..];
    let (magic, format) = (fields.get_u64_le(), fields.get_u32_le());
    let (salt, cluster_id, member_id) = (fields.get_u64_le(), fields.get_u64_le(), fields.get_u64_le());
    let is_whole = crc32c::crc32c(&head[..HEAD_CRC_AT]).to_le_bytes() == head[HEAD_CRC_AT..];
    if !is_whole || magic != MAGIC || format != FORMAT {
        return Err(RegisterError::Damaged { at: 0 });
    }
    if (cluster_id, member_id) != (owner.cluster_id, owner.member_id) {
        return Err(RegisterError::Foreign { cluster_id, member_id });
    }
    Ok(salt)
}

/// One batch of these records, to stand at `at`.
fn batch(records: impl Iterator<Item = RegisterRecord>, salt: u64, at: u64) -> BytesMut {
    let mut out = BytesMut::zeroed(BATCH_HEAD_BYTES);
    records.for_each(|record| record.encode(&mut out));
    let mark = mark(salt, at);
    let crc = checksum(mark, &out[BATCH_HEAD_BYTES..]);
    let len = u32::try_from(out.len() - BATCH_HEAD_BYTES).expect("a batch is short");
    out[..8].copy_from_slice(&mark.to_le_bytes());
    out[8..12].copy_from_slice(&len.to_le_bytes());
    out[12..BATCH_HEAD_BYTES].copy_from_slice(&crc.to_le_bytes());
    out.resize(out.len().next_multiple_of(ALIGN_BYTES as usize), 0);
    out
}

impl<D: Disk> RegisterFile<D> {
    /// Gives every record there is. `is_new`: this member cannot have promised anything yet, so a file that is missing is made.
    pub(crate) fn open(
        mut disk: D,
        owner: RegisterOwner,
        is_new: bool,
        take: &mut dyn FnMut(RegisterRecord),
    ) -> Result<RegisterFile<D>, RegisterError> {
        let names = disk.list()?;
        if names.iter().any(|name| name == NEW_NAME) {
            disk.remove(NEW_NAME)?;
        }
        if !names.iter().any(|name| name == NAME) {
            if !is_new {
                return Err(RegisterError::Missing);
            }
            let written = write_new(&mut disk, owner, owner.salt, std::iter::empty())?;
            disk.close(written.0);
            install(&mut disk)?;
        }
        RegisterFile::load(disk, owner, take)
    }

    /// Reads the existing file without changing it.
    pub(crate) fn load(
        mut disk: D,
        owner: RegisterOwner,
        take: &mut dyn FnMut(RegisterRecord),
    ) -> Result<RegisterFile<D>, RegisterError> {
        let file = disk.open(NAME)?;
        // What a process that died had not flushed is in the page cache, and may never reach the medium.
        disk.sync_and_forget(file)?;
        let allocated = disk.len_bytes(file)?;
        let mut block = [0; HEAD_BYTES];
        if allocated < HEAD_BYTES as u64 {
            return Err(RegisterError::Damaged { at: 0 });
        }
        disk.read_at(file, 0, &mut block)?;
        let salt = read_head(&block, owner)?;
        let mut opened = RegisterFile { disk, owner, file, salt, end: HEAD_BYTES as u64, allocated, is_torn: false };
        opened.read(take)?;
        Ok(opened)
    }

    fn read(&mut self, take: &mut dyn FnMut(RegisterRecord)) -> Result<(), RegisterError> {
        while let Some((mut body, end)) = self.batch_at(self.end)? {
            while body.has_remaining() {
                // Its checksum was right: another release wrote it, or a fault of ours.
                let record = RegisterRecord::decode(&mut body);
                take(record.map_err(|_: CodecError| RegisterError::Damaged { at: self.end })?);
            }
            self.end = end;
        }
        self.look_behind_end()
    }

    /// The batch that begins at `at`, and where the next one would.
    fn batch_at(&mut self, at: u64) -> Result<Option<(Bytes, u64)>, RegisterError> {
        let body_at = at + BATCH_HEAD_BYTES as u64;
        if body_at > self.allocated {
            return Ok(None);
        }
        let mut head = [0; BATCH_HEAD_BYTES];
        self.disk.read_at(self.file, at, &mut head)?;
        let mut fields = &head[..];
        let (found, len, crc) = (fields.get_u64_le(), fields.get_u32_le() as usize, fields.get_u32_le());
        if found != mark(self.salt, at) || len > BATCH_BYTES_MAX || len as u64 > self.allocated - body_at {
            return Ok(None);
        }
        let mut body = vec![0; len];
        self.disk.read_at(self.file, body_at, &mut body)?;
        let next = (body_at + len as u64).next_multiple_of(ALIGN_BYTES);
        Ok((checksum(found, &body) == crc).then(|| (Bytes::from(body), next)))
    }

    /// Whatever follows the last whole batch is no batch.
    fn look_behind_end(&mut self) -> Result<(), RegisterError> {
        let mut at = self.end;
        let left = usize::try_from(self.allocated.saturating_sub(at)).unwrap_or(usize::MAX);
        let mut chunk = vec![0; left.min(SCAN_BYTES)];
        while at + ALIGN_BYTES <= self.allocated {
            let len = usize::try_from((self.allocated - at).min(SCAN_BYTES as u64)).expect("a chunk is small");
            self.disk.read_at(self.file, at, &mut chunk[..len])?;
            for word in chunk[..len].chunks_exact(ALIGN_BYTES as usize) {
                let found = u64::from_le_bytes(word.try_into().expect("eight bytes"));
                self.is_torn |= found != 0;
                if found == mark(self.salt, at) && self.batch_at(at)?.is_some() {
                    return Err(RegisterError::Damaged { at: self.end });
                }
                at += ALIGN_BYTES;
            }
        }
        Ok(())
    }

    pub(crate) fn is_torn(&self) -> bool {
        self.is_torn
    }

    pub(crate) fn len_bytes(&self) -> u64 {
        self.end
    }

    /// Whether the volume has more room than has to be left.
    pub(crate) fn has_room(&mut self) -> Result<bool, RegisterError> {
        Ok(self.disk.free_bytes()? >= ROOM_BYTES_MIN)
    }

    /// Not durable before [`RegisterFile::flush`], which comes before the next append: of two batches that were under way
    /// together, the second could be whole and the first not.
    pub(crate) fn append(&mut self, records: &[RegisterRecord]) -> Result<(), RegisterError> {
        let bytes = batch(records.iter().cloned(), self.salt, self.end);
        let end = self.end + bytes.len() as u64;
        if end > self.allocated {
            let ahead = end + AHEAD_BYTES - self.allocated;
            self.disk.zero_fill(self.file, self.allocated, ahead)?;
            self.allocated += ahead;
        }
        self.disk.write_at(self.file, self.end, &bytes)?;
        self.end = end;
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> Result<(), RegisterError> {
        Ok(self.disk.datasync(self.file)?)
    }

    /// Writes a file of these records alone in place of this one. Where there is no room for both, the old one stays.
    pub(crate) fn rewrite(&mut self, records: impl Iterator<Item = RegisterRecord>) -> Result<(), RegisterError> {
        let salt = mark(self.owner.salt, self.salt);
        let (file, end) = match write_new(&mut self.disk, self.owner, salt, records) {
            Ok(written) => written,
            Err(RegisterError::Io(error)) if is_shortage(&error) => return Ok(()),
            Err(error) => return Err(error),
        };
        install(&mut self.disk)?;
        self.disk.close(self.file);
        (self.file, self.salt, self.end, self.allocated, self.is_torn) = (file, salt, end, end, false);
        Ok(())
    }

    pub(crate) fn into_disk(self) -> D {
        self.disk
    }
}

/// A whole file under its temporary name, durable but for the name.
fn write_new(
    disk: &mut impl Disk,
    owner: RegisterOwner,
    salt: u64,
    records: impl Iterator<Item = RegisterRecord>,
) -> Result<(FileId, u64), RegisterError> {
    if disk.list()?.iter().any(|name| name == NEW_NAME) {
        disk.remove(NEW_NAME)?;
    }
    let file = disk.create(NEW_NAME, 0)?;
    disk.write_at(file, 0, &head(owner, salt))?;
    let mut end = HEAD_BYTES as u64;
    let mut records = records.peekable();
    while records.peek().is_some() {
        // As much as a batch holds at one time: all registers twice in memory would be too much.
        let mut bytes = 0;
        let some = std::iter::from_fn(|| {
            let record = records.next_if(|_| bytes < BATCH_BYTES)?;
            bytes += match &record {
                RegisterRecord::Epoch(_) => 0,
                RegisterRecord::Stored { key, stamped } => key.len() + stamped.value.len(),
            };
            Some(record)
        });
        let batch = batch(some, salt, end);
        disk.write_at(file, end, &batch)?;
        end += batch.len() as u64;
    }
    disk.datasync(file)?;
    Ok((file, end))
}

/// From here on the new file counts.
fn install(disk: &mut impl Disk) -> Result<(), RegisterError> {
    disk.rename(NEW_NAME, NAME)?;
    Ok(disk.sync_dir()?)
}
