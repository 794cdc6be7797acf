//! The disk space of a member. Everything that writes to its volumes asks here.
//!
//! Of what is available on a volume (`volume`), a *reserve* is for work that must go on: deletes,
//! compactions, checkpoints and restarts. The rest is *room*, for new data and for copies. The reserve has a
//! fixed part, and the size of the key index, which is about what a tombstone for every key takes.
//!
//! | Room | Then |
//! |---|---|
//! | Tight | The disk is measured more often. |
//! | Low | Checkpoints are frequent, backups that pin pages end, and half-empty pages are repacked. |
//! | None | Writes that grow the store are refused, and copies fail. |
//! | None, and half the fixed part used | A follower takes no more entries. |
//! | Nothing is available | Writes of the log and the state wait (`files`). |
//!
//! Invariants:
//! - The budget is local, and decides the result of no log entry.
//! - A file system that reports no size has unlimited room.
//! - Asking for the room makes no system call. Between two measurements, it falls by what is charged.

mod file_system;
mod files;
mod page_map;
mod pins;
mod volume;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::{fs, io};

pub use self::file_system::free_bytes;
pub(crate) use self::file_system::occupied_bytes;
pub use self::files::{Purpose, ScratchFile};
pub(crate) use self::page_map::PageMap;
pub(crate) use self::pins::{Pin, Pins};
pub use self::volume::DataFile;
use self::volume::{Measured, Volume};
use crate::{NoSpace, limits};

/// The reserve file in `member`, and the extension of the one beside a log on another volume.
pub(crate) const RESERVE: &str = "reserve";
/// The room of a volume without a size. Sums of it do not overflow.
pub const UNLIMITED_BYTES: u64 = 1 << 60;
/// A byte that is written takes space in the log, and in the state.
pub const COPIES_PER_WRITE: u64 = 2;

/// Clones are the same budget. The default one is unlimited.
#[derive(Debug, Clone, Default)]
pub struct DiskBudget(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// That of the state first, and that of the log last. They may be one.
    accounts: Vec<Account>,
    /// What was put in the state since the start, and the part of that which is on disk.
    put_bytes: AtomicU64,
    stored_bytes: AtomicU64,
    /// What was removed from the state since the start, or packed more densely.
    freed_bytes: AtomicU64,
    pins: Pins,
    is_running: AtomicBool,
    waiting_writes: AtomicU64,
    /// The size of all `ScratchFile`s.
    scratch_bytes: AtomicU64,
}

#[derive(Debug)]
struct Account {
    volume: Volume,
    tombstone_bytes: AtomicU64,
    /// The value of `charged_bytes` at which only the reserve is left.
    limit: AtomicI64,
}

impl Account {
    fn open(reserve_path: PathBuf) -> io::Result<Self> {
        let volume = Volume::open(reserve_path)?;
        Ok(Self { volume, tombstone_bytes: 0.into(), limit: signed(UNLIMITED_BYTES).into() })
    }

    fn reserve_bytes(&self) -> u64 {
        self.volume.reserve_bytes(self.tombstone_bytes.load(Relaxed))
    }
}

/// The figures of the volume with the least room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Figures {
    /// The least of any volume.
    pub free_bytes: u64,
    pub reserve_bytes: u64,
    /// Negative once the reserve is in use.
    pub room_bytes: i64,
}

impl DiskBudget {
    /// The budget for the files in `member`, and for a log that may link to another volume.
    pub(crate) fn open(member: &Path, log: &Path) -> io::Result<Self> {
        let mut accounts = vec![Account::open(member.join(RESERVE))?];
        let log = fs::canonicalize(log)?;
        // On overlayfs, a file can have another device than its directory.
        if fs::metadata(log.parent().unwrap_or(member))?.dev() != fs::metadata(member)?.dev() {
            accounts.push(Account::open(log.with_extension(RESERVE))?);
        }
        let budget = Self(Arc::new(Inner { accounts, ..Inner::default() }));
        budget.measure();
        Ok(budget)
    }

    /// Measures the volumes, and refills their reserve files. A running member calls it regularly.
    pub fn maintain(&self) -> io::Result<()> {
        let mut result = Ok(());
        for account in &self.0.accounts {
            result = result.and(match self.measure_one(account) {
                Ok(Some(Measured { space, .. })) if !self.has_waiting_writes() => {
                    account.volume.refill(space, account.tombstone_bytes.load(Relaxed))
                }
                measured => measured.map(drop),
            });
        }
        result
    }

    /// Measures the volumes. `None` if the size of none is known; `maintain` reports why.
    pub fn measure(&self) -> Option<Figures> {
        let figures = Vec::from_iter(self.0.accounts.iter().filter_map(|account| {
            let free_bytes = self.measure_one(account).ok()??.space.free_bytes;
            let reserve_bytes = account.reserve_bytes();
            Some(Figures { free_bytes, reserve_bytes, room_bytes: self.balance(account) })
        }));
        let free_bytes = figures.iter().map(|it| it.free_bytes).min()?;
        Some(Figures { free_bytes, ..figures.into_iter().min_by_key(|it| it.room_bytes)? })
    }

    fn measure_one(&self, account: &Account) -> io::Result<Option<Measured>> {
        let mut limit = self.charged_bytes();
        if std::ptr::eq(account, &self.0.accounts[0]) {
            limit -= signed(self.put_bytes().saturating_sub(self.0.stored_bytes.load(Relaxed)));
        }
        let measured = account.volume.measure();
        limit += match measured {
            Ok(Some(it)) => signed(it.available_bytes) - signed(account.reserve_bytes()),
            Ok(None) | Err(_) => signed(UNLIMITED_BYTES),
        };
        account.limit.store(limit, Relaxed);
        measured
    }

    /// The most that the writes since the start can have taken. It grows alike on all members.
    pub fn charged_bytes(&self) -> i64 {
        signed(COPIES_PER_WRITE * self.put_bytes())
    }

    fn balance(&self, account: &Account) -> i64 {
        let balance = account.limit.load(Relaxed) - self.charged_bytes();
        if self.has_waiting_writes() {
            balance.min(-signed(account.reserve_bytes()))
        } else {
            balance
        }
    }

    fn account(&self, file: DataFile) -> Option<&Account> {
        match file {
            DataFile::State => self.0.accounts.first(),
            DataFile::Log => self.0.accounts.last(),
        }
    }

    /// The room for writes, which need both files.
    pub fn room_bytes(&self) -> u64 {
        self.room_for(DataFile::State).min(self.room_for(DataFile::Log))
    }

    pub fn room_for(&self, file: DataFile) -> u64 {
        self.account(file).map_or(UNLIMITED_BYTES, |it| self.balance(it).max(0).cast_unsigned())
    }

    /// See `limits::DISK_MARGIN_BYTES`.
    pub fn margin_bytes(&self) -> u64 {
        let margins = self.0.accounts.iter().map(|it| it.volume.margin_bytes());
        margins.min().unwrap_or(limits::DISK_MARGIN_BYTES)
    }

    /// The room below which a disk is tight.
    pub fn tight_bytes(&self) -> u64 {
        limits::DISK_TIGHT_MARGINS * self.margin_bytes()
    }

    pub fn is_tight(&self) -> bool {
        self.room_bytes() < self.tight_bytes()
    }

    pub fn is_low(&self, file: DataFile) -> bool {
        self.room_for(file) < self.margin_bytes()
    }

    /// Checks that `bytes` fit in the room of every volume.
    pub fn check_room(&self, bytes: u64) -> Result<(), NoSpace> {
        self.0.accounts.iter().try_for_each(|account| self.require(account, signed(bytes)))
    }

    /// Checks that log entries of this size can be stored and applied. They leave what deleting all keys
    /// needs. If a full cluster awaits them, they leave only the pages that a compaction copies.
    pub fn check_entries(&self, bytes: u64, is_awaited: bool) -> Result<(), NoSpace> {
        let (needed, margin) = (COPIES_PER_WRITE * bytes, self.margin_bytes());
        let usable = |it: &Account| {
            if is_awaited { it.reserve_bytes().saturating_sub(margin) } else { 2 * margin }
        };
        let fits = |it: &Account| self.balance(it) + signed(usable(it)) >= signed(needed);
        // The operator should restore the reserve too.
        if self.0.accounts.iter().all(fits) { Ok(()) } else { self.check_room(needed + margin) }
    }

    /// Checks that a copy of this size fits beside the state.
    pub fn check_copy(&self, purpose: Purpose, bytes: u64) -> Result<(), NoSpace> {
        let Some(account) = self.account(DataFile::State) else { return Ok(()) };
        let usable_reserve = account.reserve_bytes().saturating_sub(purpose.kept_bytes(account));
        let needed = signed(bytes) - signed(usable_reserve);
        if self.balance(account) < needed {
            self.measure();
        }
        self.require(account, needed)
    }

    /// Like `check_copy`, for files that do not use this budget, and so need the space to be free.
    pub fn make_room(&self, bytes: u64) -> io::Result<()> {
        self.check_copy(Purpose::Optional, bytes)?;
        let Some(Account { volume, .. }) = self.account(DataFile::State) else { return Ok(()) };
        let missing = bytes.saturating_sub(free_bytes(volume.directory())?.unwrap_or(bytes));
        volume.release(missing, u64::MAX).map(drop)
    }

    /// Checks that old views may go on keeping `pinned_bytes` from being reused. One that pins little may
    /// always, so that a full member can be backed up.
    pub(crate) fn check_pinned(&self, pinned_bytes: u64) -> Result<(), NoSpace> {
        let margin = self.margin_bytes();
        match self.account(DataFile::State) {
            Some(account) if pinned_bytes > margin / 4 => self.require(account, signed(margin)),
            _ => Ok(()),
        }
    }

    fn require(&self, account: &Account, balance: i64) -> Result<(), NoSpace> {
        match u64::try_from(balance - self.balance(account)) {
            Ok(missing_bytes @ 1..) => {
                Err(NoSpace { directory: account.volume.directory().to_owned(), missing_bytes })
            }
            _ => Ok(()),
        }
    }

    /// Only in a running member does a write that finds no space wait for it. Otherwise it fails.
    pub fn set_running(&self, is_running: bool) {
        self.0.is_running.store(is_running, Relaxed);
    }

    pub fn is_running(&self) -> bool {
        self.0.is_running.load(Relaxed)
    }

    pub fn has_waiting_writes(&self) -> bool {
        self.0.waiting_writes.load(Relaxed) > 0
    }

    /// A counter that grows while the state frees space, before that shows in the room.
    pub fn freed_bytes(&self) -> u64 {
        self.0.freed_bytes.load(Relaxed)
    }

    /// The pages of a file that hold data. 0 in an unlimited budget.
    pub(crate) fn in_use_bytes(&self, file: DataFile) -> u64 {
        self.account(file).and_then(|it| it.volume.map(file)).map_or(0, |map| map.in_use_bytes())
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

    /// Takes an earlier value of `put_bytes`.
    pub(crate) fn note_stored(&self, put_bytes: u64) {
        self.0.stored_bytes.fetch_max(put_bytes, Relaxed);
    }

    pub(crate) fn note_freed(&self, bytes: u64) {
        self.0.freed_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn set_index_bytes(&self, bytes: u64) {
        if let Some(account) = self.account(DataFile::State) {
            let before = account.tombstone_bytes.swap(bytes, Relaxed);
            account.limit.fetch_add(signed(before) - signed(bytes), Relaxed);
        }
    }
}

/// Checks that `bytes` fit in a directory that is no member's, but may be on the volume of one.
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
