//! Owner-only permissions: data files have mode 0600, and directories 0700.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

pub(super) const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;
const GROUP_AND_OTHERS: u32 = 0o077;

/// Like `File::create`, with mode 0600 even if the file exists.
pub fn create_private(path: &Path) -> io::Result<File> {
    let file =
        File::options().write(true).create(true).truncate(true).mode(FILE_MODE).open(path)?;
    if file.metadata()?.is_file() {
        tighten(path);
    }
    Ok(file)
}

/// A temporary file without a name, with mode 0600. Only this user's processes can reach such a file whatever its
/// mode, so a volume that has no modes is no error.
pub fn create_unnamed(directory: &Path) -> io::Result<File> {
    let file = tempfile::tempfile_in(directory)?;
    if let Err(error) = file.set_permissions(Permissions::from_mode(FILE_MODE)) {
        instar_config::logging::debug!(%error, "cannot set the mode of a temporary file");
    }
    Ok(file)
}

/// Like `fs::create_dir_all`, with mode 0700.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
}

/// Removes all permissions of group and others. Failure is only logged: on some volumes the file
/// has another owner.
pub(super) fn tighten(path: &Path) {
    let tightened = fs::metadata(path).and_then(|metadata| match metadata.permissions().mode() {
        mode if mode & GROUP_AND_OTHERS == 0 => Ok(()),
        mode => fs::set_permissions(path, Permissions::from_mode(mode & !GROUP_AND_OTHERS)),
    });
    if let Err(error) = tightened {
        tracing::warn!(%error, path = %path.display(), "failed to restrict permissions, so other users may be able to read this path; change \
         its owner or its mode");
    }
}

/// Applies `tighten` recursively. Symlinks are skipped, because they may point anywhere.
pub fn tighten_all(directory: &Path) -> io::Result<()> {
    tighten(directory);
    let entries = match fs::read_dir(directory) {
        // Such as the `lost+found` of a disk that is mounted for etcd's WAL.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        match entry.file_type()? {
            kind if kind.is_dir() => tighten_all(&entry.path())?,
            kind if kind.is_file() => tighten(&entry.path()),
            _ => {}
        }
    }
    Ok(())
}
