//! The files that occupy a member's reserve, so that other programs cannot take that space.
//!
//! The files have no content. Space is released by deleting a whole file, because Btrfs frees nothing when a
//! file only shrinks.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::file_system::{self, is_full};
use crate::file::{if_found, names_in};
use crate::private::create_private_directory;

/// The name of the reserve's directory in `member`. For a log on another volume, it is the extension of a
/// second such directory next to the log.
pub(crate) const RESERVE: &str = "reserve.d";

/// Deletes the reserve in this directory.
pub(crate) fn delete_reserve(directory: &Path) -> io::Result<()> {
    if_found(fs::remove_file(single_file(directory)))?;
    if_found(fs::remove_dir_all(directory)).map(drop)
}

/// Release 0.6.0 keeps its whole reserve in this file.
fn single_file(directory: &Path) -> PathBuf {
    directory.with_extension("")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refill {
    Succeeded,
    /// The file system reports free space, but refuses to allocate it, as it does at a user's quota.
    Refused,
    /// The files occupy no space, as on ZFS, so the reserve cannot be held.
    HoldsNothing,
}

#[derive(Debug)]
pub(super) struct Reserve {
    directory: PathBuf,
    /// Each file and the bytes that it occupies. The last is released first.
    files: Vec<(PathBuf, u64)>,
    pub last_refill: Refill,
}

impl Reserve {
    /// Creates no file.
    pub fn open(directory: PathBuf) -> io::Result<Self> {
        let names = names_in(&directory)?;
        let mut files = Vec::new();
        for path in names.iter().map(|name| directory.join(name)).chain([single_file(&directory)]) {
            if let bytes @ 1.. = file_system::file_bytes(&path)? {
                files.push((path, bytes));
            }
        }
        files.sort_by(|a, b| (b.1, &b.0).cmp(&(a.1, &a.0)));
        Ok(Self { directory, files, last_refill: Refill::Succeeded })
    }

    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Adds or deletes files until they occupy about `wanted` bytes. Adds at most `free` bytes.
    pub fn refill(&mut self, wanted: u64, free: u64, smallest_file: u64) -> io::Result<()> {
        let single_file = single_file(&self.directory);
        let can_split =
            free > 2 * wanted && self.files.iter().any(|(path, _)| *path == single_file);
        while !self.files.is_empty() && (can_split || self.bytes() > wanted + 8 * smallest_file) {
            self.release(0)?;
        }
        let mut missing = wanted.saturating_sub(self.bytes()).min(free);
        while missing >= smallest_file && self.last_refill != Refill::HoldsNothing {
            // Large files come first, so that a large reserve needs few files. The last files are small,
            // because they are released first.
            let bytes = smallest_file * (missing / (32 * smallest_file)).max(1);
            self.last_refill = self.add(bytes)?;
            if self.last_refill == Refill::Refused {
                break;
            }
            missing -= bytes;
        }
        Ok(())
    }

    fn add(&mut self, bytes: u64) -> io::Result<Refill> {
        let path_of = |number: usize| self.directory.join(number.to_string());
        let mut number = self.files.len();
        while path_of(number).try_exists()? {
            number += 1;
        }
        let path = path_of(number);
        let created = create_private_directory(&self.directory)
            .and_then(|()| file_system::create_filled(&path, bytes));
        let refill = match created {
            Ok(occupied) if occupied >= bytes / 2 => {
                self.files.push((path, occupied));
                return Ok(Refill::Succeeded);
            }
            Ok(_) => Ok(Refill::HoldsNothing),
            Err(error) if is_full(&error) => Ok(Refill::Refused),
            Err(error) => Err(error),
        };
        if_found(fs::remove_file(path))?;
        refill
    }

    /// Deletes one file, unless the files occupy no more than `kept` bytes. Returns the bytes that it frees.
    pub fn release(&mut self, kept: u64) -> io::Result<u64> {
        if self.bytes() <= kept {
            return Ok(0);
        }
        let Some((path, bytes)) = self.files.pop() else { return Ok(0) };
        if_found(fs::remove_file(path)).map(|_| bytes)
    }
}
