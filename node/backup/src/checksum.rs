//! Verifies the SHA-256 at the end of a backup.
//!
//! On a processor without SHA instructions, hashing is the slowest step of a backup or a restore, and one hash cannot
//! be split among threads. It therefore runs during the other steps.

use std::fs::File;
use std::io;
use std::thread::JoinHandle;

use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use crate::file::BackupError;
use crate::pages::{ends_with_checksum, read_blocks};

/// A verification that runs on another thread.
#[derive(Default, Debug)]
#[must_use = "the file is not verified until `wait` succeeds"]
pub struct PendingChecksum(Option<JoinHandle<Result<(), BackupError>>>);

impl PendingChecksum {
    pub(crate) fn start(verify: impl FnOnce() -> Result<(), BackupError> + Send + 'static) -> io::Result<Self> {
        Ok(PendingChecksum(Some(std::thread::Builder::new().name("checksum".to_owned()).spawn(verify)?)))
    }

    /// Waits for the result. The default value has nothing to verify, and succeeds at once.
    ///
    /// # Errors
    /// Fails if the file is damaged or cannot be read.
    pub fn wait(self) -> Result<(), BackupError> {
        self.0.map_or(Ok(()), |thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    }
}

/// Hashes a backup while it is received.
pub(crate) struct StreamChecksum {
    digest: Context,
    /// The last bytes, which are not hashed yet because they may be the checksum.
    tail: Vec<u8>,
    bytes: u64,
    crc: u32,
}

impl std::fmt::Debug for StreamChecksum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StreamChecksum").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl StreamChecksum {
    pub(crate) fn new() -> StreamChecksum {
        StreamChecksum { digest: Context::new(&SHA256), tail: Vec::new(), bytes: 0, crc: 0 }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        let (body, end) = bytes.split_at(bytes.len().saturating_sub(SHA256_OUTPUT_LEN));
        let released = (self.tail.len() + end.len()).saturating_sub(SHA256_OUTPUT_LEN);
        self.digest.update(self.tail.drain(..released).as_slice());
        self.digest.update(body);
        self.tail.extend_from_slice(end);
    }

    /// Checks that the stream ended with its own SHA-256, and that `file` has the length and the CRC of the stream.
    pub(crate) fn verify(self, file: &File) -> Result<(), BackupError> {
        let is_intact = ends_with_checksum(self.bytes) && self.digest.finish().as_ref() == self.tail.as_slice();
        if !is_intact || file.metadata()?.len() != self.bytes {
            return Err(BackupError::Changed);
        }
        let mut crc = 0;
        read_blocks(file, self.bytes, |block| crc = crc32c::crc32c_append(crc, block))?;
        if crc == self.crc { Ok(()) } else { Err(BackupError::Changed) }
    }
}
