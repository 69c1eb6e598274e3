//! The record of how far an append-only store was durable. The log and the registers each have one in their directory.
//!
//! Without it, a store whose end was zeroed or truncated looks like one that was never longer. The record is written
//! only after the data that it describes has been flushed, so it is a lower bound: a record that is outdated, torn or
//! missing weakens the check, but never makes an intact store look damaged. For the same reason a release that does not
//! know the record can append to the store.

use std::io;

use bytes::{Buf, BufMut};

use crate::disk::{Disk, FileId};
use crate::format::BLOCK_BYTES;
use crate::volume::unless_absent;

pub const END_NAME: &str = "end";
const MAGIC: u32 = u32::from_le_bytes(*b"QEND");
/// Writes alternate between two blocks, so that a torn write leaves the previous record.
const SLOT_OFFSETS: [u64; 2] = [0, BLOCK_BYTES as u64];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DurableEnd {
    /// Identifies the log or the register file. A record of any other store is ignored.
    pub store: u64,
    /// The sequence number of the log's last flushed batch, or the flushed length of the register file.
    pub position: u64,
    /// The log's last index just after that batch. Later batches can lower it.
    pub last_index: u64,
}

impl DurableEnd {
    /// Returns the furthest recorded end of `store`, which is at position 0 if there is no record.
    pub fn read(disk: &mut impl Disk, store: u64) -> io::Result<DurableEnd> {
        let none = DurableEnd { store, ..DurableEnd::default() };
        let Some(file) = unless_absent(disk.open(END_NAME))? else { return Ok(none) };
        let slots = read_slots(disk, file, store);
        disk.close(file);
        Ok(slots.into_iter().flatten().max_by_key(|end| end.position).unwrap_or(none))
    }

    /// Records this end durably. A call that has failed can be repeated.
    pub fn write(self, disk: &mut impl Disk) -> io::Result<()> {
        let file = match unless_absent(disk.open(END_NAME))? {
            Some(file) => file,
            None => disk.create(END_NAME, 2 * BLOCK_BYTES as u64)?,
        };
        let [first, second] = read_slots(disk, file, self.store).map(|slot| slot.map(|end| end.position));
        let older = SLOT_OFFSETS[usize::from(second < first)];
        let written = disk.write_at(file, older, &self.encode()).and_then(|()| disk.datasync(file));
        disk.close(file);
        // The file may be new for as long as one of its slots is unused.
        written.and_then(|()| if first.and(second).is_none() { disk.sync_dir() } else { Ok(()) })
    }

    fn encode(self) -> Vec<u8> {
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        block.put_u32_le(MAGIC);
        [self.store, self.position, self.last_index].into_iter().for_each(|word| block.put_u64_le(word));
        block.put_u32_le(crc32c::crc32c(&block));
        block.resize(BLOCK_BYTES, 0);
        block
    }
}

fn read_slots(disk: &mut impl Disk, file: FileId, store: u64) -> [Option<DurableEnd>; 2] {
    SLOT_OFFSETS.map(|offset| {
        let mut bytes = [0; 32];
        disk.read_at(file, offset, &mut bytes).or_else(|_| disk.read_at(file, offset, &mut bytes)).ok()?;
        let mut fields = &bytes[12..];
        let end = DurableEnd { store, position: fields.get_u64_le(), last_index: fields.get_u64_le() };
        end.encode().starts_with(&bytes).then_some(end)
    })
}
