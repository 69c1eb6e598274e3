//! The subset of the bbolt file format needed to write a database in one pass and to read one.
//!
//! A file is a sequence of equal-sized pages. Meta pages 0 and 1 hold the root page and the number of pages in use. In
//! each B+ tree, leaf pages hold entries and branch pages hold the first key of each child. The entries of the root
//! tree are buckets, each with its own tree. A page whose contents do not fit continues in overflow pages. Integers are
//! little-endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The page size of the files that this crate writes.
pub const PAGE_BYTES: usize = 4096;
/// A page header holds the page number, the page type, the element count and the overflow page count.
pub const PAGE_HEADER_BYTES: usize = 16;
/// The size of a page element. An element holds a key's offset and length, and either the value's length (in a leaf
/// page) or the child's page number (in a branch page).
pub const ELEMENT_BYTES: usize = 16;
/// A bucket header holds the root page number and a sequence counter, which is unused here.
pub const BUCKET_BYTES: usize = 16;

pub const BRANCH: u16 = 1;
pub const LEAF: u16 = 2;
pub const META: u16 = 4;
const FREE_LIST: u16 = 16;

/// Marks an element of the root tree as a bucket.
pub const IS_BUCKET: u32 = 1;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The size of the meta fields, excluding the trailing checksum.
const META_BYTES: usize = 56;

/// A leaf takes entries up to this size, and continues in overflow pages. Only the end of its last page is padding.
/// With one page per leaf, values of 1 KiB would leave a quarter of the file empty, and values of 4 KiB half of it.
const LEAF_BYTES: usize = 16 * PAGE_BYTES;

/// The first data page. It follows the two meta pages and the empty freelist.
const FIRST_FREE_PAGE: u64 = 3;
/// Maximum number of children of a branch page. This many children fit in one page if the keys are revisions. Longer
/// keys require overflow pages.
const CHILDREN_MAX: usize = (PAGE_BYTES - PAGE_HEADER_BYTES) / (ELEMENT_BYTES + 18);

/// A bucket's entries in ascending key order. Each entry is visited twice: first to plan the page layout, and then to
/// write the pages.
pub trait BucketEntries: Send + Sync + std::fmt::Debug {
    fn len(&self) -> usize;

    /// Returns the lengths of the key and the value of entry `at`.
    fn lengths(&self, at: usize) -> (usize, usize);

    /// Returns the sum of [`BucketEntries::lengths`].
    fn total_length(&self, at: usize) -> usize {
        let (key, value) = self.lengths(at);
        key + value
    }

    fn put_key(&self, at: usize, out: &mut BytesMut);

    fn put_value(&self, at: usize, out: &mut BytesMut);
}

#[derive(Debug)]
pub struct Bucket {
    pub name: &'static str,
    pub entries: Box<dyn BucketEntries>,
}

/// The page layout of a database. Page contents are generated on demand.
#[derive(Debug)]
pub struct Database {
    buckets: Vec<Bucket>,
    pages: Vec<PagePlan>,
    /// The root page of each bucket, or 0 for an empty bucket.
    roots: Vec<u64>,
    /// The total number of pages, including overflow pages.
    page_count: u64,
}

#[derive(Clone, Copy, Debug)]
struct PagePlan {
    number: u64,
    bucket: usize,
    /// The index of the first entry in this page's subtree.
    entry: usize,
    /// The index in `Database::pages` of the first child, or `None` for a leaf.
    below: Option<usize>,
    elements: usize,
}

impl Database {
    /// Plans the page layout. The buckets must be sorted by name, and the list of buckets must fit on one page.
    pub fn new(buckets: Vec<Bucket>) -> Database {
        let mut database = Database { buckets, pages: Vec::new(), roots: Vec::new(), page_count: FIRST_FREE_PAGE };
        for bucket in 0..database.buckets.len() {
            let first = database.pages.len();
            database.plan_leaves(bucket);
            let mut level = first..database.pages.len();
            while level.len() > 1 {
                let next = level.end;
                database.plan_branches(bucket, level);
                level = next..database.pages.len();
            }
            database.roots.push(level.last().map_or(0, |root| database.pages[root].number));
        }
        // Reserve one more page for the root tree.
        database.page_count += 1;
        database
    }

    pub fn size_bytes(&self) -> u64 {
        self.page_count * PAGE_BYTES as u64
    }

    fn plan_leaves(&mut self, bucket: usize) {
        let count = self.buckets[bucket].entries.len();
        let mut entry = 0;
        while entry < count {
            let (mut end, mut bytes) = (entry, PAGE_HEADER_BYTES);
            while end < count {
                let grown = bytes + ELEMENT_BYTES + self.buckets[bucket].entries.total_length(end);
                if end > entry && grown > LEAF_BYTES {
                    break;
                }
                (end, bytes) = (end + 1, grown);
            }
            self.plan(PagePlan { number: self.page_count, bucket, entry, below: None, elements: end - entry }, bytes);
            entry = end;
        }
    }

    /// Plans the branch pages above `children`. The children are spread evenly, because bbolt requires at least two per
    /// branch page.
    fn plan_branches(&mut self, bucket: usize, children: std::ops::Range<usize>) {
        let page_count = children.len().div_ceil(CHILDREN_MAX);
        for page in 0..page_count {
            let from = children.start + children.len() * page / page_count;
            let to = children.start + children.len() * (page + 1) / page_count;
            let entry = self.pages[from].entry;
            let branch = PagePlan { number: self.page_count, bucket, entry, below: Some(from), elements: to - from };
            self.plan(branch, self.branch_bytes(&self.pages[from..to]));
        }
    }

    fn branch_bytes(&self, below: &[PagePlan]) -> usize {
        let element = |child: &PagePlan| ELEMENT_BYTES + self.buckets[child.bucket].entries.lengths(child.entry).0;
        PAGE_HEADER_BYTES + below.iter().map(element).sum::<usize>()
    }

    fn plan(&mut self, page: PagePlan, bytes: usize) {
        self.pages.push(page);
        self.page_count += bytes.div_ceil(PAGE_BYTES) as u64;
    }

    /// Generates the file from start to end, in chunks of whole pages.
    pub fn pieces(&self) -> impl Iterator<Item = Bytes> {
        let head = [meta_page(0, self.page_count), meta_page(1, self.page_count), head_page(2, FREE_LIST)];
        let pages = self.pages.iter().map(|page| match page.below {
            None => self.leaf(page),
            Some(below) => self.branch(page, &self.pages[below..below + page.elements]),
        });
        head.into_iter().chain(pages).chain(std::iter::once_with(|| self.outermost()))
    }

    fn leaf(&self, page: &PagePlan) -> Bytes {
        let entries = &self.buckets[page.bucket].entries;
        let mut leaf = LeafPage::new(page.number, page.elements);
        // The entries are scattered in memory. In a short loop of its own, the processor fetches several at once.
        let lengths: Vec<_> = (page.entry..page.entry + page.elements).map(|entry| entries.lengths(entry)).collect();
        for (entry, (key, value)) in (page.entry..).zip(lengths) {
            leaf.put(0, key, value, |out| {
                entries.put_key(entry, out);
                entries.put_value(entry, out);
            });
        }
        leaf.finish()
    }

    fn branch(&self, page: &PagePlan, below: &[PagePlan]) -> Bytes {
        let entries = &self.buckets[page.bucket].entries;
        let pages = self.branch_bytes(below).div_ceil(PAGE_BYTES);
        let mut out = BytesMut::with_capacity(pages * PAGE_BYTES);
        put_header(&mut out, page.number, BRANCH, below.len(), pages - 1);
        let mut keys = BytesMut::new();
        for (at, child) in below.iter().enumerate() {
            let position = (below.len() - at) * ELEMENT_BYTES + keys.len();
            let key = entries.lengths(child.entry).0;
            out.put_u32_le(to_u32(position));
            out.put_u32_le(to_u32(key));
            out.put_u64_le(child.number);
            entries.put_key(child.entry, &mut keys);
        }
        out.put(keys);
        out.resize(pages * PAGE_BYTES, 0);
        out.freeze()
    }

    /// Returns the last page, which holds the root tree. An empty bucket is stored inline as an empty leaf.
    fn outermost(&self) -> Bytes {
        let mut leaf = LeafPage::new(self.page_count - 1, self.buckets.len());
        for (bucket, root) in self.buckets.iter().zip(&self.roots) {
            let inline = if *root == 0 { PAGE_HEADER_BYTES } else { 0 };
            leaf.put(IS_BUCKET, bucket.name.len(), BUCKET_BYTES + inline, |out| {
                out.put_slice(bucket.name.as_bytes());
                out.put_u64_le(*root);
                out.put_u64_le(0);
                if *root == 0 {
                    put_header(out, 0, LEAF, 0, 0);
                }
            });
        }
        leaf.finish()
    }
}

/// A leaf that is being written. The header and the elements are filled in when their contents are known.
struct LeafPage {
    number: u64,
    count: usize,
    /// The offset of the next element.
    element: usize,
    out: BytesMut,
}

impl LeafPage {
    fn new(number: u64, count: usize) -> LeafPage {
        let mut out = BytesMut::with_capacity(LEAF_BYTES);
        out.resize(PAGE_HEADER_BYTES + count * ELEMENT_BYTES, 0);
        LeafPage { number, count, element: PAGE_HEADER_BYTES, out }
    }

    fn put(&mut self, flags: u32, key: usize, value: usize, write: impl FnOnce(&mut BytesMut)) {
        let before = self.out.len();
        let mut element = &mut self.out[self.element..];
        // The offset is relative to the start of the element.
        for number in [flags, to_u32(before - self.element), to_u32(key), to_u32(value)] {
            element.put_u32_le(number);
        }
        self.element += ELEMENT_BYTES;
        self.out.reserve((before + key + value).next_multiple_of(PAGE_BYTES) - before);
        write(&mut self.out);
        debug_assert_eq!(self.out.len() - before, key + value, "the entry's length must match `lengths`");
    }

    fn finish(mut self) -> Bytes {
        let pages = self.out.len().div_ceil(PAGE_BYTES);
        put_header(&mut &mut self.out[..], self.number, LEAF, self.count, pages - 1);
        self.out.resize(pages * PAGE_BYTES, 0);
        self.out.freeze()
    }
}

fn put_header(out: &mut impl BufMut, number: u64, kind: u16, count: usize, further_pages: usize) {
    out.put_u64_le(number);
    out.put_u16_le(kind);
    out.put_u16_le(u16::try_from(count).expect("a page has fewer than 65536 elements"));
    out.put_u32_le(to_u32(further_pages));
}

fn head_page(number: u64, kind: u16) -> Bytes {
    let mut out = BytesMut::with_capacity(PAGE_BYTES);
    put_header(&mut out, number, kind, 0, 0);
    out.resize(PAGE_BYTES, 0);
    out.freeze()
}

/// Returns meta page `number`. The page number also serves as the page's transaction ID, and readers use the meta page
/// with the higher ID.
fn meta_page(number: u64, page_count: u64) -> Bytes {
    let mut out = BytesMut::with_capacity(PAGE_BYTES);
    put_header(&mut out, number, META, 0, 0);
    out.put_u32_le(MAGIC);
    out.put_u32_le(VERSION);
    out.put_u32_le(to_u32(PAGE_BYTES));
    out.put_u32_le(0);
    // The fields are the root page, the root sequence counter, the freelist page, the page count and the transaction
    // ID.
    for field in [page_count - 1, 0, 2, page_count, number] {
        out.put_u64_le(field);
    }
    let checksum = checksum(&out[PAGE_HEADER_BYTES..]);
    out.put_u64_le(checksum);
    out.resize(PAGE_BYTES, 0);
    out.freeze()
}

/// Computes the FNV-1a hash, which bbolt uses for meta pages.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01B3))
}

pub fn to_u32(number: usize) -> u32 {
    u32::try_from(number).expect("an entry is smaller than 4 GiB")
}

/// The fields of a meta page.
#[derive(Clone, Copy, Debug)]
pub struct MetaPage {
    pub page_bytes: u32,
    pub root: u64,
    pub page_count: u64,
    transaction: u64,
}

impl MetaPage {
    /// Returns `None` unless the checksum, magic number and version are valid.
    pub fn parse(page: &[u8]) -> Option<MetaPage> {
        let fields = page.get(PAGE_HEADER_BYTES..PAGE_HEADER_BYTES + META_BYTES + 8)?;
        let (mut meta, mut stored) = fields.split_at(META_BYTES);
        if checksum(meta) != stored.get_u64_le() || meta.get_u32_le() != MAGIC || meta.get_u32_le() != VERSION {
            return None;
        }
        let page_bytes = meta.get_u32_le();
        meta.advance(4);
        let root = meta.get_u64_le();
        meta.advance(16);
        Some(MetaPage { page_bytes, root, page_count: meta.get_u64_le(), transaction: meta.get_u64_le() })
    }

    /// Returns the valid meta page with the higher transaction ID.
    pub fn newer(one: Option<MetaPage>, other: Option<MetaPage>) -> Option<MetaPage> {
        one.into_iter().chain(other).max_by_key(|meta| meta.transaction)
    }
}
