//! Reads a large range page by page, at one revision.

use std::collections::VecDeque;

use futures::{Stream, stream};
use quorate_proto::etcdserverpb::RangeRequest;

use crate::session::ReadPosition;
use crate::{Client, Error, KeyValue, Keys, Reason, Result};

const DEFAULT_PAGE_SIZE: u32 = 1_000;

/// Returns keys in ascending order, as they were when the first page was read.
#[derive(Debug)]
#[must_use = "a scan reads nothing until `next` is called"]
pub struct Scan {
    client: Client,
    /// The keys that have not been read. `None` after the last page.
    remaining: Option<Keys>,
    page_size: u32,
    first_page: Option<ReadPosition>,
    page: VecDeque<KeyValue>,
}

impl Client {
    /// Iterates over a range without holding more than one page in memory.
    pub fn scan(&self, keys: impl Into<Keys>) -> Scan {
        let (client, remaining) = (self.clone(), Some(keys.into()));
        Scan { client, remaining, page_size: DEFAULT_PAGE_SIZE, first_page: None, page: VecDeque::new() }
    }
}

impl Scan {
    /// Sets the number of keys per request. The default is 1,000.
    pub fn page_size(self, page_size: u32) -> Scan {
        Scan { page_size, ..self }
    }

    /// Returns the revision at which all pages are read, or `None` before the first page. To follow later changes,
    /// watch from the next revision.
    pub fn revision(&self) -> Option<i64> {
        self.first_page.map(|position| position.revision)
    }

    /// Returns the next key, or `None` at the end. This method is cancel safe, and can be called again after a
    /// transient error.
    ///
    /// It fails with [`Reason::Compacted`] or [`Reason::Restored`] if the scan's revision is no longer available.
    pub async fn next(&mut self) -> Result<Option<KeyValue>> {
        if self.page.is_empty()
            && let Some(keys) = self.remaining.clone()
        {
            self.read_page(keys).await?;
        }
        Ok(self.page.pop_front())
    }

    /// The same keys as a stream, which ends after its first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<KeyValue>> + Send {
        stream::try_unfold(self, |mut scan| async move { Ok(scan.next().await?.map(|kv| (kv, scan))) })
    }

    async fn read_page(&mut self, keys: Keys) -> Result<()> {
        if self.page_size == 0 {
            return Err(Error::new(Reason::InvalidArgument, "page_size: 0: use a positive number"));
        }
        let (limit, revision) = (self.page_size.into(), self.revision().unwrap_or(0));
        let (page, position) =
            self.client.range_with_position(RangeRequest { limit, revision, ..keys.clone().into() }).await?;
        position.check_includes(*self.first_page.get_or_insert(position))?;
        let last = page.kvs.last().filter(|_| page.more);
        self.remaining = last.map(|last| Keys { key: [&last.key[..], b"\0"].concat().into(), ..keys });
        self.page = page.kvs.into();
        Ok(())
    }
}
