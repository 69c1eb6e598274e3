//! A register copy together with its file. Replies are returned only after the state that they report is durable.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_log::{Disk, DurableEnd};

use crate::copy::{EpochRequest, RegisterCopy, Reply};
use crate::file::{RegisterError, RegisterFile, RegisterOwner};

/// The file is rewritten once its size exceeds twice the size of the live data plus this many bytes.
const REWRITE_BYTES_MIN: u64 = 1 << 20;

#[derive(Debug)]
pub struct DurableCopy<D: Disk> {
    copy: RegisterCopy,
    file: RegisterFile<D>,
    /// The quota for all registers.
    bytes_max: u64,
    /// Set after a disk error, when the file's contents are unknown. The member then serves no registers until the file
    /// is written again.
    has_failed: bool,
}

impl<D: Disk> DurableCopy<D> {
    /// Loads the member's epoch and registers. `is_new` means that the member is new and therefore cannot have
    /// acknowledged any request yet.
    ///
    /// # Errors
    /// Fails if the register file cannot be loaded. The member must then not serve registers, because it may have lost
    /// acknowledged state.
    pub fn open(disk: D, owner: RegisterOwner, bytes_max: u64, is_new: bool) -> Result<DurableCopy<D>, RegisterError> {
        let mut copy = RegisterCopy::default();
        let mut file = RegisterFile::open(disk, owner, is_new, &mut |record| copy.restore(record))?;
        if file.is_torn() {
            file.rewrite(copy.records())?;
        }
        Ok(DurableCopy { copy, file, bytes_max, has_failed: false })
    }

    /// Changes the quota for later writes.
    pub fn set_bytes_max(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max;
    }

    pub fn state(&self) -> &RegisterCopy {
        &self.copy
    }

    /// Handles the requests in order, with one flush for all of them.
    ///
    /// # Errors
    /// Fails if a disk operation has failed, in this call or an earlier call. The member must then not reply to these
    /// or any later requests.
    pub fn answer(&mut self, asked: &[EpochRequest]) -> Result<Vec<Reply>, RegisterError> {
        if self.has_failed {
            return Err(RegisterError::Failed);
        }
        let answered = self.answer_durably(asked);
        self.has_failed = answered.is_err();
        answered
    }

    fn answer_durably(&mut self, asked: &[EpochRequest]) -> Result<Vec<Reply>, RegisterError> {
        // On a full volume, reject writes that add data. Epoch records are still written, because they are small and
        // fit in the reserved space.
        let has_capacity = self.file.has_capacity()?;
        if has_capacity && self.file.len_bytes() > 2 * self.copy.size_bytes() + REWRITE_BYTES_MIN {
            self.file.rewrite(self.copy.records())?;
        }
        let bytes_max = if has_capacity { self.bytes_max } else { 0 };
        let mut records = Vec::new();
        let replies = asked.iter().map(|asked| self.copy.take(asked, bytes_max, &mut records)).collect();
        if !records.is_empty() {
            self.file.append(&records)?;
            self.file.flush()?;
        }
        Ok(replies)
    }

    /// How far the file is durable, or `None` after a disk error.
    pub fn durable_end(&self) -> Option<DurableEnd> {
        (!self.has_failed).then(|| self.file.end())
    }

    /// Writes the registers from memory to a new file in the directory `disk`, after the file was damaged or a write to
    /// it has failed. The requests of a failed write take effect, which is safe because their outcome is unknown to
    /// their callers. If this fails, the copy serves no requests until a later call succeeds.
    pub fn recreate_file(&mut self, disk: D) -> Result<(), RegisterError> {
        let written = self.file.recreate(disk, self.copy.records());
        self.has_failed = written.is_err();
        written
    }

    pub fn into_disk(self) -> D {
        self.file.into_disk()
    }
}

/// How much of a register file could be read.
#[derive(Debug)]
pub enum RegisterFileState {
    Intact,
    /// The last batch is unreadable, which may be the result of a torn write.
    TornTail,
    /// The file is missing, is damaged or belongs to another member.
    Unreadable(RegisterError),
}

/// Reads the latest value of each register from a member's disk, up to any damage, without modifying the file.
pub fn read_registers<D: Disk>(disk: D, owner: RegisterOwner) -> (BTreeMap<Bytes, Bytes>, RegisterFileState) {
    let mut copy = RegisterCopy::default();
    let state = match RegisterFile::load(disk, owner, &mut |record| copy.restore(record)) {
        Ok(file) if file.is_torn() => RegisterFileState::TornTail,
        Ok(_) => RegisterFileState::Intact,
        Err(error) => RegisterFileState::Unreadable(error),
    };
    (copy.into_values(), state)
}
