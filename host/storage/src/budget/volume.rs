//! One file system that a member uses: measures its space, and releases the member's spare space when a write
//! needs it.
//!
//! Spare space (unused parts of the data files, and the reserve's files) goes back to the file system only
//! after a write has failed for lack of space. Until then the member keeps it, so that other programs cannot
//! take it.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use instar_env::{RarePath, tunable};

use super::DataFile;
use super::file_system;
use super::reserve::{Refill, Reserve};
use super::unused::Unused;
use crate::limits;

/// Two thresholds are the volume's size divided by this. With less free space than that, the reserve's files
/// also cover the space for tombstones. If other programs use more than that, the volume counts as shared.
const VOLUME_DIVISOR: u64 = 10;
const RESERVE_FILES_PER_MARGIN: u64 = 8;

/// Its `Account` keeps it under a lock, so that a measurement cannot count space twice while it is being
/// released.
#[derive(Debug)]
pub(super) struct Volume {
    /// The data files that are on this volume, by `DataFile`.
    paths: [Option<PathBuf>; 2],
    /// `None` until the file has reported its unused parts.
    unused: [Option<Unused>; 2],
    directory: PathBuf,
    reserve: Reserve,
    /// The most free space that the file system was seen to keep for root.
    root_bytes: u64,
}

/// One measurement of a volume, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Measured {
    pub total: u64,
    /// What this process may allocate.
    pub free: u64,
    /// See `Space::available`.
    pub available: u64,
    pub margin: u64,
    /// The space of each `DataFile`, and the part of it that is not known to be unused.
    pub occupied: [u64; 2],
    pub in_use: [u64; 2],
    pub is_shared: bool,
}

impl Volume {
    pub fn open(reserve: PathBuf, paths: [Option<PathBuf>; 2]) -> io::Result<Self> {
        let directory = reserve.parent().unwrap_or(&reserve).to_owned();
        Ok(Self {
            paths,
            unused: [None, None],
            directory,
            reserve: Reserve::open(reserve)?,
            root_bytes: 0,
        })
    }

    pub fn holds_reserve(&self) -> bool {
        self.reserve.last_refill != Refill::HoldsNothing
    }

    /// See `Unused::set`.
    pub fn set_unused(
        &mut self,
        file: DataFile,
        length: u64,
        parts: Vec<Range<u64>>,
    ) -> io::Result<()> {
        let Some(path) = &self.paths[file as usize] else { return Ok(()) };
        match &mut self.unused[file as usize] {
            Some(unused) => unused.set(length, parts),
            none => none.insert(Unused::new(file_system::allocation(path)?)).set(length, parts),
        }
        Ok(())
    }

    /// The list of the state file's unused parts.
    pub fn free_pages(&mut self) -> &mut Option<Unused> {
        &mut self.unused[DataFile::State as usize]
    }

    /// `None` if the file system reports no size.
    pub fn measure(&mut self) -> io::Result<Option<Measured>> {
        let (mut occupied, mut in_use, mut available) = ([0; 2], [0; 2], self.reserve.bytes());
        for file in [DataFile::State, DataFile::Log] {
            let (at, unused) = (file as usize, self.unused[file as usize].as_ref());
            occupied[at] = self.paths[at].as_deref().map_or(Ok(0), file_system::file_bytes)?;
            let unused_bytes = unused.map_or(0, |it| it.bytes(occupied[at]));
            in_use[at] = occupied[at] - unused_bytes;
            // New data ends up in the state. If the log is on the state's volume, its free segments therefore
            // count as available only if the file system can take them back.
            if file == DataFile::State
                || self.paths[0].is_none()
                || unused.is_some_and(|it| it.can_release)
            {
                available += unused_bytes;
            }
        }
        let Some(space) = file_system::space(&self.directory)? else { return Ok(None) };
        if self.reserve.last_refill != Refill::Refused {
            available = available.saturating_add(space.free_bytes);
        }
        // If root has used the blocks that ext4 reserves for it, any space that is released refills those
        // blocks first, and this process cannot use it.
        self.root_bytes = if space.free_bytes > 0 {
            space.root_bytes
        } else {
            self.root_bytes.max(space.root_bytes)
        };
        available = available.saturating_sub(self.root_bytes - space.root_bytes);
        let own = occupied.iter().sum::<u64>() + self.reserve.bytes();
        let others = space.total_bytes.saturating_sub(space.free_bytes + space.root_bytes + own);
        Ok(Some(Measured {
            total: space.total_bytes,
            free: space.free_bytes,
            available,
            margin: (space.total_bytes / limits::DISK_MARGIN_DIVISOR)
                .min(tunable!(limits::DISK_MARGIN_BYTES)),
            occupied,
            in_use,
            is_shared: others > space.total_bytes / VOLUME_DIVISOR,
        }))
    }

    /// Resizes the reserve's files, as far as the free space allows. One margin of the reserve is left as
    /// plain free space, for small files and file system metadata.
    pub fn refill(&mut self, measured: &Measured, tombstone_bytes: u64) -> io::Result<()> {
        let Measured { total, free, margin, .. } = *measured;
        let mut wanted = (limits::DISK_RESERVE_MARGINS - 1) * margin;
        let nearly_full = (total / VOLUME_DIVISOR).max(2 * (wanted + tombstone_bytes));
        if free.saturating_add(self.reserve.bytes()) <= nearly_full {
            wanted += tombstone_bytes;
        }
        let smallest_file =
            (margin / RESERVE_FILES_PER_MARGIN).next_multiple_of(file_system::PAGE_BYTES);
        if self.reserve.last_refill == Refill::Refused {
            // Try to add a file, because only an attempt shows whether the file system allocates space again.
            wanted = wanted.max(self.reserve.bytes() + smallest_file);
        }
        self.reserve.refill(
            wanted,
            free.saturating_sub(margin / 2),
            smallest_file.max(file_system::PAGE_BYTES),
        )
    }

    /// Returns some space to the file system: unused parts of the log or the state, or else one file of the
    /// reserve, provided that the reserve is larger than `kept_bytes`. Returns the bytes released, or 0 if
    /// there are none left.
    pub fn release(&mut self, wanted_bytes: u64, kept_bytes: u64) -> io::Result<u64> {
        for unused in self.unused.iter_mut().flatten() {
            if let freed @ 1.. = unused.release(wanted_bytes)? {
                RarePath::UnusedPagesReleased.reached();
                return Ok(freed);
            }
        }
        self.reserve.release(kept_bytes)
    }
}
