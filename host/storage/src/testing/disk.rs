//! A simulated disk with power loss.
//!
//! Unsynced writes are tracked separately from durable data. An image is a possible result of a
//! power loss: each sector holds its durable content or any version written since, and the file has
//! any length set since. Writes can thus be lost, torn and reordered, as `fdatasync` allows.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use parking_lot::Mutex;
use rand::RngExt;

use crate::FileOpener;
pub use crate::file::Backend;

pub const SECTOR: usize = 512;

/// Called with the disk's content at each sync, before the sync takes effect.
pub type Hook = Box<dyn FnMut(&Content) + Send>;

/// Faults to inject.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Faults {
    /// Syncs succeed without making anything durable.
    pub sync_lies: bool,
    /// After this many more writes and syncs, all of them fail.
    pub operations_left: Option<u64>,
    /// Only syncs are counted and fail.
    pub only_syncs: bool,
    pub kind: Option<io::ErrorKind>,
}

#[derive(Default)]
pub struct Content {
    durable: Vec<u8>,
    current: Vec<u8>,
    /// The unsynced versions of each sector, oldest first.
    unsynced: BTreeMap<usize, Vec<[u8; SECTOR]>>,
    lengths: Vec<usize>,
}

impl Content {
    fn holding(bytes: Vec<u8>) -> Self {
        Self { durable: bytes.clone(), current: bytes, ..Self::default() }
    }

    fn sync(&mut self) {
        self.durable.resize(self.current.len(), 0);
        for sector in std::mem::take(&mut self.unsynced).into_keys() {
            let range = sector * SECTOR..((sector + 1) * SECTOR).min(self.current.len());
            if !range.is_empty() {
                self.durable[range.clone()].copy_from_slice(&self.current[range]);
            }
        }
        self.lengths.clear();
    }

    /// Records the current content of the sectors in a range.
    fn note(&mut self, start: usize, end: usize) {
        for sector in start / SECTOR..end.div_ceil(SECTOR) {
            let mut version = [0; SECTOR];
            let length = self.current.len();
            let range = (sector * SECTOR).min(length)..((sector + 1) * SECTOR).min(length);
            version[..range.len()].copy_from_slice(&self.current[range]);
            self.unsynced.entry(sector).or_default().push(version);
        }
    }

    /// The content that survives any power loss.
    pub fn durable(&self) -> &[u8] {
        &self.durable
    }

    pub fn has_unsynced(&self) -> bool {
        !self.unsynced.is_empty() || !self.lengths.is_empty()
    }

    /// A random content that a power loss could leave now.
    pub fn image(&self, random: &mut impl RngExt) -> Vec<u8> {
        let mut image = self.durable.clone();
        let choice = random.random_range(0..=self.lengths.len());
        if choice > 0 {
            image.resize(self.lengths[choice - 1], 0);
        }
        // Vary the share of unsynced sectors that survive, from none to all.
        let kept = [0.0, 0.05, 0.5, 0.95, 1.0][random.random_range(0..5)];
        for (sector, versions) in &self.unsynced {
            if !random.random_bool(kept) {
                continue;
            }
            let latest = random.random_bool(0.7);
            let version =
                if latest { versions.len() - 1 } else { random.random_range(0..versions.len()) };
            let range = sector * SECTOR..((sector + 1) * SECTOR).min(image.len());
            if range.start < range.end {
                image[range.clone()].copy_from_slice(&versions[version][..range.len()]);
            }
        }
        image
    }
}

/// What was asked of a disk. On a real file, each operation is a system call.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    pub reads: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub syncs: u64,
}

#[derive(Default)]
struct Inner {
    counts: Counts,
    content: Content,
    faults: Faults,
    hook: Option<Hook>,
}

/// A file on the simulated disk. Clones refer to the same file.
#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<Inner>>);

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Disk")
    }
}

impl Disk {
    pub fn holding(bytes: Vec<u8>) -> Self {
        let disk = Self::default();
        disk.0.lock().content = Content::holding(bytes);
        disk
    }

    /// An opener that returns this file for every path.
    pub fn opener(&self) -> FileOpener {
        let disk = self.clone();
        Arc::new(move |_: &Path| Ok(Box::new(disk.clone()) as Box<dyn Backend>))
    }

    /// The counts since the last call.
    pub fn take_counts(&self) -> Counts {
        std::mem::take(&mut self.0.lock().counts)
    }

    pub fn on_sync(&self, hook: Option<Hook>) {
        self.0.lock().hook = hook;
    }

    /// Clears the content, as if the file had been removed.
    pub fn clear(&self) {
        self.0.lock().content = Content::default();
    }

    /// Flips bits of a byte in place, as a failing disk does.
    pub fn flip(&self, offset: usize, bits: u8) {
        let Content { durable, current, .. } = &mut self.0.lock().content;
        for byte in [durable.get_mut(offset), current.get_mut(offset)].into_iter().flatten() {
            *byte ^= bits;
        }
    }

    pub fn set_faults(&self, faults: Faults) {
        self.0.lock().faults = faults;
    }

    pub fn with_content<T>(&self, look: impl FnOnce(&Content) -> T) -> T {
        look(&self.0.lock().content)
    }

    /// Returns `None` if the disk is locked.
    pub fn try_with_content<T>(&self, look: impl FnOnce(&Content) -> T) -> Option<T> {
        self.0.try_lock().map(|inner| look(&inner.content))
    }

    /// The content that survives a process crash, including unsynced writes.
    pub fn current(&self) -> Vec<u8> {
        self.with_content(|content| content.current.clone())
    }

    fn change(&self, is_sync: bool, change: impl FnOnce(&mut Inner)) -> io::Result<()> {
        let mut inner = self.0.lock();
        let faults = &mut inner.faults;
        if let Some(left) = &mut faults.operations_left
            && (is_sync || !faults.only_syncs)
        {
            match left.checked_sub(1) {
                Some(fewer) => *left = fewer,
                None => return Err(faults.kind.unwrap_or(io::ErrorKind::Other).into()),
            }
        }
        change(&mut inner);
        Ok(())
    }
}

impl Backend for Disk {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.lock().content.current.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.counts.reads += 1;
        inner.counts.read_bytes += out.len() as u64;
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let end = start.checked_add(out.len()).ok_or(io::ErrorKind::InvalidInput)?;
        let bytes = inner.content.current.get(start..end).ok_or(io::ErrorKind::UnexpectedEof)?;
        out.copy_from_slice(bytes);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(false, |inner| {
            let content = &mut inner.content;
            let (before, after) = (content.current.len(), len as usize);
            content.current.resize(after, 0);
            content.lengths.push(after);
            // Versions beyond the end must not come back if the file grows again.
            if after < before {
                content.note(after, before.min(content.durable.len()).max(after));
            }
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.change(true, |inner| {
            inner.counts.syncs += 1;
            if let Some(hook) = &mut inner.hook {
                hook(&inner.content);
            }
            if !inner.faults.sync_lies {
                inner.content.sync();
            }
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.change(false, |inner| {
            inner.counts.written_bytes += data.len() as u64;
            let (start, content) = (offset as usize, &mut inner.content);
            let end = start + data.len();
            if content.current.len() < end {
                content.current.resize(end, 0);
                content.lengths.push(end);
            }
            content.current[start..end].copy_from_slice(data);
            content.note(start, end);
        })
    }
}
