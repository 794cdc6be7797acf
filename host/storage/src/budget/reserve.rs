//! The files that occupy a member's reserve, so that other programs cannot take that space.
//!
//! The files have no content, and are numbered from 0. Space is released by deleting a whole file, because
//! Btrfs frees nothing when a file only shrinks. All files have the same small size, so that a release never
//! takes space that is kept for other work.
//!
//! The files occupy 12 MiB, and also the size of the key index once the volume is 90 % full. Each has 512 KiB. Only the
//! log may use the last file, because a member cannot restart without writing its vote.
//!
//! Release 0.6.0 has the single file `reserve` instead, which a start splits into such files.

use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::{fs, iter};

use super::file_system::{self, PAGE_BYTES, is_full};
use crate::file::if_found;
use crate::private::{create_private, create_private_directory};

/// The name of the reserve's directory in `member`. For a log on another volume, it is the extension of a
/// second such directory next to the log. Release 0.6.0 has a single file of this name without `.d`.
pub(crate) const RESERVE: &str = "reserve.d";
const FILES_PER_MARGIN: u64 = 8;

/// Deletes the reserve in this directory.
pub(crate) fn delete_reserve(directory: &Path) -> io::Result<()> {
    if_found(fs::remove_file(directory.with_extension("")))?;
    if_found(fs::remove_dir_all(directory)).map(drop)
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
    file_bytes: u64,
    files: u64,
    pub last_refill: Refill,
}

impl Reserve {
    /// Splits the single file of release 0.6.0, and otherwise creates no file.
    pub fn open(directory: PathBuf, margin: u64) -> io::Result<Self> {
        let single_file = directory.with_extension("");
        let file_bytes = (margin / FILES_PER_MARGIN).max(1).next_multiple_of(PAGE_BYTES);
        let mut reserve = Self { directory, file_bytes, files: 0, last_refill: Refill::Succeeded };
        while file_system::file_bytes(&reserve.next_path())? >= file_bytes {
            reserve.files += 1;
        }
        let freed = file_system::file_bytes(&single_file)?;
        if_found(fs::remove_file(single_file))?;
        if let Err(error) = reserve.refill(reserve.bytes() + freed, freed) {
            tracing::warn!(%error, "cannot reserve disk space; another program may take all of it");
        }
        Ok(reserve)
    }

    pub fn bytes(&self) -> u64 {
        self.files * self.file_bytes
    }

    fn next_path(&self) -> PathBuf {
        self.directory.join(self.files.to_string())
    }

    /// Adds or deletes files until they occupy about `wanted` bytes. Adds at most `free` bytes.
    pub fn refill(&mut self, wanted: u64, free: u64) -> io::Result<()> {
        while self.bytes() > wanted + FILES_PER_MARGIN * self.file_bytes {
            self.release(0)?;
        }
        if self.last_refill == Refill::Refused {
            self.last_refill = Refill::Succeeded;
        }
        let most = wanted.min(self.bytes().saturating_add(free));
        while self.last_refill == Refill::Succeeded && self.bytes() + self.file_bytes <= most {
            self.last_refill = self.add()?;
        }
        Ok(())
    }

    fn add(&mut self) -> io::Result<Refill> {
        let path = self.next_path();
        // A volume without inodes fails here. That is not `Refused`, because the data files can still grow.
        create_private_directory(&self.directory)?;
        let file = file_system::allocation(&path)?;
        let allocated = match file.allocate(0..self.file_bytes) {
            Err(error) if error.kind() == ErrorKind::Unsupported => self.write_noise(&path),
            allocated => allocated,
        };
        let refill = match allocated.and_then(|()| file.bytes()) {
            Ok(occupied) if occupied >= self.file_bytes => {
                self.files += 1;
                return Ok(Refill::Succeeded);
            }
            Ok(_) => Ok(Refill::HoldsNothing),
            Err(error) if is_full(&error) => Ok(Refill::Refused),
            Err(error) => Err(error),
        };
        fs::remove_file(path).and(refill)
    }

    /// The bytes are random, because the file system might compress zeros.
    fn write_noise(&self, path: &Path) -> io::Result<()> {
        let noise = iter::repeat_with(rand::random::<u8>).take(self.file_bytes as usize);
        let mut file = create_private(path)?;
        file.write_all(&Vec::from_iter(noise)).and_then(|()| file.sync_data())
    }

    /// Deletes one file, unless only `kept_files` are left. Returns the bytes that it frees.
    pub fn release(&mut self, kept_files: u64) -> io::Result<u64> {
        if self.files <= kept_files {
            return Ok(0);
        }
        self.files -= 1;
        if_found(fs::remove_file(self.next_path())).map(|_| self.file_bytes)
    }
}
