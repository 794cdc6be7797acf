//! The files that are involved when a member gives up an intact state for a peer's.
//!
//! Invariants:
//! - A backup in `member/replaced` is complete and durable, and the member never deletes one.
//! - A replaced log is either the old one or the complete new one.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::data_dir::{LOG, ignore_not_found};
use crate::file::{rename_durably, sync_directory};
use crate::{Log, LogBatch, StorageError, create_private, create_private_directory, files};

pub(crate) const REPLACED: &str = "replaced";
/// Exists until the cluster has the alarm for the lost writes in a backup.
const UNREPORTED: &str = "unreported";

/// Stores the backup that `write` produces under `name`, and returns its path.
pub fn keep_replaced<E: From<io::Error>>(
    member: &Path,
    name: &str,
    write: impl FnOnce(&File) -> Result<(), E>,
) -> Result<PathBuf, E> {
    let directory = member.join(REPLACED);
    create_private_directory(&directory)?;
    sync_directory(&directory)?;
    let part = tempfile::TempPath::try_from_path(directory.join("part"))?;
    let file = create_private(&part)?;
    write(&file)?;
    file.sync_all()?;
    let path = directory.join(name);
    rename_durably(&part, &path)?;
    Ok(path)
}

pub fn has_unreported_writes(member: &Path) -> io::Result<bool> {
    member.join(REPLACED).join(UNREPORTED).try_exists()
}

pub fn set_unreported_writes(member: &Path, has_them: bool) -> io::Result<()> {
    let path = member.join(REPLACED).join(UNREPORTED);
    if has_them {
        create_private(&path)?;
        sync_directory(&path)
    } else {
        ignore_not_found(fs::remove_file(&path))
    }
}

/// Replaces the log in `member` with one that has only `batch`. Whoever has it open keeps the old one.
pub fn replace_log(member: &Path, batch: &LogBatch) -> Result<(), StorageError> {
    let failed = |error| StorageError::io(LOG, error);
    // The log may be a link to another disk.
    let path = fs::canonicalize(member.join(LOG)).map_err(failed)?;
    let unfinished = path.with_extension("new");
    ignore_not_found(fs::remove_dir_all(&unfinished)).map_err(failed)?;
    create_private_directory(&unfinished).map_err(failed)?;
    Log::open(&unfinished, &files())?.0.write(batch)?;
    rename_durably(&unfinished.join(LOG), &path).map_err(failed)?;
    fs::remove_dir_all(&unfinished).map_err(failed)
}
