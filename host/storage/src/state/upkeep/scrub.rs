//! The scrub: verifies every page of the last durable commit in small steps, to find damage in
//! pages that are not being read.
//!
//! The scrub reads with direct I/O, so that it checks the disk and not the caches of redb or the kernel.
//! Evicting each page from the kernel's cache would not be enough: the kernel caches groups of pages
//! (folios), and keeps a folio unless all of it is evicted.
//!
//! The scrub holds no transaction, so it never delays page reuse. redb does not overwrite a page of the last
//! durable commit until the next commit is in the header. A checksum mismatch is therefore damage if the
//! header is unchanged. Otherwise the page may have been reused, and the next step tries again.
//!
//! The position is a table and a key rather than a page, so it stays valid across commits,
//! defragmentations and snapshots.

use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, OFlags, fadvise};

use crate::StorageError;
use crate::file::Backend;
use crate::state::file::database::FILE;
use crate::state::file::pages::format::{self, PAGE_BYTES, PageRef};
use crate::state::file::pages::{VerifiedFile, WRONG_CHECKSUM, is_unreadable};
use crate::state::views::view::Views;

/// The largest unit of the kernel's cache, with pages of 4 KiB.
const FOLIO_BYTES: u64 = 2 << 20;

/// A resumable scrub of the state file.
pub struct Scrub {
    path: PathBuf,
    views: Views,
    position: Position,
}

/// The result of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scrubbed {
    pub bytes: u64,
    /// Whether the pass is complete. The next step starts a new one.
    pub ends_pass: bool,
}

#[derive(Default)]
struct Position {
    /// Whether redb's own tables are done. They are small, and are verified in one step.
    is_past_system: bool,
    /// Tables whose names sort before this one are done.
    table: Vec<u8>,
    /// The rows of that table are done through this key.
    through: Option<Vec<u8>>,
}

/// Why a step ends before the pass does.
enum Stop {
    BudgetUsed,
    Suspect { offset: u64, problem: String },
    Failed(std::io::Error),
}

impl Scrub {
    /// Creates a scrub for the state in this directory.
    pub fn new(directory: &Path, views: Views) -> Self {
        Self { path: directory.join(FILE), views, position: Position::default() }
    }

    /// Verifies about `budget_bytes` of leaves, and the branches above them. Blocks on disk reads.
    ///
    /// # Errors
    /// Damage, which is also reported to the state's listener, or an I/O error.
    pub fn step(&mut self, budget_bytes: u64) -> Result<Scrubbed, StorageError> {
        let file = self.views.latest().file().clone();
        let commit = file.commit();
        let direct = OFlags::DIRECT.bits() as i32;
        let mut walk = Walk {
            file: &file,
            direct: File::options().read(true).custom_flags(direct).open(&self.path).ok(),
            cached: File::open(&self.path).ok(),
            position: &mut self.position,
            budget_bytes,
            bytes: 0,
        };
        let walked = walk.commit(commit.system, commit.tables);
        let bytes = walk.bytes;
        match walked {
            Ok(()) => {
                self.position = Position::default();
                Ok(Scrubbed { bytes, ends_pass: true })
            }
            Err(Stop::Suspect { offset, problem }) if file.commit() == commit => {
                Err(file.report(offset, problem))
            }
            Err(Stop::Failed(error)) => Err(StorageError::io(FILE, error)),
            Err(Stop::BudgetUsed | Stop::Suspect { .. }) => {
                Ok(Scrubbed { bytes, ends_pass: false })
            }
        }
    }
}

struct Walk<'a> {
    file: &'a VerifiedFile,
    /// `None` if the file system has no direct I/O.
    direct: Option<File>,
    /// Used only for `fadvise`. An in-memory state has no file.
    cached: Option<File>,
    position: &'a mut Position,
    /// The remaining budget for leaves. Branches do not count, so every step makes progress.
    budget_bytes: u64,
    bytes: u64,
}

/// A child, and the key that `format::Child` describes.
type Children = Vec<(Option<Vec<u8>>, PageRef)>;

impl Walk<'_> {
    fn commit(&mut self, system: Option<PageRef>, tables: Option<PageRef>) -> Result<(), Stop> {
        if !self.position.is_past_system {
            system.map_or(Ok(()), |root| self.whole_tree(root))?;
            self.position.is_past_system = true;
        }
        tables.map_or(Ok(()), |root| self.directory(root))
    }

    fn whole_tree(&mut self, page: PageRef) -> Result<(), Stop> {
        self.read(page)?.into_iter().try_for_each(|(_, child)| self.whole_tree(child))
    }

    fn directory(&mut self, page: PageRef) -> Result<(), Stop> {
        for (name, child) in self.read(page)? {
            match name {
                Some(name) if name < self.position.table => {}
                Some(name) if !child.tree.is_directory => {
                    if name != self.position.table {
                        self.position.table = name;
                        self.position.through = None;
                    }
                    self.rows(child)?;
                }
                _ => self.directory(child)?,
            }
        }
        Ok(())
    }

    /// Verifies a table's pages. All user tables order their keys as bytes.
    fn rows(&mut self, page: PageRef) -> Result<(), Stop> {
        let children = self.read(page)?;
        if children.is_empty() {
            self.budget_bytes = self.budget_bytes.saturating_sub(page.bytes);
        }
        for (bound, child) in children {
            if bound.is_some() && bound <= self.position.through {
                continue;
            }
            self.rows(child)?;
            if bound.is_some() {
                self.position.through = bound;
                if self.budget_bytes == 0 {
                    return Err(Stop::BudgetUsed);
                }
            }
        }
        Ok(())
    }

    fn read(&mut self, page: PageRef) -> Result<Children, Stop> {
        // The path may name a newer file by now, so only the state's own handle can show damage.
        let children = self.read_direct(page).map_or_else(|| self.read_evicted(page), Ok)?;
        self.bytes += page.bytes;
        Ok(children)
    }

    /// Returns `None` unless the page was read and is intact.
    fn read_direct(&self, page: PageRef) -> Option<Children> {
        let direct = self.direct.as_ref()?;
        let alignment = PAGE_BYTES as usize;
        let mut buffer = vec![0; page.bytes as usize + alignment];
        let start = buffer.as_ptr().addr().wrapping_neg() % alignment;
        let content = &mut buffer[start..][..page.bytes as usize];
        let read_file = |out: &mut [u8]| direct.read_exact_at(out, page.offset);
        self.file.unverified().read_with(page.offset, content, read_file).ok()?;
        verify(content, page)
    }

    /// Drops the folios of a page from the kernel's cache, and reads it as redb would.
    fn read_evicted(&self, page: PageRef) -> Result<Children, Stop> {
        let PageRef { offset, bytes, .. } = page;
        if let Some(cached) = &self.cached {
            let start = offset - offset % FOLIO_BYTES;
            let length = (offset + bytes).next_multiple_of(FOLIO_BYTES) - start;
            fadvise(cached, start, NonZeroU64::new(length), Advice::DontNeed)
                .map_err(|error| Stop::Failed(error.into()))?;
        }
        let mut content = vec![0; bytes as usize];
        self.file.unverified().read(offset, &mut content).map_err(|error| {
            if is_unreadable(&error) {
                Stop::Suspect { offset, problem: format!("cannot be read: {error}") }
            } else {
                Stop::Failed(error)
            }
        })?;
        verify(&content, page)
            .ok_or_else(|| Stop::Suspect { offset, problem: WRONG_CHECKSUM.to_owned() })
    }
}

fn verify(content: &[u8], page: PageRef) -> Option<Children> {
    let children = format::verify(content, page.checksum, page.tree)?;
    Some(children.into_iter().map(|it| (it.key.map(<[u8]>::to_vec), it.page)).collect())
}
