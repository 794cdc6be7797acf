//! Disk faults for a member: slow or hung fsync, files that get no space, and bit flips.
//!
//! None needs root or a hook in the server. fsync is delayed by a preloaded library
//! (`preload.c`). This has no effect on etcd, which makes its system calls without libc.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::Member;
use super::preload::{preload, require_dynamic_server};

/// The unit in which unused space is skipped when a bit is chosen.
const SECTOR_BYTES: usize = 512;

/// How long a member's fsync and fdatasync calls take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    Normal,
    /// Each call takes this much longer.
    Slow(Duration),
    /// No call returns until the setting changes.
    Hung,
}

/// A bit that was inverted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flip {
    pub path: PathBuf,
    pub offset: u64,
    /// From 0 to 7.
    pub bit: u8,
}

impl Flip {
    /// Inverts the bit in place, even if a process has the file open. A second call restores it.
    pub fn apply(&self) -> Result<()> {
        let flip = || {
            let file = File::options().read(true).write(true).open(&self.path)?;
            let mut byte = [0];
            file.read_exact_at(&mut byte, self.offset)?;
            file.write_all_at(&[byte[0] ^ (1 << self.bit)], self.offset)
        };
        flip().with_context(|| format!("apply {self:?}"))
    }

    /// Like `apply`, but returns false if a running member has since removed or truncated the file.
    pub fn apply_if_present(&self) -> Result<bool> {
        match self.apply() {
            Err(_) if !fs::metadata(&self.path).is_ok_and(|file| file.len() > self.offset) => {
                Ok(false)
            }
            applied => applied.map(|()| true),
        }
    }

    /// Picks a random bit in a sector that is not all zeros, since most of a preallocated file is
    /// unused. `None` if there is no such sector, or if the file no longer exists.
    pub fn choose(path: &Path, random: &mut impl RngExt) -> Result<Option<Self>> {
        let content = match fs::read(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("read {}", path.display()))?,
        };
        let sectors = content.chunks(SECTOR_BYTES).enumerate();
        let is_used = |sector: &[u8]| *sector != [0; SECTOR_BYTES][..sector.len()];
        let used: Vec<_> = sectors.filter(|(_, sector)| is_used(sector)).collect();
        Ok(used.choose(random).map(|(number, sector)| {
            let offset = (number * SECTOR_BYTES + random.random_range(0..sector.len())) as u64;
            Self { path: path.to_owned(), offset, bit: random.random_range(0..8) }
        }))
    }
}

impl Member {
    /// Takes effect immediately, including for blocked calls, and persists across restarts.
    /// Requires `ClusterSpec::with_disks`.
    pub fn set_fsync(&self, fsync: Fsync) -> Result<()> {
        ensure!(self.has_disk_faults, "set_fsync requires a cluster created `with_disks`");
        if fsync != Fsync::Normal {
            require_dynamic_server()?;
        }
        let delay_ms = match fsync {
            Fsync::Normal => 0,
            Fsync::Slow(delay) => delay.as_millis(),
            Fsync::Hung => u32::MAX.into(),
        };
        let control = self.fsync_control();
        let new = control.with_extension("fsync-new");
        let replaced =
            symlink(delay_ms.to_string(), &new).and_then(|()| fs::rename(&new, &control));
        replaced.with_context(|| format!("replace {}", control.display()))
    }

    /// From the member's next start, `fallocate` gives its files no space, as on ZFS. Requires
    /// `ClusterSpec::with_disks`.
    pub fn keep_files_sparse(&mut self) -> Result<()> {
        ensure!(self.has_disk_faults, "keep_files_sparse requires a cluster created `with_disks`");
        require_dynamic_server()?;
        self.variables.push(("HOST_SPARSE_FILES".to_owned(), "1".to_owned()));
        Ok(())
    }

    fn fsync_control(&self) -> PathBuf {
        self.log_path.with_extension("fsync")
    }

    /// Makes the process that `command` starts obey `set_fsync`.
    pub(super) fn preload_slow_fsync(&self, command: &mut Command) -> Result<()> {
        preload(command)?;
        command.env("SLOW_FSYNC_CONTROL", self.fsync_control());
        Ok(())
    }

    /// Every file in the data directory, sorted. Those of the reserve have no content, and are left out.
    pub fn files(&self) -> Result<Vec<PathBuf>> {
        let (mut files, mut open) = (Vec::new(), vec![self.data_directory.clone()]);
        while let Some(directory) = open.pop() {
            let entries = match fs::read_dir(&directory) {
                // A running member may remove a directory during the walk.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                entries => entries.with_context(|| format!("list {}", directory.display()))?,
            };
            for entry in entries {
                let path = entry?.path();
                if !path.is_dir() {
                    files.push(path);
                } else if !path.ends_with("reserve.d") {
                    open.push(path);
                }
            }
        }
        files.sort();
        Ok(files)
    }

    /// Flips a random bit in a random file of the data directory. The member may be running.
    pub fn flip_random_bit(&self, random: &mut impl RngExt) -> Result<Flip> {
        let mut files = self.files()?;
        while !files.is_empty() {
            let path = files.swap_remove(random.random_range(0..files.len()));
            let Some(flip) = Flip::choose(&path, random)? else { continue };
            if flip.apply_if_present()? {
                return Ok(flip);
            }
        }
        Err(anyhow!("{} has no non-empty file", self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_bit_of_a_used_sector_is_flipped() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut content = vec![0; 100 * SECTOR_BYTES + 7];
        fs::write(file.path(), &content).unwrap();
        assert_eq!(Flip::choose(file.path(), &mut rand::rng()).unwrap(), None);
        content[100 * SECTOR_BYTES] = 1;
        fs::write(file.path(), &content).unwrap();
        let flip = Flip::choose(file.path(), &mut rand::rng()).unwrap().unwrap();
        assert_eq!(flip.offset as usize / SECTOR_BYTES, 100);
        flip.apply().unwrap();
        content[flip.offset as usize] ^= 1 << flip.bit;
        assert!(fs::read(file.path()).unwrap() == content, "{flip:?}");
    }
}
