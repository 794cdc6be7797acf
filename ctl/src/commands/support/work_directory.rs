//! A directory for a command's intermediate files, which may be decrypted data or private keys.
//!
//! Invariants: only its owner can read the directory. A command that is killed cannot remove its
//! directory, so the next command that works in the same place does. That command removes only a
//! directory with a lock file that no process holds, and so never a user's directory of a like name.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use tempfile::{NamedTempFile, TempDir};

use crate::failure::Failure;
use crate::go;

const LOCK: &str = "instarctl-work.lock";

/// Is removed when dropped.
pub struct WorkDirectory {
    // The lock is closed first: NFS cannot remove a directory with an open file.
    lock: File,
    directory: TempDir,
}

impl WorkDirectory {
    pub fn create(parent: &Path, prefix: &str) -> Result<Self, Failure> {
        let create = || {
            // tempfile's own error would name a directory that the user has not chosen.
            parent.metadata()?;
            remove_abandoned(parent, prefix);
            let mut builder = tempfile::Builder::new();
            builder.prefix(prefix).permissions(Permissions::from_mode(0o700));
            let directory = builder.tempdir_in(parent)?;
            // The file gets its name once it is locked.
            let lock = NamedTempFile::new_in(&directory)?;
            lock.as_file().lock()?;
            Ok(Self { lock: lock.persist(directory.path().join(LOCK))?, directory })
        };
        create().map_err(|error: io::Error| {
            let why = go::io_error(&error);
            Failure::error(format!("cannot create a directory in {}: {why}", parent.display()))
        })
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Removes the directory. Unlike dropping it, this reports an error.
    pub fn close(self) -> io::Result<()> {
        drop(self.lock);
        match self.directory.close() {
            // Another command has taken the unlocked directory for abandoned.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

/// Removes the work directories with this prefix that this user's killed commands have left.
pub fn remove_abandoned(parent: &Path, prefix: &str) {
    // A user may be allowed to write to a directory, but not to list it.
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().as_encoded_bytes().starts_with(prefix.as_bytes())
            && let Err(error) = remove_if_abandoned(&entry.path())
            // It is not a work directory, or another command is removing it.
            && error.kind() != ErrorKind::NotFound
        {
            let (path, why) = (entry.path(), go::io_error(&error));
            err_line!("Warning: cannot remove the work directory {}: {why}", path.display());
        }
    }
}

fn remove_if_abandoned(directory: &Path) -> io::Result<()> {
    let metadata = directory.symlink_metadata()?;
    if !metadata.is_dir() || metadata.uid() != rustix::process::geteuid().as_raw() {
        return Ok(());
    }
    let lock = File::options().write(true).open(directory.join(LOCK))?;
    match lock.try_lock() {
        Ok(()) => drop(lock),
        Err(TryLockError::WouldBlock) => return Ok(()),
        Err(TryLockError::Error(error)) => return Err(error),
    }
    fs::remove_dir_all(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_directories_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let create = |prefix| WorkDirectory::create(parent.path(), prefix).unwrap();
        let abandon = |work: WorkDirectory| {
            fs::write(work.path().join("backup"), "secret").unwrap();
            // A process that another test starts may briefly share the descriptor.
            work.lock.unlock().unwrap();
            work.directory.keep()
        };
        let (running, users) = (create("work-"), parent.path().join("work-backup"));
        fs::create_dir(&users).unwrap();
        let (abandoned, other) = (abandon(create("work-")), abandon(create("other-")));
        std::os::unix::fs::symlink(&other, parent.path().join("work-link")).unwrap();

        let next = create("work-");
        assert!(!abandoned.exists());
        assert!(running.path().exists() && users.exists() && other.join("backup").exists());
        assert!(parent.path().join("work-link").exists());
        assert_eq!(next.path().metadata().unwrap().mode() & 0o777, 0o700);

        let path = next.path().to_owned();
        next.close().unwrap();
        assert!(!path.exists());
    }
}
