//! The part of redb's file format (version 3) that says where each page is and what its checksum
//! must be.
//!
//! The header's commit slot holds the checksums of two root pages, and every page holds those of
//! its children. redb writes them at each commit, but compares them only while it repairs a file.
//!
//! Nothing here trusts its input: every offset is checked, and a page is parsed for children only
//! after its checksum matched.
//!
//! The layout:
//!
//! - The header has two commit slots of 128 bytes at offset 64. Each holds the page numbers and XXH3-128 checksums of
//!   two root pages, and its own checksum.
//! - A branch page holds the checksum and page number of each child, and a table definition those of its root.
//! - A page's checksum covers it up to the end of its last key or value.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

pub const PAGE_BYTES: u64 = 4096;
pub const HEADER_BYTES: usize = 320;

const MAGIC: &[u8] = b"redb\x1a\x0a\xa9\x0d\x0a";
const VERSION: u8 = 3;
/// Flags in the byte after the magic number: which commit slot is primary, and whether it was
/// written by a two-phase commit.
const SECOND_SLOT_IS_PRIMARY: u8 = 1;
const TWO_PHASE_COMMIT: u8 = 4;
const SLOT_BYTES: usize = 128;
const REGION_PAGES: u64 = 1 << 20;
/// A page has `PAGE_BYTES << order` bytes.
const MAX_ORDER: u64 = 20;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// The properties of a B-tree that are needed to parse its pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tree {
    /// Its values are table definitions, each of which refers to the root of another tree.
    pub is_directory: bool,
    /// The key length, if it is fixed.
    key_bytes: Option<u8>,
    value_bytes: Option<u8>,
}

const DIRECTORY: Tree = Tree { is_directory: true, key_bytes: None, value_bytes: None };

/// A parent's reference to a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageRef {
    pub offset: u64,
    pub bytes: u64,
    /// The lower half of redb's XXH3-128.
    pub checksum: u64,
    pub tree: Tree,
}

impl PageRef {
    fn new(number: u64, checksum: u64, tree: Tree) -> Option<Self> {
        let order = Some(number >> 59).filter(|order| *order <= MAX_ORDER)?;
        let index = number & ((REGION_PAGES - 1) >> order);
        let region = (number >> 20) & (REGION_PAGES - 1);
        // The header takes the first page.
        let offset = (1 + region * REGION_PAGES + (index << order)) * PAGE_BYTES;
        Some(Self { offset, bytes: PAGE_BYTES << order, checksum, tree })
    }

    /// Parses a stored tree root: page number, checksum, row count.
    fn root(bytes: &[u8], at: usize, tree: Tree) -> Option<Self> {
        Self::new(u64_at(bytes, at)?, u64_at(bytes, at + 8)?, tree)
    }
}

/// A durable commit: the roots of the user table directory and of redb's system table directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Commit {
    pub id: u64,
    pub tables: Option<PageRef>,
    pub system: Option<PageRef>,
}

impl Commit {
    /// The commit that redb selects from this header when it opens the file.
    ///
    /// # Errors
    /// Describes what is invalid.
    pub fn of_header(header: &[u8]) -> Result<Self, &'static str> {
        if header.len() < HEADER_BYTES || !header.starts_with(MAGIC) {
            return Err("it does not begin with a redb header");
        }
        let geometry = [12, 16, 20].map(|at| u32_at(header, at).map(|number| number as u64));
        if geometry != [Some(PAGE_BYTES), Some(0), Some(REGION_PAGES)] {
            return Err("its header has the wrong page or region size");
        }
        let flags = header[MAGIC.len()];
        let slot = |number: usize| Self::of_slot(&header[64 + number * SLOT_BYTES..][..SLOT_BYTES]);
        let primary = usize::from(flags & SECOND_SLOT_IS_PRIMARY);
        let secondary = if flags & TWO_PHASE_COMMIT == 0 { slot(1 - primary) } else { None };
        match (slot(primary), secondary) {
            (Some(primary), Some(secondary)) if secondary.id > primary.id => Ok(secondary),
            (Some(commit), _) | (None, Some(commit)) => Ok(commit),
            (None, None) => Err("the checksum of its header is wrong"),
        }
    }

    fn of_slot(slot: &[u8]) -> Option<Self> {
        let (content, checksum) = slot.split_last_chunk::<16>()?;
        if content[0] != VERSION || xxh3_128(content).to_le_bytes() != *checksum {
            return None;
        }
        let root = |is_set: usize, at: usize| match content[is_set] {
            0 => Some(None),
            _ => PageRef::root(content, at, DIRECTORY).map(Some),
        };
        Some(Self { id: u64_at(content, 104)?, tables: root(1, 8)?, system: root(2, 40)? })
    }
}

/// A page that another page refers to.
pub struct Child<'a> {
    /// In a branch: the upper bound of the child's keys, or `None` for the last child. In a
    /// directory leaf: the table's name.
    pub key: Option<&'a [u8]>,
    pub page: PageRef,
}

/// Verifies a page and returns its children. Returns `None` if the checksum does not match.
pub fn verify(page: &[u8], checksum: u64, tree: Tree) -> Option<Vec<Child<'_>>> {
    let count = count(page)?;
    let is_intact = |end: usize| page.get(..end).is_some_and(|it| xxh3_128(it) as u64 == checksum);
    match page[0] {
        BRANCH => {
            let branch = Branch::new(page, tree, count);
            if !is_intact(branch.keys.end(count.checked_sub(1)?)?) {
                return None;
            }
            (0..=count).map(|n| branch.child(n)).collect()
        }
        LEAF => {
            let last = count.checked_sub(1)?;
            let (keys, values) = leaf_fields(page, tree, count)?;
            if !is_intact(values.end(last)?) {
                return None;
            }
            let mut tables = Vec::new();
            for n in 0..if tree.is_directory { count } else { 0 } {
                let key = Some(keys.get(n)?);
                tables.extend(root_of(values.get(n)?)?.map(|page| Child { key, page }));
            }
            Some(tables)
        }
        _ => None,
    }
}

/// Verifies a leaf with exactly one row. Returns its key, and the position of its value.
pub fn only_row(page: &[u8], checksum: u64, tree: Tree) -> Option<(&[u8], Range<usize>)> {
    let &[LEAF, _, 1, 0] = page.first_chunk()? else { return None };
    verify(page, checksum, tree)?;
    let (keys, values) = leaf_fields(page, tree, 1)?;
    Some((keys.get(0)?, values.start..values.end(0)?))
}

/// Whether a verified page is a branch, and not a leaf.
pub fn is_branch(page: &[u8]) -> bool {
    page.first() == Some(&BRANCH)
}

/// The child of a verified branch in which a key belongs. The tree's keys must be in byte order.
pub fn child_for<'a>(page: &'a [u8], tree: Tree, key: &[u8]) -> Option<Child<'a>> {
    let branch = Branch::new(page, tree, count(page)?);
    branch.child(branch.keys.position(branch.count, key)?)
}

/// A branch with `count` keys, and one child more.
struct Branch<'a> {
    page: &'a [u8],
    tree: Tree,
    count: usize,
    /// The offset of the children's page numbers.
    numbers: usize,
    keys: Fields<'a>,
}

impl<'a> Branch<'a> {
    fn new(page: &'a [u8], tree: Tree, count: usize) -> Self {
        let numbers = 8 + 16 * (count + 1);
        let ends = numbers + 8 * (count + 1);
        let keys = Fields::new(page, tree.key_bytes, ends, ends + table(tree.key_bytes, count));
        Self { page, tree, count, numbers, keys }
    }

    fn child(&self, n: usize) -> Option<Child<'a>> {
        let key = if n < self.count { Some(self.keys.get(n)?) } else { None };
        let number = u64_at(self.page, self.numbers + 8 * n)?;
        let checksum = u64_at(self.page, 8 + 16 * n)?;
        Some(Child { key, page: PageRef::new(number, checksum, self.tree)? })
    }
}

/// The rows of a verified leaf, whose keys must be in byte order.
pub struct Leaf<'a> {
    count: usize,
    keys: Fields<'a>,
    values: Fields<'a>,
    /// The highest key that belongs in it, or `None` for the last leaf of its tree.
    pub highest_key: Option<&'a [u8]>,
}

impl<'a> Leaf<'a> {
    pub fn new(page: &'a [u8], tree: Tree, highest_key: Option<&'a [u8]>) -> Option<Self> {
        let count = count(page)?;
        let (keys, values) = leaf_fields(page, tree, count)?;
        Some(Self { count, keys, values, highest_key })
    }

    /// The number of rows below a key.
    pub fn position(&self, key: &[u8]) -> Option<usize> {
        self.keys.position(self.count, key)
    }

    /// Returns `None` after the last row.
    pub fn row(&self, n: usize) -> Option<(&'a [u8], &'a [u8])> {
        if n < self.count { Some((self.keys.get(n)?, self.values.get(n)?)) } else { None }
    }
}

/// The number of keys in a page.
fn count(page: &[u8]) -> Option<usize> {
    Some(usize::from(u16::from_le_bytes(*page.get(2..)?.first_chunk()?)))
}

/// The keys and the values of a leaf with `count` rows.
fn leaf_fields(page: &[u8], tree: Tree, count: usize) -> Option<(Fields<'_>, Fields<'_>)> {
    let value_ends = 4 + table(tree.key_bytes, count);
    let keys = Fields::new(page, tree.key_bytes, 4, value_ends + table(tree.value_bytes, count));
    let values = Fields::new(page, tree.value_bytes, value_ends, keys.end(count.checked_sub(1)?)?);
    Some((keys, values))
}

/// The root in a table definition; `Some(None)` for an empty table.
fn root_of(definition: &[u8]) -> Option<Option<PageRef>> {
    let width = |at: usize| match definition.get(at)? {
        0 => Some(None),
        _ => u8::try_from(u32_at(definition, at + 1)?).ok().map(Some),
    };
    let tree = Tree { is_directory: false, key_bytes: width(42)?, value_bytes: width(47)? };
    match definition.get(9)? {
        0 => Some(None),
        _ => PageRef::root(definition, 10, tree).map(Some),
    }
}

/// The size of the table of end offsets, which only variable-length fields have.
fn table(width: Option<u8>, count: usize) -> usize {
    if width.is_some() { 0 } else { 4 * count }
}

/// The keys of a page, or its values.
struct Fields<'a> {
    page: &'a [u8],
    width: Option<u8>,
    /// The offset of the table of end offsets.
    ends: usize,
    /// The offset of the first field.
    start: usize,
}

impl<'a> Fields<'a> {
    fn new(page: &'a [u8], width: Option<u8>, ends: usize, start: usize) -> Self {
        Self { page, width, ends, start }
    }

    fn end(&self, n: usize) -> Option<usize> {
        match self.width {
            Some(width) => Some(self.start + usize::from(width) * (n + 1)),
            None => u32_at(self.page, self.ends + 4 * n),
        }
    }

    fn get(&self, n: usize) -> Option<&'a [u8]> {
        let start = if n == 0 { self.start } else { self.end(n - 1)? };
        self.page.get(start..self.end(n)?)
    }

    /// How many of the first `count` fields are below `key`. The fields must ascend.
    fn position(&self, count: usize, key: &[u8]) -> Option<usize> {
        let (mut low, mut high) = (0, count);
        while low < high {
            let middle = low.midpoint(high);
            if self.get(middle)? < key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Some(low)
    }
}

fn u32_at(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize)
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}
