//! Which pages of the log or the state file hold data. The others are *reusable*: they occupy disk space,
//! but count as free, and are returned to the file system when a write needs that.
//!
//! Invariant: a page is in use from before it is written until its owner calls `set_unused`. Holes are
//! punched under the same lock, so none can hit a page in use.

use std::io;
use std::ops::Range;

use instar_env::file::Allocation;
use parking_lot::Mutex;

const PAGE_BYTES: u64 = 4096;
const GROUP_PAGES: u64 = u64::BITS as u64;

#[derive(Debug)]
pub(crate) struct PageMap {
    file: Box<dyn Allocation>,
    pages: Mutex<Pages>,
}

#[derive(Debug, Default)]
struct Pages {
    groups: Vec<Group>,
    in_use: u64,
}

/// One bit for each of `GROUP_PAGES`. A page in neither set occupies no space.
#[derive(Debug, Clone, Copy, Default)]
struct Group {
    in_use: u64,
    reusable: u64,
}

/// The groups that a range of pages touches, each with the bits of those pages.
fn masks(pages: Range<u64>) -> impl Iterator<Item = (usize, u64)> {
    let below = |count: u64| !u64::MAX.unbounded_shl(count.min(GROUP_PAGES) as u32);
    (pages.start / GROUP_PAGES..pages.end.div_ceil(GROUP_PAGES)).map(move |group| {
        let first = group * GROUP_PAGES;
        (group as usize, below(pages.end - first) & !below(pages.start.saturating_sub(first)))
    })
}

impl PageMap {
    /// All pages are in use at first.
    pub(super) fn new(file: Box<dyn Allocation>, length: u64) -> Self {
        let map = Self { file, pages: Mutex::default() };
        map.set_in_use(0..length);
        map
    }

    pub(super) fn set_in_use(&self, bytes: Range<u64>) {
        let Pages { groups, in_use } = &mut *self.pages.lock();
        for (at, mask) in masks(bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES)) {
            if at >= groups.len() {
                groups.resize(at + 1, Group::default());
            }
            *in_use += u64::from((mask & !groups[at].in_use).count_ones());
            groups[at].in_use |= mask;
            groups[at].reusable &= !mask;
        }
    }

    /// Declares that nothing needs the content of a range, not even the recovery from a power loss.
    pub(crate) fn set_unused(&self, bytes: Range<u64>) {
        let Pages { groups, in_use } = &mut *self.pages.lock();
        let end = (bytes.end / PAGE_BYTES).min(groups.len() as u64 * GROUP_PAGES);
        for (at, mask) in masks(bytes.start.div_ceil(PAGE_BYTES)..end) {
            let freed = mask & groups[at].in_use;
            *in_use -= u64::from(freed.count_ones());
            groups[at].in_use &= !freed;
            groups[at].reusable |= freed;
        }
    }

    pub(super) fn in_use_bytes(&self) -> u64 {
        self.pages.lock().in_use * PAGE_BYTES
    }

    /// The file system decides, because the file may have had holes when it was opened.
    pub(super) fn reusable_bytes(&self) -> io::Result<u64> {
        Ok(self.file.bytes()?.saturating_sub(self.in_use_bytes()))
    }

    /// Punches holes until that has released `wanted_bytes`. Returns what it has released. It begins at the
    /// end, because both files reuse their first pages first.
    pub(super) fn release(&self, wanted_bytes: u64) -> io::Result<u64> {
        let mut pages = self.pages.lock();
        let before = self.file.bytes()?;
        let mut released = 0;
        for (at, group) in pages.groups.iter_mut().enumerate().rev() {
            while group.reusable != 0 && released < wanted_bytes {
                let first = u64::from(group.reusable.trailing_zeros());
                let count = u64::from((group.reusable >> first).trailing_ones());
                let mask = u64::MAX >> (GROUP_PAGES - count) << first;
                assert_eq!(mask & group.in_use, 0, "a page in use would be erased");
                let start = (at as u64 * GROUP_PAGES + first) * PAGE_BYTES;
                self.file.punch_hole(start..start + count * PAGE_BYTES)?;
                group.reusable &= !mask;
                released = before.saturating_sub(self.file.bytes()?);
            }
        }
        Ok(released)
    }
}
