//! Reads a block (see `blocks`) or a leaf of rows (see `checkpointed`) from a durable commit, bypassing redb.
//!
//! A large range request reads each such page once. Those pages would evict hot pages from redb's cache, and a
//! miss in that cache costs twice as much as the read itself, because it locks every part of redb's write
//! buffer. This reader instead walks down the B-tree from the file's header and verifies each checksum, as
//! the scrub does.
//!
//! The reader holds no transaction, so redb may have reused a page. If a page is not found or fails its
//! checksum, the caller reads it through redb, which also reports real damage.
//!
//! Invariant: the commit's last block is never returned, because values may have been appended to it since.
//! All other blocks are immutable, so they are valid for every view that refers to them.

use std::ops::Range;

use super::VerifiedFile;
use super::block_index::Branch;
use super::format::{self, Leaf, PageRef};
use crate::file::Backend;
use crate::limits;

fn slot(number: u64) -> usize {
    number as usize % limits::DIRECT_READ_LOCATIONS
}

/// Reads the pages of one table, as of the commit at which it was opened.
pub struct DirectReader<'a> {
    file: &'a VerifiedFile,
    root: PageRef,
    /// The branches that the last search passed, from the root down, each with its checksum.
    path: Vec<(u64, Branch)>,
    /// The highest key that belongs in the page that this search found. Empty for the table's last page.
    highest_key: Vec<u8>,
    page: Vec<u8>,
    /// The page in `page`, if `verified` has read it.
    verified: Option<PageRef>,
    /// The block in `page`, and where its content is.
    loaded: Option<(u64, Range<usize>)>,
}

impl<'a> DirectReader<'a> {
    /// Returns `None` if the table cannot be found in the last durable commit.
    pub fn open(file: &'a VerifiedFile, table: &str) -> Option<Self> {
        Self::open_in(file, file.commit().tables?, table)
    }

    /// Like `open`, for the commit whose directory of tables has this root.
    pub fn open_in(file: &'a VerifiedFile, root: PageRef, table: &str) -> Option<Self> {
        let (path, highest_key, page) = Default::default();
        let mut reader = Self { file, root, path, highest_key, page, verified: None, loaded: None };
        while reader.root.tree.is_directory {
            let PageRef { checksum, tree, .. } = reader.root;
            let children = format::verify(reader.read(reader.root)?, checksum, tree)?;
            let next = children.iter().find(|child| {
                if child.page.tree.is_directory {
                    child.key.is_none_or(|bound| table.as_bytes() <= bound)
                } else {
                    child.key == Some(table.as_bytes())
                }
            });
            reader.root = next?.page;
        }
        Some(reader)
    }

    /// The content of a block. Returns `None` if the caller must ask redb.
    pub fn block(&mut self, number: u64) -> Option<&[u8]> {
        if self.loaded.as_ref().is_none_or(|(loaded, _)| *loaded != number) {
            self.loaded = Some((number, self.load(number)?));
        }
        self.page.get(self.loaded.clone()?.1)
    }

    fn load(&mut self, number: u64) -> Option<Range<usize>> {
        let locations = &self.file.0.block_index.locations;
        let slot = slot(number);
        let known = locations.lock().get(slot).copied().flatten();
        if let Some((_, at)) = known.filter(|(known, _)| *known == number)
            && let Some(content) = self.read_block(number, at)
        {
            return Some(content);
        }
        let at = self.find(&number.to_be_bytes())?;
        if self.highest_key.is_empty() {
            return None;
        }
        let content = self.read_block(number, at)?;
        let mut locations = locations.lock();
        if locations.len() <= slot {
            locations.resize(slot + 1, None);
        }
        locations[slot] = Some((number, at));
        Some(content)
    }

    /// The only leaf that can hold a key. Returns `None` if the caller must ask redb.
    pub fn leaf(&mut self, key: &[u8]) -> Option<Leaf<'_>> {
        let at = self.find(key)?;
        let page = self.verified(at)?;
        if format::is_branch(page) {
            return None;
        }
        let highest_key = (!self.highest_key.is_empty()).then_some(&self.highest_key[..]);
        Leaf::new(&self.page[..at.bytes as usize], at.tree, highest_key)
    }

    /// Descends to the only page that can hold a key, and sets `highest_key`.
    fn find(&mut self, key: &[u8]) -> Option<PageRef> {
        let mut at = self.root;
        self.highest_key.clear();
        let mut depth = 0;
        // A branch takes the smallest page, unless its keys are very long.
        while at.bytes == format::PAGE_BYTES {
            if self.path.get(depth).is_none_or(|(checksum, _)| *checksum != at.checksum) {
                let Some(branch) = self.branch(at)? else { break };
                self.path.truncate(depth);
                self.path.push((at.checksum, branch));
            }
            let child = format::child_for(&self.path[depth].1, at.tree, key)?;
            if let Some(highest) = child.key {
                highest.clone_into(&mut self.highest_key);
            }
            at = child.page;
            depth += 1;
        }
        Some(at)
    }

    fn read_block(&mut self, number: u64, at: PageRef) -> Option<Range<usize>> {
        let (key, value) = format::only_row(self.read(at)?, at.checksum, at.tree)?;
        (key == number.to_be_bytes()).then_some(value)
    }

    /// Returns `Some(None)` for a leaf.
    fn branch(&mut self, at: PageRef) -> Option<Option<Branch>> {
        let cache = &self.file.0.block_index.branches;
        if let Some(branch) = cache.lock().get(&at.checksum) {
            return Some(Some(branch.clone()));
        }
        let page = self.verified(at)?;
        if !format::is_branch(page) {
            return Some(None);
        }
        let branch = Branch::from(page);
        let mut cache = cache.lock();
        if cache.len() >= limits::DIRECT_READ_BRANCHES {
            cache.clear();
        }
        cache.insert(at.checksum, branch.clone());
        Some(Some(branch))
    }

    /// Reads and verifies a page, unless it was the last one.
    fn verified(&mut self, at: PageRef) -> Option<&[u8]> {
        if self.verified != Some(at) {
            format::verify(self.read(at)?, at.checksum, at.tree)?;
            self.verified = Some(at);
        }
        Some(&self.page[..at.bytes as usize])
    }

    fn read(&mut self, at: PageRef) -> Option<&[u8]> {
        (self.verified, self.loaded) = (None, None);
        let bytes = at.bytes as usize;
        if self.page.len() < bytes {
            self.page.resize(bytes, 0);
        }
        self.file.unverified().read(at.offset, &mut self.page[..bytes]).ok()?;
        Some(&self.page[..bytes])
    }
}
