//! A replica with its disk: a reply leaves only when what it says is durable.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_log::Disk;

use crate::file::{RegisterError, RegisterFile, RegisterOwner};
use crate::replica::{Asked, Replica, Reply};

/// Of a file beside what it holds: below this it is never written anew.
const REWRITE_BYTES_MIN: u64 = 1 << 20;

#[derive(Debug)]
pub struct Keeper<D: Disk> {
    replica: Replica,
    file: RegisterFile<D>,
    /// What the registers may take.
    bytes_max: u64,
    /// After an error nothing is certain any more: this member stays silent until it starts anew.
    has_failed: bool,
}

impl<D: Disk> Keeper<D> {
    /// Reads what this member has promised and holds. `is_new`: it cannot have promised anything yet.
    ///
    /// # Errors
    /// [`RegisterError`]: then this member must not answer for registers. It may have promised something.
    pub fn open(disk: D, owner: RegisterOwner, bytes_max: u64, is_new: bool) -> Result<Keeper<D>, RegisterError> {
        let mut replica = Replica::default();
        let mut file = RegisterFile::open(disk, owner, is_new, &mut |record| replica.restore(record))?;
        if file.is_torn() {
            file.rewrite(replica.records())?;
        }
        Ok(Keeper { replica, file, bytes_max, has_failed: false })
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Answers questions in order, with one flush for all of them.
    ///
    /// # Errors
    /// Nothing of this may be answered, nor anything after it.
    pub fn answer(&mut self, asked: &[Asked]) -> Result<Vec<Reply>, RegisterError> {
        if self.has_failed {
            return Err(RegisterError::Failed);
        }
        let answered = self.answer_durably(asked);
        self.has_failed = answered.is_err();
        answered
    }

    fn answer_durably(&mut self, asked: &[Asked]) -> Result<Vec<Reply>, RegisterError> {
        // Without room on the volume nothing grows. An epoch is small, and fits into what is left there.
        let has_room = self.file.has_room()?;
        if has_room && self.file.len_bytes() > 2 * self.replica.size_bytes() + REWRITE_BYTES_MIN {
            self.file.rewrite(self.replica.records())?;
        }
        let bytes_max = if has_room { self.bytes_max } else { 0 };
        let mut records = Vec::new();
        let replies = asked.iter().map(|asked| self.replica.take(asked, bytes_max, &mut records)).collect();
        if !records.is_empty() {
            self.file.append(&records)?;
            self.file.flush()?;
        }
        Ok(replies)
    }

    pub fn into_disk(self) -> D {
        self.file.into_disk()
    }
}

/// The newest value of each register on a member's disk. Changes nothing.
///
/// # Errors
/// The file is missing, damaged or another member's.
pub fn read_registers<D: Disk>(disk: D, owner: RegisterOwner) -> Result<BTreeMap<Bytes, Bytes>, RegisterError> {
    let mut replica = Replica::default();
    RegisterFile::load(disk, owner, &mut |record| replica.restore(record))?;
    Ok(replica.into_values())
}
