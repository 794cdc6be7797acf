//! One file system that a member uses: what is available on it, and the file that holds its reserve.
//!
//! *Available* is the free space, the reusable pages of the log and the state, and the reserve file. That
//! file has no content. It keeps other programs from taking the space that deleting and restarting need.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use instar_env::file::{Allocation, Space};
use instar_env::{RarePath, tunable};
use parking_lot::Mutex;

use super::file_system::{self, is_full};
use super::page_map::PageMap;
use crate::limits;

/// The reserve file also holds the room for tombstones once less than this part of the volume is free.
const NEARLY_FULL_DIVISOR: u64 = 10;

/// The two files that a member cannot do without.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataFile {
    State,
    Log,
}

#[derive(Debug)]
pub(super) struct Volume {
    reserve_path: PathBuf,
    margin_bytes: AtomicU64,
    /// Indexed by `DataFile`.
    maps: Mutex<[Weak<PageMap>; 2]>,
    /// Locked while space moves between the files and the file system, so that none is counted twice.
    reserve: Mutex<Reserve>,
}

#[derive(Debug, Default)]
struct Reserve {
    /// `None` until it exists.
    file: Option<Box<dyn Allocation>>,
    /// A user's disk quota does not show in the free space.
    is_over_quota: bool,
    /// Root has filled the volume beyond what others may use, so pages that are released do not come back.
    is_filled_by_root: bool,
    /// Whether the file system cannot punch holes, such as NFS before 4.2. `None` until that was tried.
    lacks_holes: Option<bool>,
}

impl Reserve {
    fn bytes(&self) -> io::Result<u64> {
        self.file.as_ref().map_or(Ok(0), |file| file.bytes())
    }
}

/// One measurement of a volume.
#[derive(Debug, Clone, Copy)]
pub(super) struct Measured {
    pub space: Space,
    pub available_bytes: u64,
}

impl Volume {
    /// Creates no file.
    pub fn open(reserve_path: PathBuf) -> io::Result<Self> {
        let mut reserve = Reserve::default();
        if reserve_path.try_exists()? {
            reserve.file = Some(file_system::allocation(&reserve_path)?);
        }
        let margin_bytes = tunable!(limits::DISK_MARGIN_BYTES).into();
        Ok(Self { reserve_path, margin_bytes, maps: Mutex::default(), reserve: reserve.into() })
    }

    pub fn directory(&self) -> &Path {
        self.reserve_path.parent().unwrap_or(&self.reserve_path)
    }

    pub fn margin_bytes(&self) -> u64 {
        self.margin_bytes.load(Ordering::Relaxed)
    }

    pub fn reserve_bytes(&self, tombstone_bytes: u64) -> u64 {
        limits::DISK_RESERVE_MARGINS * self.margin_bytes() + tombstone_bytes
    }

    pub fn set_map(&self, file: DataFile, map: &Arc<PageMap>) {
        self.maps.lock()[file as usize] = Arc::downgrade(map);
    }

    pub fn map(&self, file: DataFile) -> Option<Arc<PageMap>> {
        self.maps.lock()[file as usize].upgrade()
    }

    /// `None` if the file system reports no size.
    pub fn measure(&self) -> io::Result<Option<Measured>> {
        let mut reserve = self.reserve.lock();
        let mut available_bytes = reserve.bytes()?;
        // New data stays in the state, so the log's pages are room only if they can move there.
        let (state, mut log) = (self.map(DataFile::State), self.map(DataFile::Log));
        if reserve.lacks_holes == Some(true) && state.is_some() {
            log = None;
        }
        for map in log.into_iter().chain(state) {
            available_bytes += map.reusable_bytes()?;
        }
        let Some(space) = file_system::space(self.directory())? else { return Ok(None) };
        reserve.is_filled_by_root &= space.free_bytes == 0;
        if reserve.is_filled_by_root {
            available_bytes = 0;
        }
        if !reserve.is_over_quota {
            available_bytes = available_bytes.saturating_add(space.free_bytes);
        }
        let share = space.total_bytes / limits::DISK_MARGIN_DIVISOR;
        self.margin_bytes.store(share.min(tunable!(limits::DISK_MARGIN_BYTES)), Ordering::Relaxed);
        Ok(Some(Measured { space, available_bytes }))
    }

    /// Brings the reserve file to its size, as far as the free space allows. One margin of the reserve stays
    /// outside it, for small files and the file system's own needs.
    pub fn refill(&self, space: Space, tombstone_bytes: u64) -> io::Result<()> {
        let mut reserve = self.reserve.lock();
        let held = reserve.bytes()?;
        if let (Some(file), None) = (&reserve.file, reserve.lacks_holes) {
            reserve.lacks_holes = Some(
                file.punch_hole(held..held + 1)
                    .is_err_and(|it| it.kind() == ErrorKind::Unsupported),
            );
        }
        let margin = self.margin_bytes();
        let obtainable = held.saturating_add(space.free_bytes.saturating_sub(margin / 2));
        let mut wanted = self.reserve_bytes(tombstone_bytes) - margin;
        if obtainable > (space.total_bytes / NEARLY_FULL_DIVISOR).max(2 * wanted) {
            wanted -= tombstone_bytes;
        }
        let bytes = wanted.min(obtainable);
        if (bytes..=wanted + margin).contains(&held) {
            reserve.is_over_quota = false;
            return Ok(());
        }
        let resized = match &reserve.file {
            Some(file) => file.resize(bytes),
            None => file_system::allocation(&self.reserve_path)
                .and_then(|file| reserve.file.insert(file).resize(bytes)),
        };
        reserve.is_over_quota =
            matches!(&resized, Err(it) if it.kind() == ErrorKind::QuotaExceeded);
        match resized {
            // Another writer was faster, which the next measurement shows.
            Err(error) if is_full(&error) => Ok(()),
            resized => resized,
        }
    }

    /// Call it each time a write finds no space, with the result from before the last `release` for it.
    pub fn note_refusal(&self, before: Option<Space>) -> io::Result<Option<Space>> {
        let now = file_system::space(self.directory())?;
        if let (Some(before), Some(now)) = (before, now) {
            self.reserve.lock().is_filled_by_root |= now.root_bytes > before.root_bytes;
        }
        Ok(now)
    }

    /// Gives about `wanted_bytes` to the file system: reusable pages first, and then what the reserve file has
    /// above `kept_bytes`. Returns whether there was anything to give.
    pub fn release(&self, wanted_bytes: u64, kept_bytes: u64) -> io::Result<bool> {
        let reserve = self.reserve.lock();
        let mut missing = wanted_bytes;
        let files: &[_] =
            if reserve.is_filled_by_root { &[] } else { &[DataFile::State, DataFile::Log] };
        for map in files.iter().filter_map(|file| self.map(*file)) {
            match map.release(missing) {
                // A hole can need a block for the file system's records.
                Err(error) if is_full(&error) || error.kind() == ErrorKind::Unsupported => {}
                released => missing = missing.saturating_sub(released?),
            }
        }
        if missing < wanted_bytes {
            RarePath::UnusedPagesReleased.reached();
            return Ok(true);
        }
        let held = reserve.bytes()?;
        let Some(file) = reserve.file.as_ref().filter(|_| held > kept_bytes) else {
            return Ok(false);
        };
        file.resize(held.saturating_sub(missing).max(kept_bytes))?;
        Ok(file.bytes()? < held)
    }
}
