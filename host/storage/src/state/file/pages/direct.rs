//! Reads a block (see `blocks`) from the last durable commit, bypassing redb.
//!
//! A large range request reads each block once. Those blocks would evict hot pages from redb's cache, and a
//! miss in that cache costs twice as much as the read itself, because it locks every part of redb's write
//! buffer. This reader instead walks down the B-tree from the file's header and verifies each checksum, as
//! the scrub does.
//!
//! The reader holds no transaction, so redb may have reused a page. If a block is not found or fails its
//! checksum, the caller reads it through redb, which also reports real damage.
//!
//! Invariant: the commit's last block is never returned, because values may have been appended to it since.
//! All other blocks are immutable, so they are valid for every view that refers to them.

use std::ops::Range;

use super::VerifiedFile;
use super::block_index::Branch;
use super::format::{self, PageRef};
use crate::file::Backend;
use crate::limits;

fn slot(number: u64) -> usize {
    number as usize % limits::DIRECT_READ_LOCATIONS
}

/// Reads the blocks of one table, as of the commit at which it was opened.
pub struct DirectReader<'a> {
    file: &'a VerifiedFile,
    root: PageRef,
    page: Vec<u8>,
    /// The block in `page`, and where its content is.
    loaded: Option<(u64, Range<usize>)>,
}

impl<'a> DirectReader<'a> {
    /// Returns `None` if the table cannot be found in the last durable commit.
    pub fn open(file: &'a VerifiedFile, table: &str) -> Option<Self> {
        let mut reader = Self { file, root: file.commit().tables?, page: Vec::new(), loaded: None };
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
            self.loaded = None;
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
        let at = self.find(number)?;
        let content = self.read_block(number, at)?;
        let mut locations = locations.lock();
        if locations.len() <= slot {
            locations.resize(slot + 1, None);
        }
        locations[slot] = Some((number, at));
        Some(content)
    }

    /// The only page that can hold a block, unless it is the last.
    fn find(&mut self, number: u64) -> Option<PageRef> {
        let mut at = self.root;
        let mut is_last = true;
        // A branch takes the smallest page, and a block a larger one.
        while at.bytes == format::PAGE_BYTES {
            let branch = self.branch(at)?;
            let position = branch.partition_point(|(highest, _)| *highest < number);
            is_last &= position + 1 == branch.len();
            at = branch.get(position)?.1;
        }
        (!is_last).then_some(at)
    }

    fn read_block(&mut self, number: u64, at: PageRef) -> Option<Range<usize>> {
        let (key, value) = format::only_row(self.read(at)?, at.checksum, at.tree)?;
        (key == number.to_be_bytes()).then_some(value)
    }

    fn branch(&mut self, at: PageRef) -> Option<Branch> {
        let cache = &self.file.0.block_index.branches;
        if let Some(branch) = cache.lock().get(&at.checksum) {
            return Some(branch.clone());
        }
        let children = format::verify(self.read(at)?, at.checksum, at.tree)?;
        let bounded = children.iter().map(|child| match child.key {
            Some(key) => Some((u64::from_be_bytes(key.try_into().ok()?), child.page)),
            None => Some((u64::MAX, child.page)),
        });
        let branch: Branch = bounded.collect::<Option<_>>()?;
        let mut cache = cache.lock();
        if cache.len() >= limits::DIRECT_READ_BRANCHES {
            cache.clear();
        }
        cache.insert(at.checksum, branch.clone());
        Some(branch)
    }

    fn read(&mut self, at: PageRef) -> Option<&[u8]> {
        let bytes = at.bytes as usize;
        if self.page.len() < bytes {
            self.page.resize(bytes, 0);
        }
        self.file.unverified().read(at.offset, &mut self.page[..bytes]).ok()?;
        Some(&self.page[..bytes])
    }
}
