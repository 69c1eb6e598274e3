//! Reads the pages and trees of a bbolt database. Every page number, offset and length is validated before use.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use bytes::{Buf, Bytes};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use crate::bolt::{BRANCH, BUCKET_BYTES, ELEMENT_BYTES, IS_BUCKET, LEAF, MetaPage, PAGE_HEADER_BYTES};
use crate::file::BackupError;

/// The size of a bbolt database is a multiple of this value. A file that is 32 bytes longer than such a multiple
/// therefore ends with a checksum.
const SECTOR_BYTES: u64 = 512;
/// The accepted page sizes. bbolt uses the memory page size of the machine that wrote the file.
const PAGE_BYTES: std::ops::RangeInclusive<u32> = 1024..=16 << 20;
/// Maximum tree height. A valid tree this tall would not fit on any disk.
const HEIGHT_MAX: usize = 24;
const CHECKSUM_READ_BYTES: usize = 256 << 10;

/// The source from which pages are read: a file, or bytes in memory.
pub trait PageSource: std::fmt::Debug + Send + Sync {
    fn fill(&self, buffer: &mut [u8], position: u64) -> io::Result<()>;
}

impl PageSource for File {
    fn fill(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        FileExt::read_exact_at(self, buffer, position)
    }
}

impl PageSource for Vec<u8> {
    fn fill(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        let bytes = usize::try_from(position).ok().and_then(|from| self.get(from..)?.get(..buffer.len()));
        buffer.copy_from_slice(bytes.ok_or(ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

#[derive(Debug)]
pub struct Pages {
    file: Box<dyn PageSource>,
    meta: MetaPage,
}

/// The root of a bucket's tree: a page number, or a small tree stored inline in the bucket's entry.
#[derive(Clone, Debug)]
pub enum Root {
    Page(u64),
    Inline(Bytes),
}

impl Pages {
    pub fn open(file: Box<dyn PageSource>, bytes: u64, skip_checksum: bool) -> Result<Pages, BackupError> {
        let meta = read_meta(&*file)?;
        if meta.page_count.checked_mul(u64::from(meta.page_bytes)).is_none_or(|all| all > bytes) {
            return Err(BackupError::Changed);
        }
        if !skip_checksum && !ends_with_checksum(bytes) {
            let is_whole = bytes.is_multiple_of(SECTOR_BYTES);
            return Err(if is_whole { BackupError::NoChecksum } else { BackupError::Changed });
        }
        if !skip_checksum {
            check(&*file, bytes - SHA256_OUTPUT_LEN as u64)?;
        }
        Ok(Pages { file, meta })
    }

    pub fn size_bytes(&self) -> u64 {
        self.meta.page_count * u64::from(self.meta.page_bytes)
    }

    /// The root of a top-level bucket.
    pub fn bucket(&self, name: &str) -> Result<Option<Root>, BackupError> {
        for entry in self.entries(Root::Page(self.meta.root)) {
            let entry = entry?;
            if entry.flags & IS_BUCKET != 0 && entry.key == name.as_bytes() {
                return root_of(entry.page, entry.value).map(Some);
            }
        }
        Ok(None)
    }

    /// Returns the entries of a top-level bucket, or an empty list if the bucket does not exist.
    pub fn entries_of(&self, name: &str) -> Result<Vec<TreeEntry>, BackupError> {
        self.bucket(name)?.into_iter().flat_map(|root| self.entries(root)).collect()
    }

    /// Returns a tree's entries in ascending key order.
    pub fn entries(&self, root: Root) -> TreeWalk<'_> {
        TreeWalk { pages: self, next: Some(root), open: Vec::new(), opened: 0, before: None }
    }

    fn page(&self, number: u64) -> Result<ReadPage, BackupError> {
        let damaged = |what| BackupError::Damaged { page: number, what };
        let size = u64::from(self.meta.page_bytes);
        if number >= self.meta.page_count {
            return Err(damaged("the page number is out of range"));
        }
        let mut head = [0; PAGE_HEADER_BYTES];
        self.file.fill(&mut head, number * size)?;
        let further = u64::from((&head[12..]).get_u32_le());
        if (&head[..]).get_u64_le() != number {
            return Err(damaged("the page number in the header does not match the page's position"));
        }
        if further >= self.meta.page_count - number {
            return Err(damaged("the page extends past the end of the database"));
        }
        let bytes = usize::try_from((1 + further) * size)
            .map_err(|_| damaged("the page is larger than this machine's memory"))?;
        let mut whole = vec![0; bytes];
        self.file.fill(&mut whole, number * size)?;
        ReadPage::parse(number, whole.into())
    }
}

fn root_of(page: u64, mut bucket: Bytes) -> Result<Root, BackupError> {
    if bucket.len() < BUCKET_BYTES {
        return Err(BackupError::Damaged { page, what: "a bucket entry is shorter than a bucket header" });
    }
    let root = bucket.get_u64_le();
    bucket.advance(8);
    Ok(if root == 0 { Root::Inline(bucket) } else { Root::Page(root) })
}

/// Returns the newer of the valid meta pages. The second meta page is at an offset equal to the page size, which is
/// read from the first meta page. If the first meta page is damaged, every possible page size is tried.
fn read_meta(file: &dyn PageSource) -> Result<MetaPage, BackupError> {
    let at = |position: u64| {
        let mut page = [0; 256];
        file.fill(&mut page, position).ok().and_then(|()| MetaPage::parse(&page))
    };
    let first = at(0);
    let second = match first {
        Some(meta) => at(u64::from(meta.page_bytes)),
        None => (10..=24).find_map(|power| at(1 << power)),
    };
    let meta = MetaPage::newer(first, second);
    meta.filter(|meta| PAGE_BYTES.contains(&meta.page_bytes))
        .ok_or(BackupError::OtherFile("the file has no valid bbolt header"))
}

/// Whether a file of this size consists of a database and a checksum.
pub fn ends_with_checksum(bytes: u64) -> bool {
    bytes % SECTOR_BYTES == SHA256_OUTPUT_LEN as u64
}

/// Passes the first `bytes` of the file to `consume`, in order.
pub fn read_blocks(file: &dyn PageSource, bytes: u64, mut consume: impl FnMut(&[u8])) -> io::Result<()> {
    let mut buffer = vec![0; CHECKSUM_READ_BYTES];
    let mut rest = bytes;
    while rest > 0 {
        let length = usize::try_from(rest).map_or(buffer.len(), |rest| rest.min(buffer.len()));
        file.fill(&mut buffer[..length], bytes - rest)?;
        consume(&buffer[..length]);
        rest -= length as u64;
    }
    Ok(())
}

fn check(file: &dyn PageSource, bytes: u64) -> Result<(), BackupError> {
    let mut context = Context::new(&SHA256);
    read_blocks(file, bytes, |block| context.update(block))?;
    let mut stored = [0; SHA256_OUTPUT_LEN];
    file.fill(&mut stored, bytes)?;
    if context.finish().as_ref() == stored { Ok(()) } else { Err(BackupError::Changed) }
}

pub struct TreeEntry {
    pub page: u64,
    flags: u32,
    pub key: Bytes,
    pub value: Bytes,
}

/// A page whose element table has been checked to fit within it.
struct ReadPage {
    number: u64,
    is_leaf: bool,
    bytes: Bytes,
    count: usize,
    /// The index of the next element.
    next: usize,
    /// The total size of the entries read so far. If it exceeds the page size, entries overlap.
    taken_bytes: usize,
}

impl ReadPage {
    fn parse(number: u64, bytes: Bytes) -> Result<ReadPage, BackupError> {
        let damaged = |what| BackupError::Damaged { page: number, what };
        let mut head = bytes.get(8..PAGE_HEADER_BYTES).ok_or(damaged("it is too short"))?;
        let is_leaf = match head.get_u16_le() {
            LEAF => true,
            BRANCH => false,
            _ => return Err(damaged("the page is neither a branch nor a leaf page")),
        };
        let count = usize::from(head.get_u16_le());
        if bytes.len() < PAGE_HEADER_BYTES + count * ELEMENT_BYTES {
            return Err(damaged("the page is too small for its element count"));
        }
        Ok(ReadPage { number, is_leaf, bytes, count, next: 0, taken_bytes: 0 })
    }

    /// Returns `length` bytes at offset `position + skipped` from the start of the current element.
    fn slice(&self, position: u32, skipped: u32, length: u32) -> Result<Bytes, BackupError> {
        let element = PAGE_HEADER_BYTES + self.next * ELEMENT_BYTES;
        let from = element as u64 + u64::from(position) + u64::from(skipped);
        let to = from + u64::from(length);
        let range = usize::try_from(from).ok().zip(usize::try_from(to).ok()).filter(|(_, to)| *to <= self.bytes.len());
        let (from, to) = range
            .ok_or(BackupError::Damaged { page: self.number, what: "an entry extends past the end of the page" })?;
        Ok(self.bytes.slice(from..to))
    }

    fn element(&self) -> [u32; 4] {
        let mut element = &self.bytes[PAGE_HEADER_BYTES + self.next * ELEMENT_BYTES..];
        std::array::from_fn(|_| element.get_u32_le())
    }

    fn entry(&self) -> Result<TreeEntry, BackupError> {
        let [flags, position, key, value] = self.element();
        let (key, value) = (self.slice(position, 0, key)?, self.slice(position, key, value)?);
        Ok(TreeEntry { page: self.number, flags, key, value })
    }

    fn child(&self) -> u64 {
        let [_, _, low, high] = self.element();
        u64::from(low) | u64::from(high) << 32
    }
}

/// An in-order iterator over a tree's entries.
pub struct TreeWalk<'a> {
    pages: &'a Pages,
    /// The page to open next.
    next: Option<Root>,
    /// The path from the root to the current page.
    open: Vec<ReadPage>,
    /// The number of pages visited. If it exceeds the file's page count, the tree has a cycle.
    opened: u64,
    before: Option<Bytes>,
}

impl TreeWalk<'_> {
    fn step(&mut self) -> Result<Option<TreeEntry>, BackupError> {
        loop {
            if let Some(root) = self.next.take() {
                let page = match root {
                    Root::Page(number) => self.pages.page(number)?,
                    Root::Inline(bytes) => ReadPage::parse(0, bytes)?,
                };
                self.opened += page.bytes.len().div_ceil(self.pages.meta.page_bytes as usize) as u64;
                if self.open.len() >= HEIGHT_MAX || self.opened > self.pages.meta.page_count {
                    return Err(BackupError::Damaged {
                        page: page.number,
                        what: "the tree has a cycle or is too deep",
                    });
                }
                self.open.push(page);
            }
            let Some(page) = self.open.last_mut() else { return Ok(None) };
            if page.next == page.count {
                self.open.pop();
            } else if page.is_leaf {
                let entry = page.entry()?;
                page.next += 1;
                page.taken_bytes += entry.key.len() + entry.value.len();
                if page.taken_bytes > page.bytes.len() {
                    return Err(BackupError::Damaged { page: page.number, what: "its entries overlap" });
                }
                if self.before.as_ref().is_some_and(|before| *before >= entry.key) {
                    return Err(BackupError::Damaged {
                        page: page.number,
                        what: "its keys are not in ascending order",
                    });
                }
                self.before = Some(entry.key.clone());
                return Ok(Some(entry));
            } else {
                self.next = Some(Root::Page(page.child()));
                page.next += 1;
            }
        }
    }
}

impl Iterator for TreeWalk<'_> {
    type Item = Result<TreeEntry, BackupError>;

    fn next(&mut self) -> Option<Self::Item> {
        let step = self.step();
        if step.is_err() {
            // End the iteration at the first error.
            (self.next, self.open) = (None, Vec::new());
        }
        step.transpose()
    }
}
