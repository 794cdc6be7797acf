//! A member's disk.
//!
//! The data directory is a real one. The log and the state are also kept on storage's power-loss
//! [`Disk`], which knows what a power loss may leave of them. Their operations take time and can
//! fail. All other files, and changes to directories, are durable at once.
//!
//! The disk has a size, against which the pages of those files and of the reserve count.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use instar_env::file::{Allocation, SimulatedFile, Space};
use instar_storage::testing::disk::{Backend, Disk, SECTOR};
use instar_storage::{Log, LogState};
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{Death, Member, Until, heap, libc_calls, world};

/// How often an operation checks whether the disk still hangs.
const HUNG_INTERVAL: Duration = Duration::from_millis(20);
const PAGE_BYTES: u64 = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataFile {
    Log,
    State,
}

impl DataFile {
    pub const ALL: [Self; 2] = [Self::Log, Self::State];

    fn path(self) -> &'static str {
        match self {
            Self::Log => "member/log.wal",
            Self::State => "member/state.redb",
        }
    }
}

#[derive(Default)]
pub struct MemberDisk {
    /// The data files by inode.
    files: RefCell<BTreeMap<u64, Arc<Stored>>>,
    /// The longest fsync of each `DataFile`.
    pub slow: [Until<Duration>; 2],
    pub hung: [Until<()>; 2],
    /// Another program has taken all but this much, including what the member uses.
    full: Until<u64>,
    /// Every fsync fails.
    pub failing: Until<()>,
    /// The power fails during the next fsync of this file, for this long.
    pub power_loss: Cell<Option<(DataFile, Duration)>>,
    /// Whether the running process got an error, which may end it.
    pub(super) has_failed: Cell<bool>,
    /// The start and end of the latest write to the log, other than a seal.
    last_frame: Cell<(usize, usize)>,
    /// The inodes that the running process has opened. A killed one never drops its handles.
    pub(super) opened: RefCell<BTreeSet<u64>>,
}

/// A file's content. The open descriptor keeps its inode from being reused.
#[derive(Debug)]
struct Stored {
    real: File,
    content: Disk,
    /// The pages that occupy space.
    pages: Mutex<BTreeSet<u64>>,
}

impl Stored {
    fn pages(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.pages.lock()
    }
}

impl MemberDisk {
    pub(super) fn open(&self, path: &Path) -> io::Result<Box<dyn SimulatedFile>> {
        Ok(Box::new(self.handle(path)?))
    }

    fn handle(&self, path: &Path) -> io::Result<Handle> {
        let kind = if path.ends_with("log.wal") { DataFile::Log } else { DataFile::State };
        Ok(Handle { stored: self.stored(path)?, kind })
    }

    pub(super) fn sync(&self, file: &File) -> io::Result<()> {
        let stored = self.files.borrow().get(&file.metadata()?.ino()).cloned();
        Handle { stored: stored.ok_or(io::ErrorKind::NotFound)?, kind: DataFile::State }.sync()
    }

    pub(super) fn allocation(&self, path: &Path) -> io::Result<Box<dyn Allocation>> {
        Ok(Box::new(self.handle(path)?))
    }

    /// Lets another program take all free space.
    pub fn fill(&self, duration: Duration) {
        self.full.set(self.used_bytes(), duration);
    }

    pub(super) fn space(&self) -> Space {
        let total_bytes = world().plan.disk_bytes;
        let free_bytes = self.full.get().unwrap_or(total_bytes).saturating_sub(self.used_bytes());
        Space { total_bytes, free_bytes, root_bytes: 0 }
    }

    /// A deleted file occupies its space for as long as it is open.
    fn used_bytes(&self) -> u64 {
        let mut files = self.files.borrow_mut();
        files.retain(|inode, it| {
            let is_open = Arc::strong_count(it) > 1 && self.opened.borrow().contains(inode);
            is_open || it.real.metadata().is_ok_and(|it| it.nlink() > 0)
        });
        files.values().map(|stored| stored.pages().len() as u64 * PAGE_BYTES).sum()
    }

    fn stored(&self, path: &Path) -> io::Result<Arc<Stored>> {
        let real =
            File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        let (inode, mut files) = (real.metadata()?.ino(), self.files.borrow_mut());
        heap::uncounted(|| self.opened.borrow_mut().insert(inode));
        if let Some(stored) = files.get(&inode) {
            return Ok(stored.clone());
        }
        let content = heap::uncounted(|| fs::read(path).map(Disk::holding))?;
        let pages = 0..content.len()?.div_ceil(PAGE_BYTES);
        let pages = Mutex::new(heap::uncounted(|| pages.collect()));
        Ok(files.entry(inode).or_insert(Arc::new(Stored { real, content, pages })).clone())
    }

    /// Replaces each file with something that a power loss could leave of it.
    pub(super) fn lose_unsynced(&self) -> io::Result<()> {
        // Ordered by content, because inodes differ from run to run.
        let mut files: Vec<_> = self.files.take().into_values().collect();
        files.sort_by_cached_key(|it| xxhash_rust::xxh3::xxh3_64(&it.content.current()));
        for stored in files {
            let Stored { real, content, .. } = &*stored;
            let metadata = real.metadata()?;
            if metadata.nlink() == 0 {
                continue;
            }
            let mut image = content.current();
            if content.with_content(|it| it.has_unsynced()) {
                image = content.with_content(|it| it.image(&mut *world().random.borrow_mut()));
                real.set_len(image.len() as u64)?;
                real.write_all_at(&image, 0)?;
                world().count("files with unsynced writes at a power loss", 1);
            }
            let pages = Mutex::new(stored.pages().clone());
            let kept = Stored { real: real.try_clone()?, content: Disk::holding(image), pages };
            self.files.borrow_mut().insert(metadata.ino(), Arc::new(kept));
        }
        Ok(())
    }

    pub(super) fn is_hung(&self) -> bool {
        self.hung.iter().any(|hung| hung.get().is_some())
    }

    pub(super) fn heal(&self) {
        self.slow.iter().for_each(Until::clear);
        self.hung.iter().chain([&self.failing]).for_each(Until::clear);
        self.full.clear();
        self.power_loss.set(None);
    }
}

impl Member {
    /// Flips a random bit in a sector that holds data, if the file has one.
    pub fn flip_bit(&self, file: DataFile, random: &mut impl RngExt) -> io::Result<()> {
        let path = self.directory().join(file.path());
        let Ok(bytes) = fs::read(&path) else { return Ok(()) };
        let is_used = |offset: &usize| bytes[*offset..].iter().take(SECTOR).any(|byte| *byte != 0);
        // Only in the log's last frame can damage be mistaken for a torn write.
        let (from, to) = if file == DataFile::Log && random.random() {
            self.disk.last_frame.get()
        } else {
            (0, bytes.len())
        };
        let used: Vec<usize> =
            (from..to.min(bytes.len())).step_by(SECTOR).filter(is_used).collect();
        let Some(&sector) = used.choose(random) else { return Ok(()) };
        let bit = random.random_range(sector * 8..bytes.len().min(sector + SECTOR) * 8);
        let (stored, offset, mask) = (self.disk.stored(&path)?, bit / 8, 1 << (bit % 8));
        stored.content.flip(offset, mask);
        stored.real.write_all_at(&[bytes[offset] ^ mask], offset as u64)
    }

    /// What the log file holds now.
    pub fn log_state(&self) -> anyhow::Result<LogState> {
        let copy = Disk::holding(fs::read(self.directory().join(DataFile::Log.path()))?);
        Ok(Log::open(Path::new(""), &copy.opener())?.1)
    }
}

#[derive(Debug)]
struct Handle {
    stored: Arc<Stored>,
    kind: DataFile,
}

impl Handle {
    /// Lets the time of an operation pass, and decides whether it fails.
    fn begin(&self, is_sync: bool) -> io::Result<()> {
        let member = world().current_member().expect("only members write files");
        let (disk, threads) = (&member.disk, &member.process().expect("it is running").threads);
        let longest = disk.slow[self.kind as usize].get().unwrap_or(world().plan.fsync_time);
        let is_hung = || disk.hung[self.kind as usize].get().is_some();
        let time = if is_sync {
            longest.mul_f64(world().random.borrow_mut().random())
        } else {
            Duration::ZERO
        };
        if !threads.can_wait() {
            libc_calls::spend(if is_hung() { HUNG_INTERVAL } else { time });
        } else if time < Duration::from_millis(1) {
            // Tokio's timers count milliseconds.
            libc_calls::spend(time);
            threads.pause(Duration::ZERO);
        } else {
            threads.pause(time);
        }
        while threads.can_wait() && is_hung() {
            threads.pause(HUNG_INTERVAL);
        }
        let power_loss = disk.power_loss.get().filter(|(file, _)| is_sync && *file == self.kind);
        if let Some((_, downtime)) = power_loss {
            member.kill(Death::PowerLoss, downtime);
        }
        if threads.is_dead() || is_sync && disk.failing.get().is_some() {
            disk.has_failed.set(true);
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        Ok(())
    }

    fn occupy(&self, bytes: Range<u64>) -> io::Result<()> {
        let member = world().current_member().expect("only members write files");
        let pages = bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES);
        let added =
            pages.end - pages.start - self.stored.pages().range(pages.clone()).count() as u64;
        if added > 0 && added * PAGE_BYTES > member.disk.space().free_bytes {
            // A member without data may fail to create its files. Any other must go on.
            if !member.directory().join("member/reserve.d").exists() {
                member.disk.has_failed.set(true);
            }
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        heap::uncounted(|| self.stored.pages().extend(pages));
        Ok(())
    }

    fn deallocate(&self, bytes: Range<u64>) {
        let pages = bytes.start.div_ceil(PAGE_BYTES)..bytes.end / PAGE_BYTES;
        heap::uncounted(|| self.stored.pages().retain(|page| !pages.contains(page)));
    }

    /// The threads of a killed process must not change the files of the next.
    fn check_alive(&self) -> io::Result<()> {
        let member = world().current_member().expect("only members write files");
        if member.process().expect("it is running").threads.is_dead() {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        Ok(())
    }
}

/// These take no time, because their callers hold locks.
impl Allocation for Handle {
    fn bytes(&self) -> io::Result<u64> {
        Ok(self.stored.pages().len() as u64 * PAGE_BYTES)
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        self.check_alive()?;
        self.occupy(range.clone())?;
        // The reserve's files stay empty, because nothing reads them.
        if self.kind == DataFile::Log && self.length()? < range.end {
            heap::uncounted(|| self.stored.content.set_len(range.end))?;
            self.stored.real.set_len(range.end)?;
        }
        Ok(())
    }

    fn punch_hole(&self, range: Range<u64>) -> io::Result<()> {
        self.check_alive()?;
        self.deallocate(range.clone());
        let zeros = vec![0; range.end.min(self.length()?).saturating_sub(range.start) as usize];
        if zeros.is_empty() {
            return Ok(());
        }
        heap::uncounted(|| self.stored.content.write(range.start, &zeros))?;
        self.stored.real.write_all_at(&zeros, range.start)
    }
}

impl SimulatedFile for Handle {
    fn length(&self) -> io::Result<u64> {
        self.stored.content.len()
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.begin(false)?;
        self.deallocate(length..u64::MAX);
        heap::uncounted(|| self.stored.content.set_len(length))?;
        self.stored.real.set_len(length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.stored.content.read(offset, out)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.begin(false)?;
        self.occupy(offset..offset + data.len() as u64)?;
        world().trace.record(offset, data);
        if self.kind == DataFile::Log && data.len() >= SECTOR {
            let member = world().current_member().expect("only members write files");
            member.disk.last_frame.set((offset as usize, offset as usize + data.len()));
        }
        heap::uncounted(|| self.stored.content.write(offset, data))?;
        self.stored.real.write_all_at(data, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.begin(true)?;
        heap::uncounted(|| self.stored.content.sync_data())
    }
}
