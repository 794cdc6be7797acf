//! The disk budget: tracks a member's disk space, and decides which work may use it. All code that writes to
//! the member's volumes asks the budget first, so that a member with a full disk can still free space.
//!
//! Terms:
//! - The *reserve* is space on each volume that is kept for work that must not fail: deletes, compactions,
//!   checkpoints and restarts.
//! - The *room* is the available space beyond the reserve. Writes that add data may use only the room.
//! - The log's *spare* space is free space inside the log file that only the log uses, beside the reserve.
//! - A *margin* is the unit of the thresholds: 4 MiB, or less on a small volume
//!   (`limits::DISK_MARGIN_BYTES`).
//!
//! `space` has the arithmetic, `volume` measures a file system, and `files` handles a write that fails for
//! lack of space.
//!
//! Invariants:
//! - The budget differs between members, so it never decides the result of applying a log entry.
//! - A file system that reports no size has unlimited room.
//! - Reading the room makes no system call. Between two measurements, the room is estimated by subtracting
//!   what has been written since the last one (`charged_bytes`).
//!
//! The log allocates its first 12 MiB with its first write after a start, if there is room, and never releases them.
//! Without room, the log stays within that part, and the leader holds back each request over 1 KiB until it fits there.
//! On a follower, a backlog waits for that too, for up to 3 s. Smaller requests, and one over 4 MiB, can make the log
//! use the reserve.

mod file_system;
mod files;
mod pins;
mod reserve;
mod space;
mod unused;
mod volume;

use std::fs;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

pub use self::file_system::free_bytes;
use self::file_system::is_full;
pub(crate) use self::file_system::occupied_bytes;
pub use self::files::{Purpose, ScratchFile};
pub(crate) use self::pins::{Pin, Pins};
pub(crate) use self::reserve::{RESERVE, delete_reserve};
pub use self::space::{Level, UNLIMITED_BYTES, Work};
use self::space::{Space, signed};
pub use self::unused::DataFile;
use self::unused::FileSpace;
use self::volume::{Measured, Volume, WHOLE_RESERVE};
use crate::{MustEnd, NoSpace, limits};

/// Each byte that a client writes is stored twice: in the log, and in the state.
pub const COPIES_PER_WRITE: u64 = 2;

/// A member's disk budget. Clones share one budget. The default budget is unlimited.
#[derive(Debug, Clone, Default)]
pub struct DiskBudget(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The state's volume first, and the log's volume last. That may be the same one.
    volumes: Vec<Volume>,
    /// 0 without a quota.
    quota_bytes: AtomicU64,
    /// The bytes put into the state since the process started, and how many of them a checkpoint has
    /// persisted.
    put_bytes: AtomicU64,
    stored_bytes: AtomicU64,
    /// The bytes freed in the state since the process started, by deleting or repacking rows.
    freed_bytes: AtomicU64,
    /// Whether work was refused, or space was freed on a tight disk, since the state last looked for its free
    /// pages.
    needs_free_pages: AtomicBool,
    pins: Pins,
    is_running: AtomicBool,
    waiting_writes: AtomicU64,
    /// The size of all `ScratchFile`s.
    scratch_bytes: AtomicU64,
    log_spare_bytes: AtomicU64,
}

/// The measurements of the volume with the least room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Figures {
    /// The least free space on any of the volumes.
    pub free_bytes: u64,
    pub reserve_bytes: u64,
    /// The space that is left for new data. Negative once the reserve is in use.
    pub room_bytes: i64,
}

impl DiskBudget {
    /// The directory of the state. `None` for the unlimited budget.
    pub(crate) fn state_directory(&self) -> Option<&Path> {
        self.0.volumes.first().map(|volume| &*volume.directory)
    }

    /// The budget for the directory of the state, and for a log, which may link to another volume.
    pub(crate) fn open(member: &Path, log: &Path, quota_bytes: Option<u64>) -> io::Result<Self> {
        let mut volumes = vec![Volume::open(&member.join(RESERVE))?];
        let log = fs::canonicalize(log)?;
        // On overlayfs, a file can have another device than its directory.
        if fs::metadata(log.parent().unwrap_or(member))?.dev() != fs::metadata(member)?.dev() {
            volumes.push(Volume::open(&log.with_extension(RESERVE))?);
        }
        let budget = Self(Arc::new(Inner { volumes, ..Inner::default() }));
        budget.set_quota(quota_bytes);
        budget.measure();
        Ok(budget)
    }

    /// Measures the volumes, and refills their reserves. A running member calls it regularly.
    pub fn maintain(&self) -> io::Result<()> {
        let maintain = |volume| match self.measure_one(volume)? {
            Some(measured) if !self.has_waiting_writes() => volume.refill(measured),
            _ => Ok(()),
        };
        Vec::from_iter(self.0.volumes.iter().map(maintain)).into_iter().collect()
    }

    /// Measures the volumes. Returns `None` if no volume's size is known. Errors are left to `maintain` to
    /// report.
    pub fn measure(&self) -> Option<Figures> {
        let figures = Vec::from_iter(self.0.volumes.iter().filter_map(|volume| {
            let free_bytes = self.measure_one(volume).ok()??.free;
            let space = self.space(volume);
            let reserve_bytes = space.reserve().cast_unsigned();
            Some(Figures { free_bytes, reserve_bytes, room_bytes: space.usable(Work::AddData) })
        }));
        let free_bytes = figures.iter().map(|it| it.free_bytes).min()?;
        Some(Figures { free_bytes, ..figures.into_iter().min_by_key(|it| it.room_bytes)? })
    }

    fn measure_one(&self, volume: &Volume) -> io::Result<Option<Measured>> {
        let mut written = self.charged_bytes();
        if std::ptr::eq(volume, &self.0.volumes[0]) {
            written -= signed(self.put_bytes().saturating_sub(self.0.stored_bytes.load(Relaxed)));
        }
        volume.measure(written)
    }

    fn space(&self, volume: &Volume) -> Space {
        let available = volume.limit.load(Relaxed) - self.charged_bytes();
        let available = if self.has_waiting_writes() { available.min(0) } else { available };
        let tombstones = signed(volume.tombstone_bytes.load(Relaxed));
        Space { available, tombstones, margin: signed(volume.margin) }
    }

    /// Whether the log and the state must each keep their unused parts, because a hole would lose its space.
    pub(crate) fn loses_holes(&self) -> bool {
        matches!(&self.0.volumes[..], [only] if only.loses_holes)
    }

    fn volume(&self, file: DataFile) -> Option<&Volume> {
        match file {
            DataFile::State => self.0.volumes.first(),
            DataFile::Log => self.0.volumes.last(),
        }
    }

    /// All zero if the size of the file's volume is unknown.
    fn measured(&self, file: DataFile) -> Measured {
        self.volume(file).and_then(|it| *it.measured.lock()).unwrap_or_default()
    }

    fn file_space(&self, file: DataFile) -> FileSpace {
        self.measured(file).files[file as usize]
    }

    /// An upper bound on the disk space taken by the writes since the process started. All members apply the
    /// same writes, so this counter grows at the same rate on each, and can also be used to update a peer's
    /// room.
    pub fn charged_bytes(&self) -> i64 {
        signed(COPIES_PER_WRITE * self.put_bytes())
    }

    /// The room for client writes. A write goes to both the state and the log, so the smaller room counts.
    pub fn room_bytes(&self) -> u64 {
        self.room_for(DataFile::State).min(self.room_for(DataFile::Log))
    }

    pub fn room_for(&self, file: DataFile) -> u64 {
        let room = |volume| self.space(volume).usable(Work::AddData).max(0).cast_unsigned();
        self.volume(file).map_or(UNLIMITED_BYTES, room)
    }

    /// The room into which the log can grow without a loss.
    pub fn log_room_bytes(&self) -> u64 {
        let free_pages = || self.file_space(DataFile::State).unused;
        let kept = if self.loses_holes() {
            // The log could not give back what it takes, so it leaves the last of the room to the state too.
            free_pages() + self.tight_bytes()
        } else if self.0.volumes.len() == 1 && self.keeps_space() {
            // Another program would get a part of them.
            free_pages()
        } else {
            0
        };
        self.room_for(DataFile::Log).saturating_sub(kept)
    }

    /// Whether the state or the log has less than a margin of room. The member then checkpoints and purges early.
    pub fn is_low(&self) -> bool {
        self.room_bytes().min(self.log_room_bytes()) < self.margin_bytes()
    }

    pub fn log_spare_bytes(&self) -> u64 {
        self.0.log_spare_bytes.load(Relaxed)
    }

    pub(crate) fn set_log_spare_bytes(&self, bytes: u64) {
        self.0.log_spare_bytes.store(bytes, Relaxed);
    }

    /// Gives disk space to the first `bytes` of the log file, if there is room for them.
    pub(crate) fn allocate_log(&self, bytes: u64) -> io::Result<()> {
        let log = self.volume(DataFile::Log).and_then(|volume| volume.file(DataFile::Log));
        let Some(log) = log.filter(|_| self.room_for(DataFile::Log) >= bytes) else {
            return Ok(());
        };
        match log.lock().file.allocate(0..bytes) {
            // Each segment then gets its space when it is first written.
            Err(error) if is_full(&error) || error.kind() == ErrorKind::Unsupported => Ok(()),
            allocated => allocated,
        }
    }

    pub fn level(&self, file: DataFile) -> Level {
        self.volume(file).map_or(Level::Normal, |volume| self.space(volume).level())
    }

    /// See `limits::DISK_MARGIN_BYTES`.
    pub fn margin_bytes(&self) -> u64 {
        self.0.volumes.iter().map(|it| it.margin).min().unwrap_or(limits::DISK_MARGIN_BYTES)
    }

    /// Below this much room, the disk is *tight*: estimates are too coarse, so the disk is measured more
    /// often and each write is checked.
    pub fn tight_bytes(&self) -> u64 {
        limits::DISK_TIGHT_MARGINS * self.margin_bytes()
    }

    pub fn is_tight(&self) -> bool {
        self.room_bytes() < self.tight_bytes()
    }

    /// Whether the state file must not shrink, because another program might take the space.
    pub fn keeps_space(&self) -> bool {
        self.measured(DataFile::State).is_contested(self.margin_bytes())
    }

    /// Frees a margin, unless other programs are known to share the volume. If none takes that space,
    /// `keeps_space` becomes false.
    pub fn probe_for_other_programs(&self) -> io::Result<()> {
        if self.measured(DataFile::State).is_shared {
            Ok(())
        } else {
            self.make_room(self.margin_bytes())
        }
    }

    /// False if the reserve's files occupy no space, as on ZFS, and so keep nothing from other programs.
    pub fn holds_reserve(&self) -> bool {
        self.0.volumes.iter().all(Volume::holds_reserve)
    }

    /// Checks that `work` may take `bytes` on every volume.
    pub fn check(&self, work: Work, bytes: u64) -> Result<(), NoSpace> {
        self.0.volumes.iter().try_for_each(|volume| self.require(volume, work, bytes))
    }

    /// Like `check`, but only for the state's volume, which also holds snapshots and other copies of the
    /// state.
    pub fn check_copy(&self, work: Work, bytes: u64) -> Result<(), NoSpace> {
        self.volume(DataFile::State).map_or(Ok(()), |volume| self.require(volume, work, bytes))
    }

    fn require(&self, volume: &Volume, work: Work, bytes: u64) -> Result<(), NoSpace> {
        let missing = || signed(bytes) - self.space(volume).usable(work);
        if missing() > 0 {
            // After an error, the volume counts as unlimited. `maintain` reports the error.
            drop(self.measure_one(volume));
        }
        let Ok(missing_bytes @ 1..) = u64::try_from(missing()) else { return Ok(()) };
        self.0.needs_free_pages.store(true, Relaxed);
        Err(NoSpace { directory: volume.directory.clone(), missing_bytes })
    }

    /// Like `check_copy`, and also returns unused parts of the data files to the file system until `bytes`
    /// are free. It is for files that are not opened through this budget, whose writes cannot release space
    /// themselves.
    pub fn make_room(&self, bytes: u64) -> io::Result<()> {
        self.check_copy(Work::AddData, bytes)?;
        let Some(volume) = self.volume(DataFile::State) else { return Ok(()) };
        while free_bytes(&volume.directory)?.is_some_and(|free| free < bytes)
            && volume.release(bytes, WHOLE_RESERVE)? > 0
        {}
        Ok(())
    }

    /// How much the member's files may still grow before they exceed the volume size that the manual
    /// recommends for the quota (`limits::DISK_QUOTAS`).
    pub fn allowance_bytes(&self) -> u64 {
        let Some(quota_bytes) = self.quota_bytes() else { return UNLIMITED_BYTES };
        let bound =
            quota_bytes.saturating_mul(limits::DISK_QUOTAS).saturating_add(limits::DISK_BASE_BYTES);
        let reserve = limits::DISK_RESERVE_MARGINS * self.margin_bytes();
        let state = self.file_space(DataFile::State);
        let used = state.in_use + state.unused + self.in_use_bytes(DataFile::Log);
        bound.saturating_sub(used + reserve).min(UNLIMITED_BYTES)
    }

    /// Checks that old views may go on pinning `pinned_bytes`, which the state cannot reuse meanwhile. A
    /// small amount is always allowed, so that a member with a full disk can be backed up.
    pub(crate) fn check_pinned(&self, pinned_bytes: u64) -> Result<(), MustEnd> {
        let margin = self.margin_bytes();
        if pinned_bytes <= margin / 4 {
            return Ok(());
        }
        self.check_copy(Work::AddData, margin)?;
        // At the recommended volume size, views may still pin up to one quota: a state file that grew to this
        // size earlier has that many free pages.
        let unused_log_bytes = self.file_space(DataFile::Log).unused;
        let is_at_bound =
            self.allowance_bytes() <= unused_log_bytes + limits::DISK_RESERVE_MARGINS * margin;
        if is_at_bound && self.quota_bytes() < Some(pinned_bytes) {
            Err(MustEnd::AtBound)
        } else {
            Ok(())
        }
    }

    /// Sets whether a write that finds no space waits for space, as it does in a running member, or fails.
    pub fn set_running(&self, is_running: bool) {
        self.0.is_running.store(is_running, Relaxed);
    }

    /// The quota that is in effect, if there is one.
    pub fn quota_bytes(&self) -> Option<u64> {
        Some(self.0.quota_bytes.load(Relaxed)).filter(|bytes| *bytes > 0)
    }

    pub fn set_quota(&self, bytes: Option<u64>) {
        self.0.quota_bytes.store(bytes.unwrap_or(0), Relaxed);
    }

    pub fn is_running(&self) -> bool {
        self.0.is_running.load(Relaxed)
    }

    pub fn has_waiting_writes(&self) -> bool {
        self.0.waiting_writes.load(Relaxed) > 0
    }

    /// A counter of the bytes that the state has freed. It grows before the room does, so it shows that room
    /// is coming.
    pub fn freed_bytes(&self) -> u64 {
        self.0.freed_bytes.load(Relaxed)
    }

    pub(crate) fn needs_free_pages(&self) -> bool {
        self.level(DataFile::State) >= Level::Low || self.0.needs_free_pages.load(Relaxed)
    }

    pub(crate) fn note_search(&self) {
        self.0.needs_free_pages.store(false, Relaxed);
    }

    /// The space of a file without the parts that are known to be unused. 0 in an unlimited budget.
    pub(crate) fn in_use_bytes(&self, file: DataFile) -> u64 {
        self.file_space(file).in_use
    }

    pub(crate) fn scratch_bytes(&self) -> u64 {
        self.0.scratch_bytes.load(Relaxed)
    }

    pub(crate) fn pins(&self) -> &Pins {
        &self.0.pins
    }

    pub(crate) fn put_bytes(&self) -> u64 {
        self.0.put_bytes.load(Relaxed)
    }

    pub(crate) fn note_put(&self, bytes: u64) {
        self.0.put_bytes.fetch_add(bytes, Relaxed);
    }

    /// Records that the state is on disk up to the moment at which `Self::put_bytes` returned this value.
    pub(crate) fn note_stored(&self, put_bytes: u64) {
        self.0.stored_bytes.fetch_max(put_bytes, Relaxed);
    }

    pub(crate) fn note_freed(&self, bytes: u64) {
        self.0.freed_bytes.fetch_add(bytes, Relaxed);
        // A large write can be refused long before the level is low, also by another member.
        self.0.needs_free_pages.fetch_or(bytes > 0 && self.is_tight(), Relaxed);
    }

    pub(crate) fn set_tombstone_bytes(&self, bytes: u64) {
        if let Some(volume) = self.volume(DataFile::State) {
            volume.tombstone_bytes.store(bytes, Relaxed);
        }
    }

    /// Records `parts` as those among the file's first `length` bytes in which the budget may punch holes. The
    /// caller must ensure that no thread is writing to the file.
    pub(crate) fn set_unused(&self, file: DataFile, length: u64, parts: Vec<Range<u64>>) {
        if let Some(unused) = self.volume(file).and_then(|volume| volume.file(file)) {
            unused.lock().set(length, parts);
        }
    }
}

/// Checks that `bytes` fit in a directory outside the data directory, such as an archive. The directory may
/// share a volume with a member, so `limits::DISK_SHARED_BYTES` must stay free.
pub fn check_shared(directory: &Path, bytes: u64) -> io::Result<()> {
    let Some(space) = file_system::space(directory)? else { return Ok(()) };
    let needed = bytes.saturating_add(limits::DISK_SHARED_BYTES.min(space.total_bytes / 4));
    match needed.saturating_sub(space.free_bytes) {
        0 => Ok(()),
        missing_bytes => Err(NoSpace { directory: directory.to_owned(), missing_bytes }.into()),
    }
}
