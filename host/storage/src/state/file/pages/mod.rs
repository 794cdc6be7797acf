//! Verifies every page that redb reads from a file, so that redb never sees damaged bytes.
//!
//! A page that this process wrote is compared with a hash taken when it was written. An older page
//! is compared with the checksum in its parent (`format`): redb reaches a page only through its
//! parent, so the parent was read and verified first, and the header's checksum covers the roots.
//! Nothing is added to the file, and opening it reads only the header.
//!
//! Invariants:
//! - A read returns the bytes that were written, or fails.
//! - The first damage is recorded, and is reported to the listener before the read that found it returns. The
//!   record is never cleared: a damaged file must be replaced.
//! - The table of expected checksums takes 16 bytes for each 4 KiB of the file that is in use.

mod block_index;
mod direct;
pub(crate) mod format;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use self::block_index::BlockIndex;
pub use self::direct::DirectReader;
use self::format::{Commit, HEADER_BYTES, PAGE_BYTES, PageRef, Tree};
use crate::StorageError;
use crate::file::Backend;
use crate::state::file::write_behind::WriteBehindFile;

/// Called once, on the thread that finds the damage. It must be short, and must not use the file.
pub type DamageListener = Arc<dyn Fn(&StorageError) + Send + Sync>;

/// The verifying backend that redb uses. Clones refer to the same file.
#[derive(Clone)]
pub struct VerifiedFile(Arc<Inner>);

struct Inner {
    name: String,
    file: WriteBehindFile,
    /// Pages that this process did not write are all before this offset.
    length_at_open: u64,
    /// Indexed by page offset, in units of `PAGE_BYTES`.
    expected: Mutex<Vec<Expected>>,
    /// The commit in the header. It changes before any page of the previous commit can be
    /// overwritten.
    commit: Mutex<Commit>,
    block_index: BlockIndex,
    cache_misses: AtomicU64,
    damage: OnceLock<StorageError>,
    listener: Mutex<Option<DamageListener>>,
}

#[derive(Clone, Copy)]
enum Expected {
    /// No verified page refers to this offset.
    Nothing,
    /// The XXH3-64 of the page that this process wrote.
    Written(u64),
    /// The checksum in its parent.
    Referenced(u64, Tree),
}

impl VerifiedFile {
    /// Reads the header, unless the file is new. `name` identifies the file in errors.
    pub fn open(name: &str, file: WriteBehindFile) -> Result<Self, StorageError> {
        let failed = |error| {
            if is_unreadable(&error) {
                StorageError::corrupt(name, error)
            } else {
                StorageError::io(name, error)
            }
        };
        let length = file.len().map_err(failed)?;
        let mut commit = Commit::default();
        if length > 0 {
            let mut header = vec![0; length.min(HEADER_BYTES as u64) as usize];
            file.read(0, &mut header).map_err(failed)?;
            commit = Commit::of_header(&header).map_err(|why| StorageError::corrupt(name, why))?;
        }
        let inner = Inner {
            name: name.to_owned(),
            file,
            length_at_open: length,
            expected: Mutex::default(),
            commit: Mutex::new(commit),
            block_index: BlockIndex::default(),
            cache_misses: AtomicU64::new(0),
            damage: OnceLock::new(),
            listener: Mutex::default(),
        };
        inner.expect(commit.tables.into_iter().chain(commit.system));
        Ok(Self(Arc::new(inner)))
    }

    /// The underlying file, without verification.
    pub fn unverified(&self) -> &WriteBehindFile {
        &self.0.file
    }

    /// The number of pages that redb has read so far, on any thread.
    pub(crate) fn cache_misses(&self) -> u64 {
        self.0.cache_misses.load(Ordering::Relaxed)
    }

    /// The first damage that was found.
    pub fn damage(&self) -> Option<&StorageError> {
        self.0.damage.get()
    }

    /// Replaces a follow-up error with the damage that caused it: after one failed read, redb fails
    /// all others with "previous I/O error".
    pub fn explain(&self, error: StorageError) -> StorageError {
        match (&error, self.damage()) {
            (StorageError::Io { .. } | StorageError::Corrupt { .. }, Some(damage)) => {
                damage.clone()
            }
            _ => error,
        }
    }

    pub fn set_listener(&self, listener: Option<DamageListener>) {
        *self.0.listener.lock() = listener;
    }

    /// The last durable commit.
    pub(crate) fn commit(&self) -> Commit {
        *self.0.commit.lock()
    }

    /// Records damage, and notifies the listener of the first.
    pub(crate) fn report(&self, offset: u64, problem: impl fmt::Display) -> StorageError {
        // Under the lock, so that no reader returns with the damage before the listener has been
        // called.
        let mut listener = self.0.listener.lock();
        let damage = self.0.damage.get_or_init(|| StorageError::Damaged {
            file: self.0.name.clone(),
            reason: format!("the page at byte {offset} {problem}"),
        });
        if let Some(listener) = listener.take() {
            listener(damage);
        }
        damage.clone()
    }
}

impl Inner {
    /// Records the checksums that a verified parent holds for its children.
    fn expect(&self, pages: impl Iterator<Item = PageRef>) {
        let mut expected = self.expected.lock();
        for page in pages.filter(|page| page.offset < self.length_at_open) {
            let entry = entry(&mut expected, page.offset);
            if !matches!(entry, Expected::Written(_)) {
                *entry = Expected::Referenced(page.checksum, page.tree);
            }
        }
    }

    fn is_intact(&self, offset: u64, page: &[u8]) -> bool {
        let expected = self.expected.lock().get((offset / PAGE_BYTES) as usize).copied();
        match expected.unwrap_or(Expected::Nothing) {
            Expected::Nothing => false,
            Expected::Written(hash) => xxh3_64(page) == hash,
            Expected::Referenced(checksum, tree) => {
                let Some(children) = format::verify(page, checksum, tree) else { return false };
                if !children.is_empty() {
                    self.expect(children.iter().map(|child| child.page));
                }
                true
            }
        }
    }
}

fn entry(expected: &mut Vec<Expected>, offset: u64) -> &mut Expected {
    let at = (offset / PAGE_BYTES) as usize;
    if at >= expected.len() {
        expected.resize(at + 1, Expected::Nothing);
    }
    &mut expected[at]
}

pub(crate) const WRONG_CHECKSUM: &str = "has the wrong checksum";

/// Whether the error means lost data, such as a bad sector or a truncated file.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof
        || error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

impl Backend for VerifiedFile {
    fn len(&self) -> io::Result<u64> {
        self.0.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.cache_misses.fetch_add(1, Ordering::Relaxed);
        let damage = match self.0.file.read(offset, out) {
            // redb reads the header only when it opens the file, and `open` has checked it.
            Ok(()) if offset == 0 || self.0.is_intact(offset, out) => return Ok(()),
            Ok(()) => self.report(offset, WRONG_CHECKSUM),
            Err(error) if is_unreadable(&error) => {
                self.report(offset, format_args!("cannot be read: {error}"))
            }
            Err(error) => return Err(error),
        };
        Err(io::Error::new(io::ErrorKind::InvalidData, damage))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.file.sync_data()
    }

    /// redb writes the header or one whole page.
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if offset == 0 {
            // The first header of a new file has no magic number yet, and no commit.
            *self.0.commit.lock() = Commit::of_header(data).unwrap_or_default();
        } else {
            let hash = xxh3_64(data);
            *entry(&mut self.0.expected.lock(), offset) = Expected::Written(hash);
        }
        self.0.file.write(offset, data)
    }

    fn close(&self) -> io::Result<()> {
        self.0.file.close()
    }
}

impl fmt::Debug for VerifiedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.file.fmt(f)
    }
}
