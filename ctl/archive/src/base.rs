//! Stores and reads the base snapshots ("bases") of the log archive. A base is a checkpoint of the state machine, and
//! is stored in several parts.
//!
//! A backup file cannot serve as a base. It omits state on which later entries depend, such as request IDs, pending
//! writes and the progress of compaction.

use bytes::Bytes;
use prost::Message;
use quorate_proto::quorate::v1::LogMark;
use quorate_state::{Machine, Restorer, snapshot};

use crate::error::{ArchiveError, damaged};
use crate::replay::{check_mark, check_version};

#[derive(Clone, Copy, PartialEq, Message)]
pub struct BaseManifest {
    #[prost(message, required, tag = "1")]
    pub mark: LogMark,
    #[prost(uint64, tag = "2")]
    pub parts: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct BasePart {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub chunks: Vec<Bytes>,
}

#[derive(Debug, Default)]
pub struct BaseLoader {
    restorer: Restorer,
    chunks: u32,
}

impl BaseLoader {
    /// # Errors
    /// Fails if the chunk is damaged, out of order or in another format.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), ArchiveError> {
        if let Some(format) = snapshot::other_format(chunk) {
            return Err(ArchiveError::Newer(format!("checkpoint format {format}")));
        }
        let decoded = snapshot::decode(chunk, self.chunks).map_err(damaged)?;
        self.chunks += 1;
        self.restorer.push(decoded).map_err(damaged)
    }

    /// # Errors
    /// Fails if chunks are missing, or if the state does not match `mark`.
    pub fn finish(self, mark: &LogMark) -> Result<Machine, ArchiveError> {
        let machine = self.restorer.finish().map_err(damaged)?.machine;
        check_version(&machine)?;
        check_mark(&machine, mark)?;
        Ok(machine)
    }
}
