//! Streams of any length, stored as numbered objects in one folder.
//!
//! Multipart uploads are not used, because the unfinished uploads of a killed process take space but appear in no
//! listing.

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::store::Repository;

pub const PART_BYTES: usize = 8 << 20;

/// Describes a completely uploaded stream. The stream counts as committed once this description is stored in another
/// object. The description also lets a reader detect a truncated stream.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct StoredParts {
    pub folder: String,
    pub count: u64,
    pub bytes: u64,
}

/// Uploads a stream, and buffers one part at a time. After an error, the stream must be abandoned.
#[derive(Debug)]
pub struct PartWriter {
    repository: Repository,
    written: StoredParts,
    buffer: Vec<u8>,
}

impl StoredParts {
    fn path(&self, number: u64) -> String {
        format!("{}/part-{number:06}", self.folder)
    }
}

impl Repository {
    /// Starts a stream in a new, randomly named folder below `parent`.
    pub fn writer(&self, parent: &str) -> PartWriter {
        let folder = format!("{parent}/{:016x}", u64::from_le_bytes(crate::system::random()));
        PartWriter { repository: self.clone(), written: StoredParts { folder, count: 0, bytes: 0 }, buffer: Vec::new() }
    }

    pub fn reader<'a>(&'a self, parts: &'a StoredParts) -> BoxStream<'a, Result<Bytes>> {
        stream::iter(0..parts.count).then(move |number| async move { self.get(&parts.path(number)).await }).boxed()
    }
}

impl PartWriter {
    pub fn folder(&self) -> &str {
        &self.written.folder
    }

    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let (fitting, rest) = bytes.split_at(bytes.len().min(PART_BYTES - self.buffer.len()));
            self.buffer.extend_from_slice(fitting);
            bytes = rest;
            if self.buffer.len() == PART_BYTES {
                self.flush().await?;
            }
        }
        Ok(())
    }

    pub async fn finish(mut self) -> Result<StoredParts> {
        if !self.buffer.is_empty() {
            self.flush().await?;
        }
        Ok(self.written)
    }

    async fn flush(&mut self) -> Result<()> {
        let (path, part) = (self.written.path(self.written.count), std::mem::take(&mut self.buffer));
        self.written.count += 1;
        self.written.bytes += part.len() as u64;
        self.repository.put(&path, part.into()).await
    }
}
