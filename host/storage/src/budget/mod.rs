//! The disk budget: tracks a member's disk space, and decides which work may use it. All code that writes to
//! the member's volumes asks the budget first, so that a member with a full disk can still free space.
//!
//! Terms:
//! - The *reserve* is space on each volume that is kept for work that must not fail: deletes, compactions,
//!   checkpoints and restarts.
//! - The *room* is the available space beyond the reserve. Writes that add data may use only the room.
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

mod file_system;
mod files;
mod pins;
mod reserve;
mod space;
mod unused;
mod volume;

use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::{fs, io};

use parking_lot::Mutex;

pub use self::file_system::free_bytes;
pub(crate) use self::file_system::occupied_bytes;
pub use self::files::{DataFile, Purpose, ScratchFile};
pub(crate) use self::pins::{Pin, Pins};
pub(crate) use self::reserve::{RESERVE, delete_reserve};
use self::space::Space;
pub use self::space::{Level, Work};
use self::volume::{Measured, Volume};
use crate::{MustEnd, NoSpace, limits};

/// The room of a volume that reports no size. It is small enough to be added up without overflow.
pub const UNLIMITED_BYTES: u64 = 1 << 60;
/// Each byte that a client writes is stored twice: in the log, and in the state.
pub const COPIES_PER_WRITE: u64 = 2;

/// A member's disk budget. Clones share one budget. The default budget is unlimited.
#[derive(Debug, Clone, Default)]
pub struct DiskBudget(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The state's volume first, and the log's volume last. There is only one account if they share a volume.
    accounts: Vec<Account>,
    state_path: PathBuf,
    /// `--quota-backend-bytes`, unless the quota is disabled.
    quota_bytes: Option<u64>,
    /// The bytes put into the state since the process started, and how many of them a checkpoint has
    /// persisted.
    put_bytes: AtomicU64,
    stored_bytes: AtomicU64,
    /// The bytes freed in the state since the process started, by deleting or repacking rows.
    freed_bytes: AtomicU64,
    /// Whether work was refused since the state last looked for its free pages.
    has_refused_work: AtomicBool,
    pins: Pins,
    is_running: AtomicBool,
    waiting_writes: AtomicU64,
    /// How many times a state file was opened. Only the file that was opened last is the member's current
    /// state.
    state_files: AtomicU64,
    /// The size of all `ScratchFile`s.
    scratch_bytes: AtomicU64,
}

/// A volume, and the inputs from which its `Space` is computed.
#[derive(Debug)]
struct Account {
    directory: PathBuf,
    volume: Mutex<Volume>,
    /// `None` if the size of the volume is unknown.
    measured: Mutex<Option<Measured>>,
    /// The value that `charged_bytes` will have when the volume's available space is used up.
    limit: AtomicI64,
    tombstone_bytes: AtomicU64,
    margin_bytes: AtomicU64,
}

impl Account {
    fn open(reserve: PathBuf, paths: [Option<PathBuf>; 2]) -> io::Result<Self> {
        Ok(Self {
            directory: reserve.parent().unwrap_or(&reserve).to_owned(),
            volume: Volume::open(reserve, paths)?.into(),
            measured: None.into(),
            limit: signed(UNLIMITED_BYTES).into(),
            tombstone_bytes: 0.into(),
            margin_bytes: limits::DISK_MARGIN_BYTES.into(),
        })
    }
}

/// The measurements of the volume with the least room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Figures {
    /// The least free space on any of the volumes.
    pub free_bytes: u64,
    pub reserve_bytes: u64,
    /// Negative once the reserve is in use.
    pub room_bytes: i64,
}

impl DiskBudget {
    /// The budget for a state file and a log, which may link to another volume.
    pub(crate) fn open(
        state_path: PathBuf,
        log: &Path,
        quota_bytes: Option<u64>,
    ) -> io::Result<Self> {
        let member = state_path.parent().unwrap_or(&state_path);
        let (reserve, state) = (member.join(RESERVE), Some(state_path.clone()));
        let log = fs::canonicalize(log)?;
        // On overlayfs, a file can have another device than its directory.
        let accounts =
            if fs::metadata(log.parent().unwrap_or(member))?.dev() == fs::metadata(member)?.dev() {
                vec![Account::open(reserve, [state, Some(log)])?]
            } else {
                vec![
                    Account::open(reserve, [state, None])?,
                    Account::open(log.with_extension(RESERVE), [None, Some(log)])?,
                ]
            };
        let budget =
            Self(Arc::new(Inner { accounts, state_path, quota_bytes, ..Inner::default() }));
        budget.measure();
        Ok(budget)
    }

    /// Measures the volumes, and refills their reserves. A running member calls it regularly.
    pub fn maintain(&self) -> io::Result<()> {
        let maintain = |account: &Account| match self.measure_one(account)? {
            Some(measured) if !self.has_waiting_writes() => {
                account.volume.lock().refill(&measured, account.tombstone_bytes.load(Relaxed))
            }
            _ => Ok(()),
        };
        Vec::from_iter(self.0.accounts.iter().map(maintain)).into_iter().collect()
    }

    /// Measures the volumes. Returns `None` if no volume's size is known. Errors are left to `maintain` to
    /// report.
    pub fn measure(&self) -> Option<Figures> {
        let figures = Vec::from_iter(self.0.accounts.iter().filter_map(|account| {
            let free_bytes = self.measure_one(account).ok()??.free;
            let space = self.space(account);
            let reserve_bytes = space.reserve().cast_unsigned();
            Some(Figures { free_bytes, reserve_bytes, room_bytes: space.usable(Work::AddData) })
        }));
        let free_bytes = figures.iter().map(|it| it.free_bytes).min()?;
        Some(Figures { free_bytes, ..figures.into_iter().min_by_key(|it| it.room_bytes)? })
    }

    fn measure_one(&self, account: &Account) -> io::Result<Option<Measured>> {
        let mut volume = account.volume.lock();
        let mut limit = self.charged_bytes();
        if std::ptr::eq(account, &self.0.accounts[0]) {
            limit -= signed(self.put_bytes().saturating_sub(self.0.stored_bytes.load(Relaxed)));
        }
        let result = volume.measure();
        let measured = result.as_ref().ok().copied().flatten();
        if let Some(it) = measured {
            account.margin_bytes.store(it.margin, Relaxed);
        }
        account
            .limit
            .store(limit + signed(measured.map_or(UNLIMITED_BYTES, |it| it.available)), Relaxed);
        *account.measured.lock() = measured;
        result
    }

    fn space(&self, account: &Account) -> Space {
        let [tombstones, margin] =
            [&account.tombstone_bytes, &account.margin_bytes].map(|it| signed(it.load(Relaxed)));
        let available = account.limit.load(Relaxed) - self.charged_bytes();
        let available = if self.has_waiting_writes() { available.min(0) } else { available };
        Space { available, tombstones, margin }
    }

    fn account(&self, file: DataFile) -> Option<&Account> {
        match file {
            DataFile::State => self.0.accounts.first(),
            DataFile::Log => self.0.accounts.last(),
        }
    }

    /// All zero if the size of the file's volume is unknown.
    fn measured(&self, file: DataFile) -> Measured {
        self.account(file).and_then(|it| *it.measured.lock()).unwrap_or_default()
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
        let room = |account| self.space(account).usable(Work::AddData).max(0).cast_unsigned();
        self.account(file).map_or(UNLIMITED_BYTES, room)
    }

    pub fn level(&self, file: DataFile) -> Level {
        self.account(file).map_or(Level::Normal, |account| self.space(account).level())
    }

    /// See `limits::DISK_MARGIN_BYTES`.
    pub fn margin_bytes(&self) -> u64 {
        let margins = self.0.accounts.iter().map(|it| it.margin_bytes.load(Relaxed));
        margins.min().unwrap_or(limits::DISK_MARGIN_BYTES)
    }

    /// Below this much room, the disk is *tight*: estimates are too coarse, so the disk is measured more
    /// often and each write is checked.
    pub fn tight_bytes(&self) -> u64 {
        limits::DISK_TIGHT_MARGINS * self.margin_bytes()
    }

    pub fn is_tight(&self) -> bool {
        self.room_bytes() < self.tight_bytes()
    }

    /// Whether the state file must not shrink. That is so on a nearly full volume that other programs share,
    /// because they would take the space that the file gives up.
    pub fn keeps_space(&self) -> bool {
        let Measured { is_shared, free, .. } = self.measured(DataFile::State);
        is_shared && free < self.tight_bytes()
    }

    /// False if the reserve's files occupy no space, as on ZFS, and so keep nothing from other programs.
    pub fn holds_reserve(&self) -> bool {
        self.0.accounts.iter().all(|it| it.volume.lock().holds_reserve())
    }

    /// Checks that `work` may take `bytes` on every volume.
    pub fn check(&self, work: Work, bytes: u64) -> Result<(), NoSpace> {
        self.0.accounts.iter().try_for_each(|account| self.require(account, work, bytes))
    }

    /// Like `check`, but only for the state's volume, which also holds snapshots and other copies of the
    /// state.
    pub fn check_copy(&self, work: Work, bytes: u64) -> Result<(), NoSpace> {
        self.account(DataFile::State).map_or(Ok(()), |account| self.require(account, work, bytes))
    }

    fn require(&self, account: &Account, work: Work, bytes: u64) -> Result<(), NoSpace> {
        let missing = || signed(bytes) - self.space(account).usable(work);
        if missing() > 0 {
            // After an error, the volume counts as unlimited. `maintain` reports the error.
            drop(self.measure_one(account));
        }
        let Ok(missing_bytes @ 1..) = u64::try_from(missing()) else { return Ok(()) };
        self.0.has_refused_work.store(true, Relaxed);
        Err(NoSpace { directory: account.directory.clone(), missing_bytes })
    }

    /// Like `check_copy`, and also returns unused parts of the data files to the file system until `bytes`
    /// are free. It is for files that are not opened through this budget, whose writes cannot release space
    /// themselves.
    pub fn make_room(&self, bytes: u64) -> io::Result<()> {
        self.check_copy(Work::AddData, bytes)?;
        let Some(account) = self.account(DataFile::State) else { return Ok(()) };
        while free_bytes(&account.directory)?.is_some_and(|free| free < bytes)
            && account.volume.lock().release(bytes, u64::MAX)? > 0
        {}
        Ok(())
    }

    /// How much the member's files may still grow before they exceed the volume size that the manual
    /// recommends for the quota (`limits::DISK_QUOTAS`).
    pub fn allowance_bytes(&self) -> u64 {
        let Some(quota_bytes) = self.0.quota_bytes else { return UNLIMITED_BYTES };
        let bound =
            quota_bytes.saturating_mul(limits::DISK_QUOTAS).saturating_add(limits::DISK_BASE_BYTES);
        let reserve = limits::DISK_RESERVE_MARGINS * self.margin_bytes();
        let used = self.measured(DataFile::State).occupied[0] + self.in_use_bytes(DataFile::Log);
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
        let unused_log_bytes =
            self.measured(DataFile::Log).occupied[1] - self.in_use_bytes(DataFile::Log);
        let is_at_bound =
            self.allowance_bytes() <= unused_log_bytes + limits::DISK_RESERVE_MARGINS * margin;
        if is_at_bound && self.0.quota_bytes < Some(pinned_bytes) {
            Err(MustEnd::AtBound)
        } else {
            Ok(())
        }
    }

    /// Sets whether a write that finds no space waits for space, as it does in a running member, or fails.
    pub fn set_running(&self, is_running: bool) {
        self.0.is_running.store(is_running, Relaxed);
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

    pub(crate) fn has_refused_work(&self) -> bool {
        self.0.has_refused_work.load(Relaxed)
    }

    /// The space of a file without the parts that are known to be unused. 0 in an unlimited budget.
    pub(crate) fn in_use_bytes(&self, file: DataFile) -> u64 {
        self.measured(file).in_use[file as usize]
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
    }

    /// Records `parts` as the free pages among the first `length` bytes of the state file. The caller must
    /// ensure that no thread is writing to the file.
    pub(crate) fn set_free_pages(&self, length: u64, mut parts: Vec<Range<u64>>) -> io::Result<()> {
        let Some(account) = self.account(DataFile::State) else { return Ok(()) };
        // The file may be longer than redb knows (`keeps_space`).
        let end = fs::metadata(&self.0.state_path)?.len().max(length);
        let step = self.margin_bytes() / 4;
        parts
            .extend((length..end).step_by(step as usize).map(|start| start..end.min(start + step)));
        account.volume.lock().set_unused(DataFile::State, end, parts)?;
        self.0.has_refused_work.store(false, Relaxed);
        self.measure_one(account).map(drop)
    }

    pub(crate) fn set_tombstone_bytes(&self, bytes: u64) {
        if let Some(account) = self.account(DataFile::State) {
            account.tombstone_bytes.store(bytes, Relaxed);
        }
    }

    /// Records `parts` as the log's free segments, in which the budget may punch holes. The log must call
    /// this again, without a segment, before it writes to that segment.
    pub(crate) fn set_free_segments(&self, length: u64, parts: Vec<Range<u64>>) -> io::Result<()> {
        let set =
            |account: &Account| account.volume.lock().set_unused(DataFile::Log, length, parts);
        self.account(DataFile::Log).map_or(Ok(()), set)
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

fn signed(bytes: u64) -> i64 {
    bytes.min(UNLIMITED_BYTES).cast_signed()
}
