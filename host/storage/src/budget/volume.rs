//! One file system that a member uses: measures its space, and releases the member's spare space when a write
//! needs it.
//!
//! Spare space (unused parts of the data files, and the reserve's files) goes back to the file system only
//! after a write has failed for lack of space. Until then the member keeps it, so that other programs cannot
//! take it.
//!
//! - While other programs are filling the volume, the member keeps the space that it frees, so that they cannot take
//!   it. `instarctl defrag` returns that space to the file system. The state's free pages then do not let the log keep
//!   more entries.
//! - The member assumes such a program if others use a tenth of the volume and under 64 MiB are free, or if under 1 MiB
//!   is free. In the second case, it frees 4 MiB before an automatic defragmentation, at most every 5 minutes, and
//!   defragments only if that space is still free 15 s later. On Btrfs it cannot free that space, so the state file
//!   keeps its size until you free some.
//! - redb can write to a hole in its file although other pages are free. The member then punches a hole in a free page,
//!   about as large as the write, and retries. That space is free for a moment, so another program can get it.
//! - Btrfs frees an extent only once no part of it is in use, so a hole in a file usually loses its space for good.
//!   There, the log keeps all of its free segments. It counts neither the state's free pages nor the last 64 MiB of the
//!   room as its own, so it keeps few entries on a small volume. A write without space takes the reserve's files first,
//!   and punches holes only when one file is left.
//!
//! On Btrfs, and while other programs are filling the volume, a member can therefore shorten its log although it has
//! more than a margin of room. A follower that restarts then needs a snapshot sooner.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, Weak};
use std::{io, mem};

use instar_env::{RarePath, tunable};
use parking_lot::Mutex;

use super::file_system::{self, PAGE_BYTES};
use super::reserve::{Refill, Reserve};
use super::space::{UNLIMITED_BYTES, signed};
use super::unused::{DataFile, FileSpace, Unused};
use crate::limits;

/// Two thresholds are the volume's size divided by this. With less free space than that, the reserve's files
/// also cover the space for tombstones. If other programs use more than that, the volume counts as shared.
const VOLUME_DIVISOR: u64 = 10;
/// The number of the reserve's files that optional work must leave.
pub(super) const WHOLE_RESERVE: u64 = u64::MAX;

#[derive(Debug)]
pub(super) struct Volume {
    pub directory: PathBuf,
    /// See `limits::DISK_MARGIN_BYTES`.
    pub margin: u64,
    /// See `file_system::loses_holes`.
    pub loses_holes: bool,
    pub tombstone_bytes: AtomicU64,
    /// The value that `DiskBudget::charged_bytes` will have when the available space is used up.
    pub limit: AtomicI64,
    /// `None` if the size of the volume is unknown.
    pub measured: Mutex<Option<Measured>>,
    /// The reserve and the unused parts of the data files. One lock covers both, so that a measurement cannot
    /// count space twice while that space is being released.
    spare: Mutex<Spare>,
}

#[derive(Debug)]
struct Spare {
    /// The data files that are open on this volume, by `DataFile`.
    files: [Weak<Mutex<Unused>>; 2],
    reserve: Reserve,
    /// The most free space that the file system was seen to keep for root.
    root_bytes: u64,
}

/// One measurement of a volume, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Measured {
    total: u64,
    /// What this process may allocate.
    pub free: u64,
    /// The space of each data file, indexed by `DataFile`.
    pub files: [FileSpace; 2],
    pub is_shared: bool,
}

impl Measured {
    /// Whether another program might take any space that the member gives up. On a volume without free space,
    /// such a program cannot be seen, because its files cannot grow.
    pub fn is_contested(&self, margin: u64) -> bool {
        let least_free =
            if self.is_shared { limits::DISK_TIGHT_MARGINS * margin } else { margin / 4 };
        self.total > 0 && self.free < least_free
    }
}

impl Volume {
    pub fn open(reserve: &Path) -> io::Result<Self> {
        let directory = reserve.parent().unwrap_or(reserve).to_owned();
        let total = file_system::space(&directory)?.map_or(UNLIMITED_BYTES, |it| it.total_bytes);
        // In whole pages, because it can be the size of the log's segments.
        let margin = total.div_ceil(limits::DISK_MARGIN_DIVISOR).next_multiple_of(PAGE_BYTES);
        let margin = margin.min(tunable!(limits::DISK_MARGIN_BYTES));
        let reserve = Reserve::open(reserve.to_owned(), margin)?;
        Ok(Self {
            loses_holes: file_system::loses_holes(&directory)?,
            directory,
            margin,
            tombstone_bytes: 0.into(),
            limit: signed(UNLIMITED_BYTES).into(),
            measured: None.into(),
            spare: Spare { files: Default::default(), reserve, root_bytes: 0 }.into(),
        })
    }

    pub fn holds_reserve(&self) -> bool {
        self.spare.lock().reserve.last_refill != Refill::HoldsNothing
    }

    pub fn file(&self, file: DataFile) -> Option<Arc<Mutex<Unused>>> {
        self.spare.lock().files[file as usize].upgrade()
    }

    pub fn set_file(&self, file: DataFile, unused: &Arc<Mutex<Unused>>) {
        let old = mem::replace(&mut self.spare.lock().files[file as usize], Arc::downgrade(unused));
        if let Some(old) = old.upgrade() {
            old.lock().is_replaced = true;
        }
    }

    /// Updates `measured` and `limit`. `written` is the part of `DiskBudget::charged_bytes` that is on the
    /// volume already. After an error, the volume counts as unlimited.
    pub fn measure(&self, written: i64) -> io::Result<Option<Measured>> {
        let mut spare = self.spare.lock();
        let result = spare.measure(&self.directory);
        let found = result.as_ref().ok().copied().flatten();
        let available = found.map_or(UNLIMITED_BYTES, |(_, available)| available);
        self.limit.store(written + signed(available), Relaxed);
        let measured = found.map(|(measured, _)| measured);
        *self.measured.lock() = measured;
        result.map(|_| measured)
    }

    /// Resizes the reserve's files, as far as the free space allows. One margin of the reserve is left as
    /// plain free space, for small files and file system metadata.
    pub fn refill(&self, measured: Measured) -> io::Result<()> {
        let Measured { total, free, .. } = measured;
        let reserve = &mut self.spare.lock().reserve;
        let fixed = (limits::DISK_RESERVE_MARGINS - 1) * self.margin;
        let whole = fixed + self.tombstone_bytes.load(Relaxed);
        let is_nearly_full =
            free.saturating_add(reserve.bytes()) <= (total / VOLUME_DIVISOR).max(2 * whole);
        let wanted = if is_nearly_full { whole } else { fixed };
        let kept = if measured.is_contested(self.margin) { reserve.bytes() } else { 0 };
        reserve.refill(wanted.max(kept), free.saturating_sub(self.margin / 2))
    }

    /// Returns some space to the file system: unused parts of the log or the state, or else one file of the
    /// reserve, provided that it has more than `kept_files`. Returns the bytes released, or 0 if there are
    /// none left.
    pub fn release(&self, wanted_bytes: u64, kept_files: u64) -> io::Result<u64> {
        let mut spare = self.spare.lock();
        // Space that a hole loses never comes back, so holes are the last resort, and only for work that
        // cannot wait.
        if self.loses_holes {
            let freed = spare.reserve.release(kept_files.max(1))?;
            if freed > 0 || kept_files == WHOLE_RESERVE {
                return Ok(freed);
            }
        }
        for unused in spare.files.iter().filter_map(Weak::upgrade) {
            if let freed @ 1.. = unused.lock().release(wanted_bytes)? {
                RarePath::UnusedPagesReleased.reached();
                return Ok(freed);
            }
        }
        spare.reserve.release(kept_files)
    }
}

impl Spare {
    /// Also returns `Space::available`. `None` if the file system reports no size.
    fn measure(&mut self, directory: &Path) -> io::Result<Option<(Measured, u64)>> {
        let (mut files, mut available) = ([FileSpace::default(); 2], self.reserve.bytes());
        let has_state = self.files[DataFile::State as usize].strong_count() > 0;
        for file in [DataFile::State, DataFile::Log] {
            let Some(unused) = self.files[file as usize].upgrade() else { continue };
            let unused = unused.lock();
            files[file as usize] = unused.measure()?;
            // New data ends up in the state. If the log is on the state's volume, its free segments therefore
            // count as available only if the file system can take them back.
            if file == DataFile::State || !has_state || unused.can_release {
                available += files[file as usize].unused;
            }
        }
        let Some(space) = file_system::space(directory)? else { return Ok(None) };
        let (total, free) = (space.total_bytes, space.free_bytes);
        if self.reserve.last_refill != Refill::Refused {
            available = available.saturating_add(free);
        }
        // If root has used the blocks that ext4 reserves for it, any space that is released refills those
        // blocks first, and this process cannot use it.
        self.root_bytes =
            if free > 0 { space.root_bytes } else { self.root_bytes.max(space.root_bytes) };
        available = available.saturating_sub(self.root_bytes - space.root_bytes);
        let own = files.iter().map(|it| it.in_use + it.unused).sum::<u64>() + self.reserve.bytes();
        let is_shared =
            total.saturating_sub(free + space.root_bytes + own) > total / VOLUME_DIVISOR;
        Ok(Some((Measured { total, free, files, is_shared }, available)))
    }
}
