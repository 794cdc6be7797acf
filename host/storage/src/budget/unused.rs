//! The list of the parts of the log or the state file that hold no data. These parts count as free space.
//! When a write finds no space, they are returned to the file system by punching holes.
//!
//! Invariant: a part is removed from the list before anything is written to it. Removing a part and punching
//! a hole both happen under the list's lock, so no hole is ever punched in data.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;

use instar_env::file::Allocation;

use super::file_system::{PAGE_BYTES, is_full};

/// The two files that a member cannot do without.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataFile {
    State,
    Log,
}

/// The bytes that a data file occupies: those that may hold data, and the others.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FileSpace {
    pub in_use: u64,
    pub unused: u64,
}

#[derive(Debug)]
pub(super) struct Unused {
    pub file: Box<dyn Allocation>,
    /// The end of each part, by its start. Some are holes already.
    parts: BTreeMap<u64, u64>,
    /// Nothing before this offset has been released.
    released_from: u64,
    /// The length of the file when the list was made, and an upper bound on the bytes that hold data now.
    length: u64,
    in_use_bytes: u64,
    /// False on a file system that cannot punch holes, such as NFS before 4.2.
    pub can_release: bool,
    /// Whether the member has since opened another file in place of this one.
    pub is_replaced: bool,
}

impl Unused {
    pub fn new(file: Box<dyn Allocation>) -> Self {
        Self {
            file,
            parts: BTreeMap::new(),
            released_from: 0,
            length: 0,
            in_use_bytes: u64::MAX,
            can_release: true,
            is_replaced: false,
        }
    }

    /// Replaces the list. Everything else in the file's first `length` bytes may hold data.
    pub fn set(&mut self, length: u64, parts: Vec<Range<u64>>) {
        self.parts = parts.into_iter().map(|part| (part.start, part.end)).collect();
        assert!(
            self.parts.iter().flat_map(|(start, end)| [start, end]).is_sorted(),
            "unused parts overlap"
        );
        self.in_use_bytes =
            length.saturating_sub(self.parts.iter().map(|(start, end)| end - start).sum());
        (self.length, self.released_from) = (length, u64::MAX);
    }

    pub fn note_write(&mut self, range: &Range<u64>) {
        let mut added_bytes = range.end.saturating_sub(range.start.max(self.length));
        while let Some((&start, &end)) =
            self.parts.range(..range.end).next_back().filter(|(_, end)| **end > range.start)
        {
            self.parts.remove(&start);
            added_bytes += end - start;
        }
        self.in_use_bytes = self.in_use_bytes.saturating_add(added_bytes);
    }

    pub fn measure(&self) -> io::Result<FileSpace> {
        let occupied = self.file.bytes()?;
        let in_use = self.in_use_bytes.min(occupied);
        Ok(FileSpace { in_use, unused: occupied - in_use })
    }

    /// Returns up to about `wanted_bytes` to the file system. The parts at the end of the file go first,
    /// because they would be reused last. A large part goes in pieces, because another program may take whatever
    /// the caller does not use at once.
    pub fn release(&mut self, wanted_bytes: u64) -> io::Result<u64> {
        let (before, mut freed) = (self.file.bytes()?, 0);
        while self.can_release
            && freed < wanted_bytes
            && let Some((&start, &end)) = self.parts.range(..self.released_from).next_back()
        {
            let end = end.min(self.released_from);
            let start =
                start.max(end.saturating_sub(wanted_bytes - freed) / PAGE_BYTES * PAGE_BYTES);
            match self.file.punch_hole(start..end) {
                Err(error) if error.kind() == ErrorKind::Unsupported => self.can_release = false,
                // Punching a hole can itself need a block, for file system metadata.
                Err(error) if is_full(&error) => break,
                punched => self.released_from = punched.map(|()| start)?,
            }
            freed = before.saturating_sub(self.file.bytes()?);
        }
        Ok(freed)
    }
}
