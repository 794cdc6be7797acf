//! Tells the disk budget which pages of the state file are free.
//!
//! redb offers no call for that, but each checkpoint stores its allocator, from which it recovers after a
//! crash. A page that is free there is in no view and in no commit, and redb itself may overwrite it.
//!
//! Invariant: the list is read below the write queue, right after the fsync that makes its commit durable,
//! and only if no page was written with that header. So no listed page has been reused yet.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use redb::StorageBackend;

use super::format::{self, Commit, HEADER_BYTES, PAGE_BYTES, REGION_PAGES, u32_at};
use crate::FileOpener;
use crate::budget::{DataFile, DiskBudget, PageMap};

/// redb's system table, and the first bytes of its keys.
const ALLOCATOR: &[u8] = b"allocator_state";
const REGION: u8 = 3;
const TRANSACTION_ID: u8 = 5;

/// Opens the state file within a budget.
pub fn opener(opener: &FileOpener, budget: &DiskBudget) -> FileOpener {
    let budget = budget.clone();
    let opener = opener.clone();
    Arc::new(move |path| match budget.open_data_file(&opener, path, DataFile::State)? {
        (file, Some(map)) => Ok(Box::new(ReportingFile {
            file,
            map,
            has_unsynced_pages: false.into(),
            commit_id: u64::MAX.into(),
        })),
        (file, None) => Ok(file),
    })
}

/// Only one thread at a time writes it.
#[derive(Debug)]
struct ReportingFile {
    file: Box<dyn StorageBackend>,
    map: Arc<PageMap>,
    has_unsynced_pages: AtomicBool,
    /// The commit in the header at the last fsync.
    commit_id: AtomicU64,
}

impl ReportingFile {
    /// Returns `None` if there is no new list. Its pages then count as used, which is safe. Readers and the
    /// scrub report any damage.
    fn report(&self) -> Option<()> {
        let mut header = [0; HEADER_BYTES];
        self.file.read(0, &mut header).ok()?;
        let commit = Commit::of_header(&header).ok()?;
        let is_known = self.commit_id.swap(commit.id, Ordering::Relaxed) == commit.id;
        if self.has_unsynced_pages.swap(false, Ordering::Relaxed) || is_known {
            return None;
        }
        for (number, allocator) in self.regions(commit)? {
            // The header takes the first page.
            let offset = |page| (1 + u64::from(number) * REGION_PAGES + page) * PAGE_BYTES;
            visit_free(&allocator, |pages| {
                self.map.set_unused(offset(pages.start)..offset(pages.end))
            })?;
        }
        Some(())
    }

    /// The number and the allocator of each region, if this commit has stored them.
    fn regions(&self, commit: Commit) -> Option<Vec<(u32, Vec<u8>)>> {
        let mut regions = Vec::new();
        let mut is_current = false;
        let mut unread = vec![commit.system?];
        while let Some(at) = unread.pop() {
            let mut page = vec![0; at.bytes as usize];
            self.file.read(at.offset, &mut page).ok()?;
            for child in format::verify(&page, at.checksum, at.tree)? {
                if child.page.tree == at.tree || child.key == Some(ALLOCATOR) {
                    unread.push(child.page);
                }
            }
            if at.tree.is_directory {
                continue;
            }
            for (key, value) in format::rows(&page, at.tree)? {
                match *key {
                    [REGION, a, b, c, d] => {
                        regions.push((u32::from_le_bytes([a, b, c, d]), value.to_vec()))
                    }
                    [TRANSACTION_ID, ..] => is_current = value == commit.id.to_le_bytes(),
                    _ => {}
                }
            }
        }
        is_current.then_some(regions)
    }
}

/// Visits the free pages of a buddy allocator. It has a tree of bitmaps for each order. In the last level
/// of a tree, a clear bit is a free block of `1 << order` pages.
fn visit_free(allocator: &[u8], mut visit: impl FnMut(Range<u64>)) -> Option<()> {
    let orders = usize::from(*allocator.first()?) + 1;
    for (order, tree) in parts(allocator, 8, orders)?.into_iter().enumerate() {
        let bitmap = parts(tree, 4, u32_at(tree, 0)?)?.pop()?;
        let blocks = u32_at(bitmap, 0)? as u64;
        for (word, first) in bitmap[4..].as_chunks().0.iter().zip((0..blocks).step_by(64)) {
            let mut free = !u64::from_le_bytes(*word);
            while free != 0 {
                let block = first + u64::from(free.trailing_zeros());
                if block < blocks {
                    visit(block.checked_shl(order as u32)?..(block + 1) << order);
                }
                free &= free - 1;
            }
        }
    }
    Some(())
}

/// Splits bytes that have `count` end offsets at `at`, followed by the parts.
fn parts(bytes: &[u8], at: usize, count: usize) -> Option<Vec<&[u8]>> {
    let mut start = at + 4 * count;
    let part = |n| {
        let end = u32_at(bytes, at + 4 * n)?;
        bytes.get(std::mem::replace(&mut start, end)..end)
    };
    (0..count).map(part).collect()
}

impl StorageBackend for ReportingFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()?;
        self.report();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if offset + data.len() as u64 > PAGE_BYTES {
            self.has_unsynced_pages.store(true, Ordering::Relaxed);
        }
        self.file.write(offset, data)
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }
}
