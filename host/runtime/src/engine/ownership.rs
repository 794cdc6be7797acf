//! Reads a file only if no other user can have chosen its content.
//!
//! The file and all directories above it must belong to this user or to root, and be writable only
//! by their owner. A sticky directory such as `/tmp` may be on the way, because others cannot
//! replace an entry in it, but may not hold the file itself, because they can add entries.

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use instar_storage::create_private_directory;
use rustix::fs::OFlags;

const ROOT: u32 = 0;
const WRITABLE_BY_OTHERS: u32 = 0o022;
const STICKY: u32 = 0o1000;

/// Reads a regular file. The error is `PermissionDenied` if another user could have written it.
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    // Report a missing file as missing, wherever it is.
    fs::symlink_metadata(path)?;
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let path = checked_directory(directory)?.join(name);
    // A link could lead to an unchecked directory, and opening a FIFO would block.
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32;
    let mut file = File::options().read(true).custom_flags(flags).open(&path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
    }
    check(&path, &metadata, false)?;
    let mut content = Vec::new();
    file.read_to_end(&mut content)?;
    Ok(content)
}

/// Creates a directory whose files [`read`] accepts, unless it exists. Creates nothing below a
/// directory of another user, whose `HOME` a process may have inherited.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    if let Some(existing) = path.ancestors().find(|ancestor| ancestor.exists()) {
        check_ancestors(&fs::canonicalize(existing)?)?;
    }
    create_private_directory(path)?;
    checked_directory(path).map(drop)
}

/// Returns the directory's path without links, which no other user can redirect.
fn checked_directory(path: &Path) -> io::Result<PathBuf> {
    let path = fs::canonicalize(path)?;
    check_ancestors(&path)?;
    check(&path, &fs::symlink_metadata(&path)?, false)?;
    Ok(path)
}

/// Checks from the root down, so that each directory is fixed by the time it is checked.
fn check_ancestors(path: &Path) -> io::Result<()> {
    let ancestors: Vec<&Path> = path.ancestors().collect();
    ancestors.into_iter().rev().try_for_each(|it| check(it, &fs::symlink_metadata(it)?, true))
}

fn check(path: &Path, metadata: &Metadata, may_be_sticky: bool) -> io::Result<()> {
    let user = rustix::process::geteuid().as_raw();
    match objection(user, metadata.uid(), metadata.mode(), may_be_sticky) {
        None => Ok(()),
        Some(objection) => {
            let reason = format!("{} {objection}", path.display());
            Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
        }
    }
}

fn objection(user: u32, owner: u32, mode: u32, may_be_sticky: bool) -> Option<&'static str> {
    let is_protected = mode & WRITABLE_BY_OTHERS == 0 || (may_be_sticky && mode & STICKY != 0);
    if owner != user && owner != ROOT {
        Some("belongs to another user")
    } else if !is_protected {
        Some("is writable by other users; run `chmod go-w` on it")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn only_this_user_and_root_may_own_a_path() {
        let is_accepted = |user, owner| objection(user, owner, 0o755, true).is_none();
        assert!(is_accepted(1000, 1000) && is_accepted(1000, ROOT));
        assert!(!is_accepted(1000, 1001) && !is_accepted(ROOT, 1000));
    }

    #[test]
    fn file_is_refused_if_others_can_write_it_or_a_directory_above_it() {
        let root = tempfile::tempdir().expect("a directory");
        let chmod = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("own file");
        };
        chmod(root.path(), 0o700);
        let (outer, inner) = (root.path().join("outer"), root.path().join("outer/inner"));
        create_directory(&inner).expect("a directory");
        let file = inner.join("code");
        fs::write(&file, "code").expect("a file");
        chmod(&file, 0o644);
        for (path, mode, is_read) in [
            (&file, 0o664, false),
            (&file, 0o646, false),
            (&inner, 0o770, false),
            (&inner, 0o1777, false),
            (&outer, 0o777, false),
            (&outer, 0o1777, true),
            (&outer, 0o755, true),
        ] {
            chmod(path, mode);
            let expected = if is_read { Ok(b"code".to_vec()) } else { Err(true) };
            let names_path = |error: io::Error| {
                error.to_string().contains(&format!("{} is writable", path.display()))
            };
            assert_eq!(read(&file).map_err(names_path), expected, "{} {mode:o}", path.display());
            chmod(path, 0o700);
        }

        symlink(&file, inner.join("link")).expect("a link");
        assert!(read(&inner.join("link")).is_err());
        chmod(&outer, 0o777);
        assert!(create_directory(&outer.join("new")).is_err());
        assert!(!outer.join("new").exists());
    }
}
