//! Gives Btrfs' checksums back to a log and a state for which release 0.7.0 turned off copy-on-write.
//!
//! Without checksums, a Btrfs mirror cannot tell which of its disks has the current data, and may return old
//! pages that pass Instar's own checks. Only an empty file can change the setting, so each file is copied.
//!
//! Invariants:
//! - A copy replaces its original only after it has been synced, and read back from the disk.
//! - Until that rename, the original is unchanged, and a failure only leaves it without checksums.
//! - Nothing else has the files open during a conversion.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use instar_env::simulator;
use rustix::fs::{Advice, IFlags, fadvise, fstatfs, ioctl_getflags, syncfs};
use xxhash_rust::xxh3::Xxh3;

use crate::budget::{free_bytes, occupied_bytes};
use crate::data_dir::{LOG, STATE, ignore_not_found};
use crate::file::{BTRFS, if_found, sync_directory};
use crate::{DataDirError, create_private};

/// A chunk of zeros stays a hole in the copy.
const CHUNK_BYTES: u64 = 128 << 10;

/// Why a file keeps its setting.
#[derive(Debug, thiserror::Error)]
enum NotConverted {
    #[error("its copy needs {0} MiB more free space; free that space, and restart the member")]
    NoSpace(u64),
    #[error(
        "new files in its directory have no checksums either; run `chattr -C` on the directory, or mount \
         the volume without `nodatacow`, and restart the member"
    )]
    Inherited,
    #[error("its copy differs from it; check the disk, and restart the member")]
    Differs,
    #[error("cannot copy it: {0}; check the disk, and restart the member")]
    Io(#[from] io::Error),
}

/// Whether the log or the state in `member` is on Btrfs, and has no checksums there.
pub fn lacks_checksums(member: &Path) -> io::Result<bool> {
    Ok(is_unprotected(&member.join(LOG))? || is_unprotected(&member.join(STATE))?)
}

fn is_unprotected(path: &Path) -> io::Result<bool> {
    if simulator::current().is_some() {
        return Ok(false);
    }
    let Some(file) = if_found(File::open(path))? else { return Ok(false) };
    Ok(fstatfs(&file)?.f_type as u32 == BTRFS && ioctl_getflags(&file)?.contains(IFlags::NOCOW))
}

/// Converts the files that need it. The log comes first, because a peer can replace a state but not a vote.
pub(crate) fn convert(member: &Path) -> Result<(), DataDirError> {
    for path in [LOG, STATE].map(|name| member.join(name)) {
        convert_file(&path).map_err(|error| DataDirError::Io { path, error })?;
    }
    Ok(())
}

fn convert_file(path: &Path) -> io::Result<()> {
    if !is_unprotected(path)? {
        return Ok(());
    }
    // The log may be a link.
    let path = fs::canonicalize(path)?;
    let copy = path.with_extension("copy");
    ignore_not_found(fs::remove_file(&copy))?;
    match write_copy(&path, &copy) {
        Ok(file) => {
            fs::rename(&copy, &path)?;
            sync_directory(&path)?;
            // Btrfs counts the original's space as free only after its next commit.
            syncfs(file)?;
            tracing::info!(path = %path.display(), "copied a file, so that Btrfs keeps checksums of it");
            Ok(())
        }
        Err(reason) => {
            tracing::warn!(path = %path.display(), %reason, "Btrfs keeps no checksums of this file, so a mirror can return old data");
            ignore_not_found(fs::remove_file(&copy))
        }
    }
}

fn write_copy(original: &Path, copy: &Path) -> Result<File, NotConverted> {
    let free = free_bytes(original)?.unwrap_or(u64::MAX);
    if let missing @ 1.. = occupied_bytes(original)?.saturating_sub(free) {
        return Err(NotConverted::NoSpace(missing.div_ceil(1 << 20)));
    }
    let file = create_private(copy)?;
    if is_unprotected(copy)? {
        return Err(NotConverted::Inherited);
    }
    file.set_len(fs::metadata(original)?.len())?;
    let checksum = read_chunks(original, |offset, chunk| {
        if chunk.iter().all(|byte| *byte == 0) { Ok(()) } else { file.write_all_at(chunk, offset) }
    })?;
    file.sync_all()?;
    fadvise(&file, 0, None, Advice::DontNeed).map_err(io::Error::from)?;
    if read_chunks(copy, |_, _| Ok(()))? == checksum {
        Ok(file)
    } else {
        Err(NotConverted::Differs)
    }
}

/// Passes each chunk of a file to `visit`, with its offset. Returns the file's checksum.
fn read_chunks(
    path: &Path,
    mut visit: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<u128> {
    let file = File::open(path)?;
    let (mut checksum, mut chunk, mut offset) = (Xxh3::new(), Vec::new(), 0);
    while (&file).take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
        checksum.update(&chunk);
        visit(offset, &chunk)?;
        offset += chunk.len() as u64;
        chunk.clear();
    }
    Ok(checksum.digest128())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn copy_has_the_same_bytes_and_leaves_out_zeros() {
        let directory = tempfile::tempdir().unwrap();
        let [original, copy] = ["original", "copy"].map(|it| directory.path().join(it));
        let mut content = vec![0; 8 * CHUNK_BYTES as usize + 5];
        content[CHUNK_BYTES as usize] = 1;
        fs::write(&original, &content).unwrap();
        let file = write_copy(&original, &copy).unwrap();
        assert!(fs::read(&copy).unwrap() == content);
        assert!(file.metadata().unwrap().blocks() * 512 <= 2 * CHUNK_BYTES);
    }
}
